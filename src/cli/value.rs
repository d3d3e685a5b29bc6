//! The value that `put` stores, from where its argument says: the argument itself, a file, or standard input; as JSON, as
//! text that becomes a JSON string, or as bytes. Bad input is a usage error and sends nothing.

use std::io::{self, IsTerminal, Read};
use std::path::Path;

use quorate_client::envelope;
use serde_json::value::RawValue;

use super::output::remark;
use super::{CliError, source};
use crate::config::format_size;
use crate::input::{Content, to_utf8};

/// The most that is read from a file or from standard input. A node refuses far less (`MAX_BODY_BYTES`); this only keeps
/// an endless input from filling the memory here.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The value itself, `@FILE`, or `-` for standard input.
#[derive(Clone, Copy)]
pub(super) struct Argument<'a> {
    pub text: &'a str,
    /// It is the value itself, whatever it looks like.
    pub is_literal: bool,
}

impl<'a> Argument<'a> {
    pub(super) fn json(self, is_text: bool) -> Result<Box<RawValue>, CliError> {
        if is_text {
            let text = self.decoded(Content::Text)?;
            return serde_json::value::to_raw_value(&text)
                .map_err(|error| CliError::Failed(error.to_string()));
        }
        let text = self.decoded(Content::Json)?;
        serde_json::from_str(&text).map_err(|error| not_json(&text, &error))
    }

    pub(super) fn envelope(self) -> Result<Box<RawValue>, CliError> {
        let (bytes, _) = self.read()?;
        RawValue::from_string(envelope::wrap(&bytes)).map_err(|error| CliError::Failed(error.to_string()))
    }

    /// Also for the argument itself: `"$(cat FILE)"` keeps a byte order mark.
    fn decoded(self, content: Content) -> Result<String, CliError> {
        let (bytes, name) = self.read()?;
        decode(&bytes, name, content)
    }

    /// The bytes, and what to call their source.
    fn read(self) -> Result<(Vec<u8>, &'a str), CliError> {
        let (input, name): (Box<dyn Read>, _) = match self.text.strip_prefix('@').filter(|_| !self.is_literal)
        {
            None if self.text == "-" && !self.is_literal => {
                if io::stdin().is_terminal() {
                    remark("reading the value from the terminal; Ctrl-D ends it");
                }
                (Box::new(io::stdin()), "standard input")
            }
            Some("") => return Err(usage("the value @ names no file: write @FILE")),
            Some(escaped) if escaped.starts_with('@') => (Box::new(escaped.as_bytes()), "the argument"),
            Some(path) => {
                // `@-` names a file.
                let file = source::open(&Path::new(".").join(path))
                    .map_err(|error| usage(format!("cannot read {path}: {error}")))?;
                (Box::new(file), path)
            }
            None => (Box::new(self.text.as_bytes()), "the argument"),
        };
        Ok((read_all(input, name)?, name))
    }
}

/// The text that an argument stands for.
pub(super) fn resolve(text: &str, content: Content) -> Result<String, CliError> {
    Argument { text, is_literal: false }.decoded(content)
}

fn read_all(input: impl Read, name: &str) -> Result<Vec<u8>, CliError> {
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
    Ok(bytes)
}

fn decode(bytes: &[u8], name: &str, content: Content) -> Result<String, CliError> {
    let bytes = to_utf8(bytes, content).map_err(|problem| usage(format!("cannot read {name}: {problem}")))?;
    String::from_utf8(bytes.into_owned()).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        usage(format!(
            "{name} is not UTF-8 (byte {at}): save text as UTF-8, and store other data with `put --binary`"
        ))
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

    fn read(text: &str, is_text: bool) -> Result<Box<RawValue>, CliError> {
        Argument { text, is_literal: false }.json(is_text)
    }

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
        let endless = read_all(io::repeat(b'1'), "input").unwrap_err();
        assert!(endless.message().contains("64MiB"), "{endless:?}");
        let binary = decode(b"ab\xff", "input", Content::Json).unwrap_err();
        assert!(binary.message().contains("not UTF-8 (byte 2)"), "{binary:?}");
    }
}
