//! The comparison of two JSON texts by their meaning. PURE.
//!
//! They do if they have the same structure: white space, the order of an object's members and the way in which a character is
//! escaped do not matter. Numbers are compared by their text, so `1` is not `1.0`: a store that keeps every digit must not call two
//! numbers equal that a reader with more precision tells apart. What lies deeper than [`LEVELS_MAX`] is compared by its text, too.
//!
//! All other writes wait for a comparison. So only the expected text is parsed, whose size its sender has paid for, and the stored one is
//! read up to the first difference.

use std::borrow::Cow;
use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::store::Version;

/// Levels of nesting whose form does not matter. Each takes some of the thread's stack.
const LEVELS_MAX: usize = 128;
/// Bytes from which a skip is remembered.
const LONG_SKIP_BYTES: usize = 4 << 10;
/// Skips that are remembered.
const SKIPS_MAX: usize = 4_096;

/// Where long fields of a store's values end, by version, position and nesting. A field that differs has to be skipped, because a later
/// one of the same name would replace it; many comparisons with one large value do that once.
#[derive(Default)]
pub(crate) struct Skips(Mutex<BTreeMap<(Version, usize, usize), usize>>);

/// Returns true if both texts, each of which must be one JSON value, say the same. `stored` is the value of `version`.
pub(crate) fn says_the_same(stored: &str, version: Version, expected: &str, skips: &Skips) -> bool {
    // Most comparisons are with a text that was read from here.
    stored == expected
        || TokenReader::new(stored).matches(&TokenReader::new(expected).value(), version, skips)
}

/// A JSON value. Of an object with two members of one name the last counts, as for nearly every reader.
#[derive(Debug, PartialEq)]
enum Tree<'a> {
    /// A number, `true`, `false` or `null`; or what lies too deep.
    Literal(&'a str),
    String(Cow<'a, str>),
    Array(Vec<Tree<'a>>),
    Object(BTreeMap<Cow<'a, str>, Tree<'a>>),
}

/// Reads a text that is known to be JSON, so it checks nothing.
struct TokenReader<'a> {
    text: &'a str,
    at: usize,
    level: usize,
}

impl<'a> TokenReader<'a> {
    fn new(text: &'a str) -> TokenReader<'a> {
        TokenReader { text, at: 0, level: 0 }
    }

    fn value(&mut self) -> Tree<'a> {
        match self.peek() {
            Some(b'"') => Tree::String(self.string(usize::MAX).unwrap_or_default()),
            Some(b'[') if self.level < LEVELS_MAX => {
                self.open();
                Tree::Array(std::iter::from_fn(|| self.has_item().then(|| self.value())).collect())
            }
            Some(b'{') if self.level < LEVELS_MAX => {
                self.open();
                let mut members = BTreeMap::new();
                while self.has_item() {
                    members.insert(self.name(usize::MAX).unwrap_or_default(), self.value());
                }
                Tree::Object(members)
            }
            _ => {
                let start = self.at;
                self.skip_item(self.level);
                Tree::Literal(self.text[start..self.at].trim_ascii_end())
            }
        }
    }

    /// Reads a value as far as it says the same as `expected`. Never stops within a token.
    fn matches(&mut self, expected: &Tree<'_>, version: Version, skips: &Skips) -> bool {
        match (self.peek(), expected) {
            (Some(b'"'), Tree::String(string)) => self.string(string.len()).as_deref() == Some(&**string),
            (Some(b'['), Tree::Array(items)) => {
                self.open();
                items.iter().all(|item| self.has_item() && self.matches(item, version, skips))
                    && !self.has_item()
            }
            (Some(b'{'), Tree::Object(members)) => {
                self.open();
                let (level, mut verdicts) = (self.level, BTreeMap::new());
                let longest = members.keys().map(|name| name.len()).max().unwrap_or(0);
                while self.has_item() {
                    let member = self.name(longest).and_then(|name| members.get_key_value(&*name));
                    let Some((name, expected)) = member else { return false };
                    let is_same = self.matches(expected, version, skips);
                    if !is_same {
                        self.skip_known_item(level, version, skips);
                    }
                    verdicts.insert(name, is_same);
                }
                verdicts.len() == members.len() && verdicts.values().all(|is_same| *is_same)
            }
            (_, Tree::Literal(literal)) => {
                let is_end = |byte: u8| matches!(byte, b',' | b']' | b'}') || byte.is_ascii_whitespace();
                let rest = self.text[self.at..].strip_prefix(*literal);
                let is_same = rest.is_some_and(|rest| rest.bytes().next().is_none_or(is_end));
                self.at += if is_same { literal.len() } else { 0 };
                is_same
            }
            _ => false,
        }
    }

    /// Takes an opening bracket.
    fn open(&mut self) {
        self.at += 1;
        self.level += 1;
    }

    /// Takes the comma before the next item, or else the closing bracket.
    fn has_item(&mut self) -> bool {
        let next = self.peek();
        let is_end = matches!(next, Some(b']' | b'}') | None);
        self.at += usize::from(matches!(next, Some(b']' | b'}' | b',')));
        self.level -= usize::from(is_end);
        !is_end
    }

    /// Goes to the end of the item of `level` in which the reader is.
    fn skip_item(&mut self, level: usize) {
        let bytes = self.text.as_bytes();
        while let Some(byte) = bytes.get(self.at) {
            match byte {
                b',' | b']' | b'}' if self.level == level => return,
                b'"' => self.at = self.closing_quote(usize::MAX).unwrap_or(bytes.len() - 1),
                b'[' | b'{' => self.level += 1,
                b']' | b'}' => self.level -= 1,
                _ => {}
            }
            self.at += 1;
        }
    }

    /// As [`TokenReader::skip_item`], at once if an earlier comparison has made the same skip.
    fn skip_known_item(&mut self, level: usize, version: Version, skips: &Skips) {
        let (start, skip) = (self.at, (version, self.at, level));
        let known = skips.0.lock().get(&skip).copied();
        if let Some(end) = known {
            (self.at, self.level) = (end, level);
            return;
        }
        self.skip_item(level);
        if self.at - start >= LONG_SKIP_BYTES {
            let mut skips = skips.0.lock();
            if skips.len() >= SKIPS_MAX {
                skips.pop_first();
            }
            skips.insert(skip, self.at);
        }
    }

    /// Reads the name of a field, and the colon behind it.
    fn name(&mut self, bytes_max: usize) -> Option<Cow<'a, str>> {
        let name = self.string(bytes_max)?;
        self.peek();
        self.at += 1;
        Some(name)
    }

    /// Reads a string. `None`, and nothing is taken, if it certainly has more than `bytes_max`.
    fn string(&mut self, bytes_max: usize) -> Option<Cow<'a, str>> {
        self.peek();
        // An escape has up to six bytes for one.
        let end = self.closing_quote(bytes_max.saturating_mul(6))?;
        let quoted = &self.text[self.at..=end];
        self.at = end + 1;
        Some(match quoted.contains('\\') {
            false => Cow::Borrowed(quoted.trim_matches('"')),
            // A text that was accepted has no escape that stands for nothing.
            true => Cow::Owned(serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned())),
        })
    }

    /// The end of the string that begins here, if no more than `bytes_max` lie between its quotes.
    fn closing_quote(&self, bytes_max: usize) -> Option<usize> {
        let rest = self.text.as_bytes().get(self.at + 1..)?;
        let (rest, mut length) = (&rest[..rest.len().min(bytes_max.saturating_add(1))], 0);
        loop {
            length += memchr::memchr2(b'"', b'\\', rest.get(length..)?)?;
            if rest[length] == b'"' {
                return Some(self.at + 1 + length);
            }
            length += 2;
        }
    }

    /// The next byte that is not white space, which is not taken.
    fn peek(&mut self) -> Option<u8> {
        let is_token = |byte: &u8| !byte.is_ascii_whitespace();
        self.at += self.text.as_bytes().get(self.at..)?.iter().position(is_token)?;
        self.text.as_bytes().get(self.at).copied()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::json_text;

    /// Also compares the two trees, which is the definition, and asks twice, the second time with what was remembered.
    fn says_the_same(stored: &str, expected: &str) -> bool {
        let (skips, tree) = (Skips::default(), |text| TokenReader::new(text).value());
        let is_same = tree(stored) == tree(expected);
        for _ in 0..2 {
            assert_eq!(super::says_the_same(stored, 1, expected, &skips), is_same, "{stored} and {expected}");
        }
        is_same
    }

    /// Keeps out comparisons that take as long as the stored value is large.
    #[test]
    fn a_large_value_is_read_up_to_the_first_difference() {
        let large = format!("[{}0]", r#"{"a":"\n"},"#.repeat(10_000));
        let long = format!("\"{}\"", "x".repeat(100_000));
        for (stored, expected) in [
            (large.clone(), "null"),
            (large.clone(), r#"[{"a":"\n"},{"b":1}]"#),
            (large.clone(), r#"[{"a":"\n"}]"#),
            (format!(r#"{{"rev":1,"items":{large}}}"#), r#"{"rev":1}"#),
            (format!("{{{long}:1}}"), r#"{"x":1}"#),
            (long, r#""x""#),
        ] {
            let mut reader = TokenReader::new(&stored);
            assert!(!reader.matches(&TokenReader::new(expected).value(), 1, &Skips::default()));
            assert!(reader.at < 30, "{} bytes were read for {expected}", reader.at);
        }
        // A field that differs may be replaced by a later one.
        let (stored, skips) = (format!(r#"{{"items":{large},"items":[]}}"#), Skips::default());
        assert!(says_the_same(&stored, r#"{"items":[]}"#));
        assert!(!super::says_the_same(&stored, 1, r#"{"items":null}"#, &skips));
        assert_eq!(skips.0.lock().values().collect::<Vec<_>>(), [&(9 + large.len())]);
    }

    #[test]
    fn structure_counts_and_form_does_not() {
        for (one, other, is_same) in [
            (r#"{"a":1,"b":[true,null]}"#, " { \"b\" : [ true , null ] ,\n\t\"a\":1 } ", true),
            (r#""\u00e9\n""#, "\"é\\u000a\"", true),
            (r#"{"\u0061":{}}"#, r#"{"a": { } }"#, true),
            (r#"{"a":1,"a":2}"#, r#"{"a":2}"#, true),
            (r#"{"a":[[1,"]"],{"b":2}],"c":3,"a":[[2]]}"#, r#"{"c":3,"a":[[2]]}"#, true),
            (r#"{"a":{"x":"},"},"a":{"y":12}}"#, r#"{"a":{"y":12}}"#, true),
            (r#"{"a":2,"a":1}"#, r#"{"a":2}"#, false),
            (r#""\u0061""#, r#""a""#, true),
            ("[12]", "[1]", false),
            ("[]", "[ ]", true),
            ("1", "1.0", false),
            ("1e2", "100", false),
            ("[1,2]", "[2,1]", false),
            (r#""1""#, "1", false),
            (r#"{"a":1}"#, r#"{"a":1,"b":2}"#, false),
            (r#"{"a":null}"#, "{}", false),
            ("[[]]", "[]", false),
            (r#""a\\""#, r#""a\"""#, false),
            (r#"["a,b"]"#, r#"["a","b"]"#, false),
        ] {
            assert_eq!(says_the_same(one, other), is_same, "{one} and {other}");
            assert_eq!(says_the_same(other, one), is_same, "{other} and {one}");
        }
    }

    #[test]
    fn what_lies_deep_is_compared_by_its_text() {
        let nested =
            |levels: usize, inner: &str| format!("{}{inner}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(says_the_same(&nested(LEVELS_MAX, "1"), &nested(LEVELS_MAX, " 1")));
        assert!(!says_the_same(&nested(LEVELS_MAX + 1, "1"), &nested(LEVELS_MAX + 1, " 1")));
        assert!(says_the_same(&nested(100_000, "[\"]\"]"), &format!(" {}", nested(100_000, "[\"]\"]"))));
    }

    fn has_numbers(value: &serde_json::Value) -> bool {
        match value {
            serde_json::Value::Number(_) => true,
            serde_json::Value::Array(items) => items.iter().any(has_numbers),
            serde_json::Value::Object(members) => members.values().any(has_numbers),
            _ => false,
        }
    }

    proptest! {
        /// `serde_json` writes members in the order of their names, without white space and with other escapes. It changes the text of
        /// numbers, so texts with numbers are only compared with themselves.
        #[test]
        fn agrees_with_another_parser(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (one, other) = (json_text::value(&mut rng), json_text::value(&mut rng));
            prop_assert!(says_the_same(&one, &format!("\r\n{one}\t")), "{}", one);
            // It refuses numbers beyond its range.
            let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
            let (Some(first), Some(second)) = (parsed(&one), parsed(&other)) else { return Ok(()) };
            if !has_numbers(&first) {
                prop_assert!(says_the_same(&one, &first.to_string()), "{}", one);
                prop_assert_eq!(says_the_same(&one, &other), first == second, "{} and {}", one, other);
            }
        }
    }
}
