//! Removes the quotes that a file of variables has left around a value.
//!
//! Quotes are valid in a token and in a path, so a node may already run with them. Those are never changed without a warning.

use std::path::Path;

use super::raw::names::*;
use super::raw::{SETTINGS, Setting};
use crate::input::unquote;

const PATHS: [Setting; 3] = [DATA_DIR, BACKUP_DIR, RESTORE_FROM];

/// Changes the values of settings in place, and returns the warnings.
pub(super) fn remove(vars: &mut [(String, String)]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value) in vars {
        let is_among = |settings: &[Setting]| settings.iter().any(|setting| setting.name == name);
        let Some(inner) = unquote(value).filter(|_| is_among(SETTINGS)).map(str::to_owned) else { continue };
        let given = value.trim();
        if is_among(&[CLUSTER_TOKEN]) {
            // The other nodes, and the clients, may have the same quotes.
            warnings.push(format!(
                "{name} is in quotes, which count as part of the token: every node and client must have them, or none"
            ));
        } else if !is_among(&PATHS) {
            *value = inner;
        } else if Path::new(given).exists() {
            warnings.push(format!(
                "{name}={given} is in quotes, and ./{given} exists, so that is used: stop the node, move it to {inner} and remove \
                 the quotes"
            ));
        } else {
            warnings.push(format!("{name}={given} is in quotes, which were removed: write {name}={inner}"));
            *value = inner;
        }
    }
    warnings
}
