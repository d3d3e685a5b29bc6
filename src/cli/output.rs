//! The output of commands: results to stdout, remarks to stderr, and text from the store in a form that a terminal can show.
//!
//! Keys and values are other people's data. On a line of a listing, characters that could move the cursor, reverse the
//! text or break the line are escaped as JSON escapes them; what is left reads back as the same key or value.

use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FsWord, fstatfs};
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use super::CliError;
use super::logging::{flush_plain_lines, plain_line};

/// The width of a value in a list of changes.
pub(super) const COLUMN_CHARS_MAX: usize = 60;

/// A [`remark`] or a [`list`] has gone to stderr.
static HAS_REMARKED: AtomicBool = AtomicBool::new(false);

/// Prints to stdout. A reader that has gone (`quorate data | head`) is not a failure.
pub(super) fn print(text: &str) -> Result<(), CliError> {
    emit(text).map(|_| ())
}

/// Prints to stdout; [`ControlFlow::Break`] once nobody reads it any more.
pub(super) fn emit(text: &str) -> Result<ControlFlow<()>, CliError> {
    emit_bytes(text.as_bytes())
}

pub(super) fn emit_bytes(bytes: &[u8]) -> Result<ControlFlow<()>, CliError> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(CliError::Failed(format!("cannot write the output: {error}"))),
    }
}

/// Runs a command that may be silent for long, and ends it once nobody reads stdout. A write would show that
/// too, but the shell waits for all of `quorate watch | grep -m 1 ready`.
pub(super) async fn while_read(command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    tokio::select! {
        biased;
        result = command => result,
        Some(()) = reader_gone() => Ok(()),
    }
}

/// Completes when the other end of a pipe or socket is closed. `None` for other kinds of output, such as a named
/// pipe, which may get another reader.
async fn reader_gone() -> Option<()> {
    const PIPEFS_MAGIC: FsWord = 0x5049_5045;
    const SOCKFS_MAGIC: FsWord = 0x534f_434b;
    let stdout = io::stdout();
    fstatfs(&stdout).ok().filter(|system| [PIPEFS_MAGIC, SOCKFS_MAGIC].contains(&system.f_type))?;
    // Unchecked, so that it stays blocking, as other processes that share it expect. Nothing is written here.
    let pipe = Sender::from_owned_fd_unchecked(stdout.as_fd().try_clone_to_owned().ok()?).ok()?;
    while !pipe.ready(Interest::WRITABLE).await.ok()?.is_write_closed() {
        // This clears the readiness, so that the next wait is for a change.
        let _ = pipe.try_io::<()>(|| Err(ErrorKind::WouldBlock.into()));
    }
    Some(())
}

/// A remark on stderr. It is lost if nobody listens, and never waited for: `lock` must renew its key meanwhile.
pub(super) fn remark(text: &str) {
    HAS_REMARKED.store(true, Ordering::Relaxed);
    plain_line(&printable(text));
}

/// Lines on stderr of which none may be lost. Unlike a [`remark`], they wait for a slow reader.
pub(super) fn list(lines: impl IntoIterator<Item = String>) {
    flush_plain_lines();
    let mut output = BufWriter::new(io::stderr());
    for line in lines {
        HAS_REMARKED.store(true, Ordering::Relaxed);
        let _ = writeln!(output, "{}", printable(&line));
    }
}

/// Whether one more line on stderr disturbs nobody: cron sends a mail for a job that ends its silence.
pub(super) fn is_stderr_in_use() -> bool {
    HAS_REMARKED.load(Ordering::Relaxed) || io::stderr().is_terminal()
}

/// Returns true if a terminal may do something else with it than show it: control characters, and those that are invisible or
/// change the direction of text.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

fn push_escaped(text: &mut String, c: char) {
    let mut units = [0; 2];
    for unit in c.encode_utf16(&mut units) {
        text.push_str(&format!("\\u{unit:04x}"));
    }
}

/// Text for people: line breaks and tabs stay, other unsafe characters are escaped.
pub(super) fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) && c != '\n' && c != '\t' {
            push_escaped(&mut safe, c);
        } else {
            safe.push(c);
        }
    }
    safe
}

/// A key on one line: as it is, or as a JSON string if it has white space, a quote or an unsafe character.
pub(super) fn shown_key(key: &str) -> String {
    let is_odd = |c: char| is_unsafe(c) || c.is_whitespace() || c == '"';
    if !key.is_empty() && !key.chars().any(is_odd) {
        return key.to_owned();
    }
    // A string always serializes; what JSON does not escape by itself follows.
    shown_json(&serde_json::to_string(key).unwrap_or_default())
}

/// JSON text on one line. Raw control characters are white space outside of strings, where a blank does as well; others
/// only occur inside of strings, where an escape means the same.
pub(super) fn shown_json(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '\n' | '\r' | '\t' => line.push(' '),
            c if is_unsafe(c) => push_escaped(&mut line, c),
            c => line.push(c),
        }
    }
    line
}

/// A word for a shell to read, in the quotes of bash and zsh if it needs any.
pub(super) fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,@%+=".contains(c);
    // zsh takes `=ls` for the path of that program.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.chars().any(is_unsafe) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    let escape = |c: char| match c {
        '\'' | '\\' => format!("\\{c}"),
        c if is_unsafe(c) => c.to_string().bytes().map(|byte| format!("\\x{byte:02x}")).collect(),
        c => c.to_string(),
    };
    format!("$'{}'", word.chars().map(escape).collect::<String>())
}

/// Makes text [`printable`], and fills lines of at most `width` characters with its words. A longer word is split, so that
/// nothing is cut off.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let (width, mut lines) = (width.max(1), Vec::new());
    let text = printable(text).replace('\n', " ");
    let mut rest = text.trim();
    while let Some((limit, next)) = rest.char_indices().nth(width) {
        let end = if next == ' ' { limit } else { rest[..limit].rfind(' ').unwrap_or(limit) };
        lines.push(rest[..end].trim_end().to_owned());
        rest = rest[end..].trim_start();
    }
    lines.push(rest.to_owned());
    lines
}

/// Columns as wide as their widest cell.
pub(super) fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", printable(cells.join("  ").trim_end()))
    };
    rows.iter().map(line).collect()
}

/// What `message` says beyond the sentences that are `shown` already, if anything.
pub(super) fn without(message: &str, shown: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut parts = vec![message];
    for sentence in shown {
        // As a clause, it has no capital and no full stop.
        let clause = sentence.as_ref().trim_end_matches('.').to_ascii_lowercase();
        let split = parts.into_iter().flat_map(|part| match part.to_ascii_lowercase().find(&clause) {
            Some(at) => {
                [&part[..at], &part[at + clause.len()..]].map(|rest| rest.trim_matches(['.', ';', ' ']))
            }
            None => [part, ""],
        });
        parts = split.filter(|part| !part.is_empty()).collect();
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Shows G10.
    #[test]
    fn keys_and_values_stay_on_one_line() {
        for (key, shown) in [
            ("user:1", "user:1"),
            ("a\tb\n", r#""a\tb\n""#),
            ("\u{1b}[31mred", r#""\u001b[31mred""#),
            ("\u{9b}2J\u{7f}", r#""\u009b2J\u007f""#),
            ("a\u{202e}b", r#""a\u202eb""#),
            ("\u{e0041}", r#""\udb40\udc41""#),
            ("say \"x\"", r#""say \"x\"""#),
            ("", r#""""#),
            (r"back\slash", r"back\slash"),
        ] {
            assert_eq!(shown_key(key), shown, "{key:?}");
        }
        assert_eq!(shown_json("{\n \"a\":\t1}"), "{  \"a\": 1}");
    }

    #[test]
    fn shells_read_a_word_back() {
        for (word, quoted) in [
            ("a/b", "a/b"),
            ("odd key", "'odd key'"),
            ("it's", r"'it'\''s'"),
            ("", "''"),
            ("\u{1b}'\\", r"$'\x1b\'\\'"),
        ] {
            assert_eq!(shell_word(word), quoted);
        }
    }

    #[test]
    fn lines_break_between_words() {
        assert_eq!(wrap("one two  three", 7), ["one two", "three"]);
        assert_eq!(wrap("a longword", 5), ["a", "longw", "ord"]);
    }

    proptest! {
        #[test]
        fn wrapped_text_fits_and_loses_nothing(text in "[aä ]{0,40}", width in 1usize..12) {
            let lines = wrap(&text, width);
            prop_assert!(lines.iter().all(|line| line.chars().count() <= width));
            prop_assert_eq!(lines.concat().replace(' ', ""), text.replace(' ', ""));
        }

        #[test]
        fn listed_keys_read_back_and_hold_nothing_unsafe(key in "\\PC{0,8}|[\u{0}-\u{9f}\u{2028}\u{202e} \"a\\\\]{0,8}") {
            let shown = shown_key(&key);
            prop_assert!(!shown.chars().any(is_unsafe));
            let back = match shown.starts_with('"') {
                true => serde_json::from_str::<String>(&shown).unwrap(),
                false => shown,
            };
            prop_assert_eq!(back, key);
        }

        #[test]
        fn listed_values_are_the_same_json(text in "[\u{0}-\u{9f}\u{2028}\u{202e} \"a\\\\]{0,8}", blank in "[ \n\r\t]{0,3}") {
            let json = format!("{blank}[{},{blank}1]", serde_json::to_string(&text).unwrap());
            let shown = shown_json(&json);
            prop_assert!(!shown.chars().any(is_unsafe));
            prop_assert_eq!(
                serde_json::from_str::<serde_json::Value>(&shown).unwrap(),
                serde_json::from_str::<serde_json::Value>(&json).unwrap()
            );
        }
    }
}
