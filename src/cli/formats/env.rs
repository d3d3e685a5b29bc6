//! A `.env` file: `NAME=VALUE`, with `export`, comments and quotes as shells and the dotenv libraries have them. Every value is a string.
//!
//! `$NAME` stays as it is. That rules out the dotenv crates, which replace it from the environment of the process.

use std::io::{BufRead, Read};

use super::{Record, Sink, string_value};

/// More than any node takes. It keeps a quote that is never closed from filling the memory.
const VALUE_BYTES_MAX: usize = 64 << 20;

pub(super) fn read(input: impl BufRead, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut lines = Lines { input, number: 0 };
    while let Some(line) = lines.next()? {
        if is_blank(&line) {
            continue;
        }
        let number = lines.number;
        let at_line = |problem: String| format!("{problem} at line {number}");
        let (key, rest) = assignment(&line).ok_or_else(|| at_line("NAME=VALUE is expected".into()))?;
        let value = match rest.trim_start().split_at_checked(1) {
            Some(("\"", rest)) => quoted('"', rest, &mut lines),
            Some(("'", rest)) => quoted('\'', rest, &mut lines),
            _ => Ok(without_comment(rest).trim_matches([' ', '\t']).to_owned()),
        };
        let value = value.map_err(|problem| at_line(format!("{problem}, in the value of {key}")))?;
        sink.push(Record { key: key.to_owned(), value: string_value(&value)?, ttl: None })
            .map_err(at_line)?;
    }
    Ok(())
}

pub(super) fn is_blank(line: &str) -> bool {
    matches!(line.trim_start().chars().next(), None | Some('#'))
}

/// The name, and what follows its `=`.
pub(super) fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once('=')?;
    let name = match name.trim().split_once([' ', '\t']) {
        Some(("export", name)) => name.trim_start(),
        _ => name.trim(),
    };
    let is_name = |c: char| c.is_alphanumeric() || "_.-/:@".contains(c);
    (!name.is_empty() && name.chars().all(is_name)).then_some((name, rest))
}

/// A `#` within a word, as in a colour or a URL, begins no comment.
fn without_comment(text: &str) -> &str {
    let comment = text.match_indices('#').find(|(at, _)| text[..*at].ends_with([' ', '\t']));
    comment.map_or(text, |(at, _)| &text[..at])
}

/// Reads up to the closing quote, which may be on a later line. Only double quotes have escapes.
fn quoted(quote: char, start: &str, lines: &mut Lines<impl BufRead>) -> Result<String, String> {
    let (mut value, mut line) = (String::new(), start.to_owned());
    while value.len() < VALUE_BYTES_MAX {
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            match (c, chars.clone().next()) {
                _ if c == quote && is_blank(chars.as_str()) => return Ok(value),
                _ if c == quote => return Err(format!("text follows the closing {quote}")),
                ('\\', Some(next @ ('n' | 'r' | 't' | '"' | '\\' | '$'))) if quote == '"' => {
                    chars.next();
                    value.push(match next {
                        'n' => '\n',
                        'r' => '\r',
                        't' => '\t',
                        other => other,
                    });
                }
                _ => value.push(c),
            }
        }
        let Some(next) = lines.next()? else { break };
        value.push('\n');
        line = next;
    }
    Err(format!("the closing {quote} is missing"))
}

struct Lines<R> {
    input: R,
    /// Of the line that was read last.
    number: u64,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> Result<Option<String>, String> {
        let mut line = Vec::new();
        let mut input = self.input.by_ref().take(VALUE_BYTES_MAX as u64);
        match input.read_until(b'\n', &mut line).map_err(|error| error.to_string())? {
            0 => return Ok(None),
            VALUE_BYTES_MAX => return Err(format!("line {} is too long", self.number + 1)),
            _ => self.number += 1,
        }
        let line = String::from_utf8(line)
            .map_err(|_| format!("line {} is not UTF-8: save the file as UTF-8", self.number))?;
        // Files that were joined have a byte order mark each.
        let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        match line.contains('\r') {
            true => {
                Err(format!("line {} has a CR without an LF: save the file with LF or CRLF", self.number))
            }
            false => Ok(Some(line.to_owned())),
        }
    }
}
