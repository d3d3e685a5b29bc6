//! TOML as JSON text. The parser rejects duplicates, and its own tree has the digits of each number.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{TREE_DEPTH_MAX, TreeError, json};

pub(super) fn to_json(text: &str) -> Result<String, TreeError> {
    let table = DeTable::parse(text).map_err(|error| {
        let problem = TreeError::Toml(error.message().to_owned());
        match error.span() {
            Some(span) => problem.at_offset(text.as_bytes(), span.start),
            None => problem,
        }
    })?;
    convert(text, &Spanned::new(table.span(), DeValue::Table(table.into_inner())), 0)
}

fn convert(text: &str, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<String, TreeError> {
    let here = |error: TreeError| error.at_offset(text.as_bytes(), value.span().start);
    if depth > TREE_DEPTH_MAX {
        return Err(here(TreeError::TooDeep));
    }

    Ok(match value.get_ref() {
        DeValue::String(string) => json::string(string),
        DeValue::Boolean(boolean) => boolean.to_string(),
        DeValue::Datetime(_) => json::string(&text[value.span()]),
        DeValue::Integer(number) if number.radix() == 10 => number.as_str().trim_start_matches('+').into(),
        DeValue::Integer(number) => u128::from_str_radix(number.as_str(), number.radix())
            .map_err(|_| here(TreeError::Number))?
            .to_string(),
        DeValue::Float(number) if number.as_str().parse().is_ok_and(f64::is_finite) => {
            number.as_str().trim_start_matches('+').into()
        }
        DeValue::Float(_) => return Err(here(TreeError::Number)),
        DeValue::Array(items) => {
            let items = items.iter().map(|item| convert(text, item, depth + 1));
            format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        DeValue::Table(table) => {
            // The parser sorts by name, which would show in a list of tables.
            let mut entries = Vec::from_iter(table);
            entries.sort_by_key(|(name, _)| name.span().start);

            let mut fields = Vec::new();
            for (name, value) in entries {
                fields.push((name.get_ref().to_string(), convert(text, value, depth + 1)?));
            }
            json::object(&fields)
        }
    })
}
