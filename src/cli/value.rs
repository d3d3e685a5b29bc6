//! The value that `put` stores, from where its argument says: the argument itself, a file, or standard input; as JSON, or
//! as text that becomes a JSON string. Bad input is a usage error and sends nothing.

use std::fs::File;
use std::io::{self, IsTerminal, Read};

use serde_json::value::RawValue;

use super::CliError;
use super::output::remark;
use crate::config::format_size;
use crate::input::{Content, to_utf8};

/// The most that is read from a file or from standard input. A node refuses far less (`MAX_BODY_BYTES`); this only keeps
/// an endless input from filling the memory here.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Reads the value that `argument` stands for.
pub(super) fn read(argument: &str, is_text: bool) -> Result<Box<RawValue>, CliError> {
    if is_text {
        let text = resolve(argument, Content::Text)?;
        return serde_json::value::to_raw_value(&text).map_err(|error| CliError::Failed(error.to_string()));
    }
    let text = resolve(argument, Content::Json)?;
    serde_json::from_str(&text).map_err(|error| not_json(&text, &error))
}

/// The text of the argument itself, of `@FILE`, or of standard input for `-`.
pub(super) fn resolve(argument: &str, content: Content) -> Result<String, CliError> {
    match argument.strip_prefix('@') {
        _ if argument == "-" => {
            if io::stdin().is_terminal() {
                remark("reading the value from the terminal; Ctrl-D ends it");
            }
            read_all(io::stdin().lock(), "standard input", content)
        }
        Some("") => Err(usage("the value @ names no file: write @FILE")),
        Some(literal) if literal.starts_with('@') => Ok(literal.to_owned()),
        Some(path) => {
            let file = File::open(path).map_err(|error| usage(format!("cannot read {path}: {error}")))?;
            read_all(file, path, content)
        }
        // `"$(cat FILE)"` keeps a byte order mark.
        None => read_all(argument.as_bytes(), "the argument", content),
    }
}

fn read_all(input: impl Read, name: &str, content: Content) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    input
        .take(VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| usage(format!("cannot read {name}: {error}")))?;
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(usage(format!(
            "{name} has more than {}: no node takes a value of that size",
            format_size(VALUE_BYTES_MAX)
        )));
    }
    let bytes =
        to_utf8(&bytes, content).map_err(|problem| usage(format!("cannot read {name}: {problem}")))?;
    String::from_utf8(bytes.into_owned()).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        usage(format!("{name} is not UTF-8 (byte {at}): save text as UTF-8, and encode other data, for example with base64"))
    })
}

fn not_json(text: &str, error: &serde_json::Error) -> CliError {
    let hint = if text.trim().is_empty() {
        "The value is empty: --text stores it as an empty string"
    } else {
        "To store it as text, add --text"
    };
    usage(format!("the value is not JSON: {error}\n{hint}. Nothing was sent."))
}

fn usage(message: impl Into<String>) -> CliError {
    CliError::Usage(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_stays_as_it_is_and_text_becomes_a_json_string() {
        for (argument, is_text, stored) in [
            (r#" {"b": 1,"a":1.0} "#, false, r#"{"b": 1,"a":1.0}"#),
            ("hello", true, r#""hello""#),
            ("1", true, r#""1""#),
            ("a\n\"b\"\u{1b}", true, r#""a\n\"b\"\u001b""#),
            ("", true, r#""""#),
            ("@@home", true, r#""@home""#),
        ] {
            assert_eq!(read(argument, is_text).unwrap().get(), stored, "{argument:?}");
        }
    }

    #[test]
    fn what_is_not_json_is_refused_with_a_hint_at_text() {
        for argument in ["hello", "", "{", "1 2", "'x'", "@@x"] {
            let Err(CliError::Usage(message)) = read(argument, false) else { panic!("{argument} was taken") };
            assert!(message.contains("--text") && message.contains("Nothing was sent"), "{message}");
        }
        for argument in ["@", "@/no/such/file", "@/"] {
            assert!(matches!(read(argument, true), Err(CliError::Usage(_))), "{argument} was taken");
        }
    }

    #[test]
    fn input_is_bounded_and_must_be_utf8() {
        let endless = read_all(io::repeat(b'1'), "input", Content::Json).unwrap_err();
        assert!(endless.message().contains("64MiB"), "{endless:?}");
        let binary = read_all(&b"ab\xff"[..], "input", Content::Json).unwrap_err();
        assert!(binary.message().contains("not UTF-8 (byte 2)"), "{binary:?}");
    }
}
