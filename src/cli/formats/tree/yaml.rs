//! YAML as JSON text.
//!
//! This reads the parser's events, because serde would hand over `1.10` as a float. The parser checks the
//! syntax and numbers the anchors. Types, aliases, merge keys and duplicates are decided here.

use std::collections::{HashMap, HashSet};

use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use serde_json::value::RawValue;

use super::{TREE_BYTES_MAX, TREE_DEPTH_MAX, TreeError, json};

pub(super) fn to_json(text: &str, warnings: &mut Vec<String>) -> Result<String, TreeError> {
    // Otherwise a block of text at the end of the file may get a line break that nobody typed.
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let mut reader = Reader {
        parser: Parser::new_from_str_with_options(text, options),
        line: 1,
        anchors: HashMap::new(),
        copied_bytes: 0,
        odd_number_line: None,
        exponent_line: None,
    };
    let json = reader.document().map_err(|error| error.at_line(reader.line))?;

    warnings.extend(reader.odd_number_line.map(|line| {
        format!(
            "numbers such as 0755, 0x1F, +1 and .5 stay as typed, in strings; the first is at line {line}"
        )
    }));
    warnings.extend(reader.exponent_line.map(|line| {
        format!("text such as 8421e37 is a number with an exponent, unless it has quotes; the first is at line {line}")
    }));
    json.ok_or(TreeError::Empty)
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    /// The JSON of each anchor that has ended.
    anchors: HashMap<usize, String>,
    copied_bytes: usize,
    /// The first line with a number that JSON spells differently.
    odd_number_line: Option<usize>,
    /// The first line with a number that may be meant as a hash.
    exponent_line: Option<usize>,
}

impl<'a> Reader<'a> {
    /// Returns `None` at the end of a list, a map or the input.
    fn next(&mut self) -> Result<Option<Event<'a>>, TreeError> {
        match self.parser.next() {
            None | Some(Ok((Event::SequenceEnd { .. } | Event::MappingEnd { .. }, _))) => Ok(None),
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(Some(event))
            }
            Some(Err(error)) => {
                self.line = error.marker().line();
                Err(TreeError::Yaml(error.info()))
            }
        }
    }

    fn document(&mut self) -> Result<Option<String>, TreeError> {
        let mut json = None;
        while let Some(event) = self.next()? {
            if matches!(event, Event::DocumentStart { .. }) {
                let start_line = self.line;
                let top = self.next()?;
                if top.as_ref().is_some_and(is_missing) {
                    continue;
                }
                if json.is_some() {
                    self.line = start_line;
                    return Err(TreeError::SeveralDocuments);
                }
                json = Some(self.value(top.as_ref(), 0)?);
            }
        }
        Ok(json)
    }

    /// Reads the value that begins with `event`.
    fn value(&mut self, event: Option<&Event<'a>>, depth: usize) -> Result<String, TreeError> {
        if depth > TREE_DEPTH_MAX {
            return Err(TreeError::TooDeep);
        }

        let (json, anchor_id) = match event {
            Some(Event::Scalar { value, style, anchor_id, tag, .. }) => {
                check_tag(tag.as_deref(), "str")?;
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
                (if is_plain { self.plain(value)? } else { json::string(value) }, anchor_id)
            }
            Some(Event::SequenceStart { anchor_id, tag, .. }) => {
                check_tag(tag.as_deref(), "seq")?;
                (self.list(depth + 1)?, anchor_id)
            }
            Some(Event::MappingStart { anchor_id, tag, .. }) => {
                check_tag(tag.as_deref(), "map")?;
                (self.map(depth + 1)?, anchor_id)
            }
            Some(Event::Alias { anchor_id, .. }) => return self.copy(*anchor_id),
            _ => return Err(TreeError::Yaml("a value is missing".into())),
        };

        if *anchor_id == 0 {
            return Ok(json);
        }
        self.anchors.insert(*anchor_id, json);
        self.copy(*anchor_id)
    }

    fn copy(&mut self, anchor_id: usize) -> Result<String, TreeError> {
        let json = self.anchors.get(&anchor_id).ok_or(TreeError::Cycle)?;
        self.copied_bytes += json.len();
        if self.copied_bytes > TREE_BYTES_MAX { Err(TreeError::TooLarge) } else { Ok(json.clone()) }
    }

    /// Types a scalar as YAML 1.2 does, except that a number must be spelled as in JSON.
    fn plain(&mut self, text: &str) -> Result<String, TreeError> {
        let unsigned = text.trim_prefix(['+', '-']);
        if matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") {
            return Err(TreeError::Number);
        }

        let number = text.parse::<f64>().ok();
        if number.is_some() && serde_json::from_str::<&RawValue>(text).is_ok() {
            // Most likely a hash, such as 1234e567, which clients would read as infinity.
            let overflows = number.is_some_and(f64::is_infinite) && text.contains(['e', 'E']);
            if text.contains(['e', 'E']) && text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                self.exponent_line.get_or_insert(self.line);
            }
            return if overflows { Err(TreeError::Number) } else { Ok(text.into()) };
        }
        if number.is_some_and(f64::is_finite) || text.starts_with("0x") || text.starts_with("0o") {
            self.odd_number_line.get_or_insert(self.line);
        }

        Ok(match text {
            "" | "~" | "null" | "Null" | "NULL" => "null".into(),
            "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => text.to_ascii_lowercase(),
            _ => json::string(text),
        })
    }

    fn list(&mut self, depth: usize) -> Result<String, TreeError> {
        let mut items = String::new();
        while let Some(event) = self.next()? {
            items += &self.value(Some(&event), depth)?;
            items.push(',');
        }
        Ok(format!("[{}]", items.trim_end_matches(',')))
    }

    fn map(&mut self, depth: usize) -> Result<String, TreeError> {
        let mut fields = Vec::new();
        let mut merged = Vec::new();
        let mut names = HashSet::new();
        while let Some(event) = self.next()? {
            let is_merge = is_merge_key(&event);
            let name = if is_merge { "<<".to_owned() } else { self.name(&event, depth)? };
            if !names.insert((name.clone(), is_merge)) {
                return Err(TreeError::Duplicate(name));
            }

            let start = self.next()?;
            let json = self.value(start.as_ref(), depth)?;
            if is_merge {
                merged = fields_to_merge(&json).map_err(|_| TreeError::Merge)?;
            } else {
                fields.push((name, json));
            }
        }

        // The map's own fields win, and then those that were merged first.
        merged.retain(|(name, _)| names.insert((name.clone(), false)));
        merged.extend(fields);
        Ok(json::object(&merged))
    }

    fn name(&mut self, event: &Event<'a>, depth: usize) -> Result<String, TreeError> {
        if is_missing(event) {
            return Err(TreeError::Yaml("a name is missing".into()));
        }
        // YAML takes only the ASCII space for indentation. Text from a web page has others.
        if let Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } = event
            && let Some(space) =
                value.chars().next().filter(|first| first.is_whitespace() || *first == '\u{200b}')
        {
            return Err(TreeError::OddSpace(space));
        }
        if let Event::Scalar { value, anchor_id: 0, tag: None, .. } = event {
            return Ok(value.to_string());
        }

        let json = self.value(Some(event), depth)?;
        if json.starts_with(['{', '[']) {
            return Err(TreeError::Name);
        }
        Ok(serde_json::from_str(&json).unwrap_or(json))
    }
}

/// Whether the parser has made up a null where the file has nothing.
fn is_missing(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, .. })
}

fn is_merge_key(event: &Event<'_>) -> bool {
    let Event::Scalar { value, style, tag, .. } = event else { return false };
    let may_merge = match tag {
        Some(tag) => tag.suffix_in_namespace("tag:yaml.org,2002:").is_some_and(|name| name == "merge"),
        None => matches!(style, ScalarStyle::Plain { .. }),
    };
    may_merge && value == "<<"
}

fn check_tag(tag: Option<&Tag>, allowed: &str) -> Result<(), TreeError> {
    match tag {
        Some(tag) if !tag.is_yaml_core_schema_tag(allowed) => Err(TreeError::Tag),
        _ => Ok(()),
    }
}

fn fields_to_merge(json: &str) -> serde_json::Result<Vec<(String, String)>> {
    let maps: Vec<&RawValue> =
        if json.starts_with('[') { serde_json::from_str(json)? } else { vec![serde_json::from_str(json)?] };
    let mut fields = Vec::new();
    for map in maps {
        fields.extend(json::fields(map.get())?.into_iter().map(|(name, json)| (name, json.to_owned())));
    }
    Ok(fields)
}
