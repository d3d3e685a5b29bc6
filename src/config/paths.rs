//! Finds paths that a shell or another tool was meant to interpret, and that would silently become local directories of that name.
//!
//! A node may already keep data under such a name, so one that exists only gives a warning.

use std::path::Path;

use super::NO_DIRECTORY;
use super::errors::ConfigErrors;
use super::raw::RawConfig;
use super::raw::names::*;

/// What a path looks like.
struct Suspicion {
    why: &'static str,
    /// Nobody names a directory like that on purpose.
    is_certain: bool,
}

fn suspect(path: &str) -> Option<Suspicion> {
    let follows = |sign: char, is_next: fn(char) -> bool| {
        path.split(sign).skip(1).any(|rest| rest.starts_with(is_next))
    };
    let (is_certain, why) = match () {
        () if path.contains("://") => (true, "it is a URL, but only local paths are supported"),
        () if path.starts_with('#') || path.contains(" #") || path.contains("\t#") => {
            (true, "it has a comment, which needs a line of its own")
        }
        () if path.starts_with('~') => (true, "it has a ~ that no shell has expanded"),
        () if path.contains("{{")
            || follows('$', |next| next.is_ascii_uppercase() || "{(".contains(next)) =>
        {
            (true, "it has a variable that nothing has expanded")
        }
        () if path.contains(['$', '%', '`', '*', '?', '{', '<']) => {
            (false, "it may have a placeholder that nothing has expanded")
        }
        () if path.contains(['"', '\'', '\\', ';']) => {
            (false, "it has quotes, a backslash or a semicolon, which count as part of the name")
        }
        () if path.contains(":/") || path.split('/').next().is_some_and(|first| first.contains(':')) => {
            (false, "it looks like a remote path or a volume, but only local paths are supported")
        }
        () => return None,
    };
    Some(Suspicion { why, is_certain })
}

/// Checks the directories that a node creates, and returns the warnings. A file that it only reads fails by itself if it is missing.
pub(super) fn check(raw: &RawConfig, errors: &mut ConfigErrors) -> Vec<String> {
    let role = ROLE.given(raw).map(str::trim);
    let mut warnings = Vec::new();
    // Nodes often share an environment, so a setting that this role ignores stops nothing.
    for (setting, ignored_by) in [(DATA_DIR, None), (BACKUP_DIR, Some("follower"))] {
        let Some(path) = setting.given(raw).map(str::trim) else { continue };
        let is_no_path = setting.name == DATA_DIR.name && path.eq_ignore_ascii_case(NO_DIRECTORY);
        if is_no_path || role.is_some() && role == ignored_by {
            continue;
        }
        let Some(Suspicion { why, is_certain }) = suspect(path) else { continue };
        let looks_certain =
            |above: &&Path| suspect(&above.to_string_lossy()).is_some_and(|found| found.is_certain);
        if is_certain && !Path::new(path).ancestors().filter(looks_certain).any(Path::exists) {
            errors.push(
                &setting,
                Some(path),
                format!("{why}; if this name is meant, create the directory first"),
            );
        } else {
            let local = std::path::absolute(path).unwrap_or_else(|_| path.into());
            warnings.push(format!(
                "{} is taken literally, as the local directory {local:?}: {why}",
                setting.name
            ));
        }
    }
    warnings
}
