//! A nested file, whose leaves are keys: `import --tree` and `export --tree`.
//!
//! YAML and TOML are first rewritten as JSON text, so one walk finds the leaves of all three. No number
//! passes through a float. Unlike the other formats, a tree is held in memory, hence its limits.

mod error;
mod json;
mod toml;
mod write;
mod yaml;

use std::io::Read;

use serde::de::IgnoredAny;

use self::error::TreeError;
pub(in crate::cli) use self::json::pretty;
pub(in crate::cli) use self::write::{is_leaf_of, split, write};
use super::{Format, Notes, Record, Sink, decoded, detect, env, json_value};

/// The limit of a file, of what its aliases copy, and of its keys and values together.
const TREE_BYTES_MAX: usize = 16 << 20;
/// The limit of a TOML file, whose parser takes several hundred times that for long dotted names.
const TOML_BYTES_MAX: usize = 512 << 10;
const TREE_DEPTH_MAX: usize = 64;

/// Reads a tree as [`super::read`] reads the other formats.
pub(in crate::cli) fn read(
    input: impl Read,
    chosen: Option<Format>,
    flattens: bool,
    name: &str,
    take: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<(Format, Notes), String> {
    let text = read_text(input).map_err(|error| error.to_string())?;
    if chosen.is_none() {
        detect::check_tree(text.as_bytes())?;
    }

    let format = chosen.unwrap_or_else(|| format_of(&text, name));
    let mut sink = Sink::new(take, false);
    let json = match format {
        Format::Json => Ok(text),
        Format::Yaml => yaml::to_json(&text, &mut sink.notes.of_file),
        Format::Toml if text.len() > TOML_BYTES_MAX => Err(TreeError::TomlTooLarge),
        Format::Toml => toml::to_json(&text),
        _ => Err(TreeError::FlatFormat),
    };

    let leaves = json.and_then(|json| json::leaves(&json, flattens, &mut sink.notes));
    for (key, value) in leaves.map_err(|error| error.to_string())? {
        sink.push(Record { key, value: json_value(value)?, ttl: None })?;
    }
    Ok((format, sink.notes))
}

fn read_text(input: impl Read) -> Result<String, TreeError> {
    let (mut bytes, rest) = decoded(input)?;
    if let Some(what) = crate::input::packing(&bytes) {
        return Err(TreeError::Packed(what));
    }
    rest.take(TREE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    if bytes.len() > TREE_BYTES_MAX {
        return Err(TreeError::TooLarge);
    }

    let not_text = |offset| TreeError::NotText.at_offset(&bytes, offset);
    let text = str::from_utf8(&bytes).map_err(|error| not_text(error.valid_up_to()))?;
    if let Some(offset) = text.find('\0') {
        return Err(not_text(offset));
    }
    if text.trim().is_empty() {
        return Err(TreeError::Empty);
    }
    // TOML would keep the CR in a string of several lines.
    Ok(text.replace("\r\n", "\n"))
}

/// The extension decides, or else the first line. To try each parser would let damaged JSON pass for YAML.
fn format_of(text: &str, name: &str) -> Format {
    match name.to_ascii_lowercase().trim_end_matches(".gz").rsplit_once('.') {
        Some((_, "json")) => return Format::Json,
        Some((_, "yaml" | "yml")) => return Format::Yaml,
        Some((_, "toml")) => return Format::Toml,
        _ => {}
    }

    let line = text.lines().find(|line| !env::is_blank(line)).unwrap_or_default().trim_start();
    if ["{", "//", "/*"].iter().any(|start| line.starts_with(start))
        || serde_json::from_str::<IgnoredAny>(text).is_ok()
    {
        Format::Json
    } else if line.starts_with('[') || line.matches(['=', ':', '#']).next() == Some("=") {
        Format::Toml
    } else {
        Format::Yaml
    }
}
