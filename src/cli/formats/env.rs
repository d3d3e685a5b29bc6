//! A `.env` file: `NAME=VALUE`, with `export`, comments and quotes as shells and the dotenv libraries have them. Every value is a string.
//!
//! Where python-dotenv, Docker Compose and Node read a line differently, a note says what was done.
//! A comment needs a space before its `#`. Quotes count only around a whole value, and backticks are quotes
//! within one line. Single quotes take only the escape `\'`, and double quotes `\n`, `\r`, `\t`, `\"`, `\\` and
//! `\$`. `NAME: text` is accepted, and a name alone is left out.
//! `$NAME` stays as it is. That rules out the dotenv crates, which replace it from the environment of the process.

use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead, Read};

use super::notes::LISTED_MAX;
use super::{Record, Sink, string_value};

/// More than any node takes. It keeps a quote that is never closed from filling the memory.
const VALUE_BYTES_MAX: usize = 64 << 20;

const NO_VALUE: &str = "lines without a value, which Compose would take from the environment, are left out";
const COLON: &str = "NAME: VALUE is read as NAME=VALUE, as by Compose";
const DOLLAR: &str = "$ is kept, and no variable is expanded";
const HASH: &str = "a # without a space before it is kept, although Node begins a comment there";
const BACKTICKS: &str = "the backticks are read as quotes, as by Node";
const LONE_BACKTICK: &str = "the backtick is kept, although Node reads it as a quote";
const ESCAPE: &str = "a backslash is read as an escape, although some parsers keep it";
const BACKSLASH: &str = "a backslash is kept, although some parsers read it as an escape";
const OPEN_PEM: &str = "it has -----BEGIN and no -----END, but ends with its line: several lines need quotes";
const INNER_QUOTES: &str = "quotes within the value are kept, although a shell removes them";

const QUOTING_ADVICE: &str = r#"write one pair of double quotes around all of it, as in "it's \"on\"""#;
/// Files whose lines may pass for NAME=VALUE.
const OTHER_EXTENSIONS: [&str; 5] = [".properties", ".toml", ".yaml", ".yml", ".ini"];

/// Those of the notes above that apply to a value.
type Choices = BTreeSet<&'static str>;

pub(super) fn read(input: impl BufRead, name: &str, sink: &mut Sink<'_>) -> Result<(), String> {
    let name = name.to_ascii_lowercase();
    if let Some(extension) = OTHER_EXTENSIONS.iter().find(|end| name.trim_end_matches(".gz").ends_with(**end))
    {
        sink.notes.of_file.push(format!(
            "this {extension} file is read as .env, which has other escapes and only strings: check the \
             values, or convert it to JSON. For YAML or TOML, add --tree"
        ));
    }
    let mut lines = Lines { input, number: 0, ahead: VecDeque::new() };
    // A lone word may be part of a secret, so only its line is reported.
    let mut lone_lines: Vec<String> = Vec::new();
    let mut lone_count: usize = 0;
    let mut has_values = false;
    while let Some(line) = lines.next()? {
        sink.bound.end_record();
        if is_blank(&line) {
            continue;
        }
        let number = lines.number;
        let at_line = |problem: String| format!("{problem} at line {number}");
        if variable(&line).is_some() {
            lone_count += 1;
            if lone_count <= LISTED_MAX {
                lone_lines.push(number.to_string());
            }
            continue;
        }
        let (key, rest) = assignment(&line)
            .or_else(|| with_colon(&line).inspect(|(key, _)| sink.note(COLON, key)))
            .ok_or_else(|| at_line("NAME=VALUE is expected".into()) + " (YAML and TOML need --tree)")?;
        let mut choices = Choices::new();
        let value = match rest.trim_start().split_at_checked(1) {
            Some(("\"", rest)) => quoted('"', rest, &mut lines, &mut choices),
            Some(("'", rest)) => quoted('\'', rest, &mut lines, &mut choices),
            _ if is_continued_pem(rest, &mut lines)? => Err("several lines need quotes".into()),
            _ => Ok(unquoted(rest, &mut choices).to_owned()),
        };
        choices.iter().for_each(|choice| sink.note(choice, key));
        let value = value.map_err(|problem| at_line(format!("{problem}, in the value of {key}")))?;
        sink.push(Record { key: key.to_owned(), value: string_value(&value)?, ttl: None })
            .map_err(at_line)?;
        has_values = true;
    }
    if !lone_lines.is_empty() {
        if !has_values {
            return Err("no line has NAME=VALUE".into());
        }
        sink.notes.left_out += lone_count;
        let unlisted: usize = lone_count - lone_lines.len();
        let more = if unlisted > 0 { format!(" and {unlisted} more") } else { String::new() };
        sink.notes.of_file.push(format!("{NO_VALUE}: {}{more}", lone_lines.join(", ")));
    }
    Ok(())
}

fn is_open_pem(text: &str) -> bool {
    without_comment(text).contains("-----BEGIN") && !text.contains("-----END")
}

/// Its further lines would pass for names, and its padding for an assignment.
fn is_continued_pem(text: &str, lines: &mut Lines<impl BufRead>) -> Result<bool, String> {
    if !is_open_pem(text) {
        return Ok(false);
    }
    lines.look_ahead(|line| match assignment(line) {
        _ if is_blank(line) => None,
        // Padding, or an empty variable.
        Some((_, rest)) if matches!(rest.trim(), "" | "=") => None,
        other => Some(other.is_none()),
    })
}

/// Whether the text begins like such a file. A lone word shows nothing, and `name: value` may as well be YAML, or `ERROR: text` a message.
pub(super) fn begins(text: &str) -> bool {
    let is_open = |line: &str| is_blank(line) || variable(line).is_some() || with_colon(line).is_some();
    text.lines().find(|line| !is_open(line)).and_then(assignment).is_some()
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

/// The name of a variable that stands alone. An indented one is more likely YAML, or the rest of a value.
fn variable(text: &str) -> Option<&str> {
    let name = without_comment(text.trim_prefix("export ")).trim_end();
    let is_name = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || "_.-".contains(c));
    is_name.then_some(name)
}

/// The name, and what follows its `:`. Without a space after that, the line may be a URL.
fn with_colon(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once(':')?;
    (rest.is_empty() || rest.starts_with([' ', '\t'])).then_some((variable(name)?, rest))
}

/// Whether some parser replaces a `$` before this text.
fn is_expanded(rest: &str) -> bool {
    rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{($".contains(c))
}

/// Whether a backslash before this text is more likely an escape of a shell or of Java than part of a path.
fn is_escaped(rest: &str) -> bool {
    let code = rest.strip_prefix('u').and_then(|rest| rest.get(..4));
    rest.starts_with([':', '=', '#', '!', ' ', '"', '\''])
        || code.is_some_and(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Backticks are quotes only around the whole value and within the line, because a password may begin with one.
fn unquoted<'a>(text: &'a str, choices: &mut Choices) -> &'a str {
    let value = match text.trim_start().strip_prefix('`').and_then(|rest| rest.split_once('`')) {
        Some((value, rest)) if is_blank(rest) => {
            choices.insert(BACKTICKS);
            value
        }
        _ => {
            let value = without_comment(text).trim_matches([' ', '\t']);
            choices.extend(value.starts_with('`').then_some(LONE_BACKTICK));
            choices.extend(value.contains('#').then_some(HASH));
            choices.extend(is_open_pem(value).then_some(OPEN_PEM));
            choices.extend(value.ends_with('\\').then_some(BACKSLASH));
            // JSON has its own quotes and escapes.
            if !value.starts_with(['{', '[']) {
                let has_pair = ['"', '\''].iter().any(|quote| value.matches(*quote).count() > 1);
                choices.extend(has_pair.then_some(INNER_QUOTES));
                choices.extend(value.split('\\').skip(1).any(is_escaped).then_some(BACKSLASH));
            }
            value
        }
    };
    choices.extend(value.match_indices('$').any(|(at, _)| is_expanded(&value[at + 1..])).then_some(DOLLAR));
    value
}

/// A `#` within a word, as in a colour or a URL, begins no comment.
fn without_comment(text: &str) -> &str {
    let comment = text.match_indices('#').find(|(at, _)| text[..*at].ends_with([' ', '\t']));
    comment.map_or(text, |(at, _)| &text[..at])
}

/// Reads up to the closing quote, which may be on a later line.
fn quoted(
    quote: char,
    start: &str,
    lines: &mut Lines<impl BufRead>,
    choices: &mut Choices,
) -> Result<String, String> {
    let (mut value, mut line) = (String::new(), start.to_owned());
    while value.len() < VALUE_BYTES_MAX {
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            let rest = chars.as_str();
            match c {
                _ if c == quote && is_blank(rest) => return Ok(value),
                _ if c == quote => {
                    return Err(format!("text follows the closing {quote} ({QUOTING_ADVICE})"));
                }
                '\\' if quote == '\'' && is_last_backslash(rest, choices.contains(ESCAPE), lines)? => {
                    value.push(c);
                    choices.insert(BACKSLASH);
                }
                '\\' => {
                    let (text, choice) = escape(quote, rest);
                    if text.is_some() {
                        chars.next();
                    }
                    value.push_str(text.unwrap_or("\\"));
                    choices.extend(choice);
                }
                // python-dotenv expands `${NAME}` in single quotes too.
                '$' if rest.starts_with('{') || (quote == '"' && is_expanded(rest)) => {
                    value.push(c);
                    choices.insert(DOLLAR);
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

/// Whether the backslash before `rest` ends a value, as in `'C:\dir\'`. It does unless the next bare quote can close the value. A quote in
/// a comment or an assignment can only if the value `has_escapes` already.
fn is_last_backslash(rest: &str, has_escapes: bool, lines: &mut Lines<impl BufRead>) -> Result<bool, String> {
    let Some(after) = rest.strip_prefix('\'').filter(|after| is_blank(after)) else { return Ok(false) };
    let closes = |line: &str| {
        let bare = line.replace(r"\\", "_").replace(r"\'", "_");
        // The lines after this one belong to its value.
        let opens_value = assignment(line).is_some_and(|(_, rest)| {
            rest.trim_start().starts_with('"') && bare.replace("\\\"", "_").matches('"').count() == 1
        });
        if opens_value && !has_escapes {
            return Some(false);
        }
        let (_, tail) = bare.split_once('\'')?;
        let stands_alone = is_blank(line) || assignment(line).is_some();
        Some(is_blank(tail) && (has_escapes || !stands_alone))
    };
    Ok(!closes(after).map_or_else(|| lines.look_ahead(closes), Ok)?)
}

/// What a backslash and the first character of `rest` stand for, if they belong together, and the note on that.
fn escape(quote: char, rest: &str) -> (Option<&str>, Option<&'static str>) {
    let next = rest.get(..1).unwrap_or_default();
    match (quote, next) {
        ('"', "n") => (Some("\n"), None),
        ('"', "r") => (Some("\r"), Some(ESCAPE)),
        ('"', "t") => (Some("\t"), Some(ESCAPE)),
        ('"', "\"" | "\\" | "$") => (Some(next), Some(ESCAPE)),
        ('"', "a" | "b" | "f" | "v" | "'") => (None, Some(BACKSLASH)),
        ('\'', "'") => (Some(next), Some(ESCAPE)),
        ('\'', "\\") => (Some(r"\\"), Some(BACKSLASH)),
        _ => (None, None),
    }
}

struct Lines<R> {
    input: R,
    /// Of the line that was taken last.
    number: usize,
    /// Read, but not taken yet.
    ahead: VecDeque<String>,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> Result<Option<String>, String> {
        let line = match self.ahead.pop_front() {
            None => self.read()?,
            line => line,
        };
        self.number += 1;
        Ok(line)
    }

    /// The first verdict on one of the coming lines, or `false`.
    fn look_ahead(&mut self, judge: impl Fn(&str) -> Option<bool>) -> Result<bool, String> {
        let (mut verdict, mut bytes) = (self.ahead.iter().find_map(|line| judge(line)), 0);
        while verdict.is_none()
            && bytes < VALUE_BYTES_MAX
            && let Some(line) = self.read()?
        {
            verdict = judge(&line);
            bytes += line.len() + size_of::<String>();
            self.ahead.push_back(line);
        }
        Ok(verdict == Some(true))
    }

    fn read(&mut self) -> Result<Option<String>, String> {
        let (mut line, number) = (Vec::new(), self.number + self.ahead.len() + 1);
        let mut input = self.input.by_ref().take(VALUE_BYTES_MAX as u64);
        match input.read_until(b'\n', &mut line).map_err(|error| error.to_string())? {
            0 => return Ok(None),
            VALUE_BYTES_MAX => return Err(format!("line {number} is too long")),
            _ => {}
        }
        let line = String::from_utf8(line)
            .map_err(|_| format!("line {number} is not UTF-8: save the file as UTF-8"))?;
        // Files that were joined have a byte order mark each.
        let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        match line.contains('\r') {
            true => Err(format!("line {number} has a CR without an LF: save the file with LF or CRLF")),
            false => Ok(Some(line.to_owned())),
        }
    }
}
