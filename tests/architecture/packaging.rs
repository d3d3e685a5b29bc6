//! What ships with the program: the container files and the vendored script.

use std::fs;

use quorate::config::SETTINGS;
use sha2::{Digest, Sha256};

use crate::files::{read, root};

/// Variables that a Dockerfile or a compose file gives to nodes and that are no settings: `ENV A=1 B=2`, `A: 1`.
fn check_environment(file: &str, known: &[&str]) -> Vec<String> {
    let is_name = |text: &str| text.len() > 1 && text.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let words = file.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(|line| {
        let pairs = line.strip_prefix("ENV ");
        let (text, end) = pairs.map_or((line, ':'), |pairs| (pairs, '='));
        text.split(' ')
            .filter_map(move |word| if end == ':' { word.strip_suffix(end) } else { word.split(end).next() })
    });
    let named: Vec<&str> = words.filter(|word| is_name(word)).collect();
    assert!(!named.is_empty(), "no variable is given");
    named
        .into_iter()
        .filter(|name| !known.contains(name))
        .map(|name| format!("{name} is no setting"))
        .collect()
}

#[test]
fn containers_are_given_settings_that_there_are() {
    let mut known: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
    assert_eq!(check_environment(&read("docker-compose.yml"), &known), Vec::<String>::new());
    known.extend(["QUORATE_URL", "CARGO_PROFILE_RELEASE_DEBUG"]);
    assert_eq!(check_environment(&read("Dockerfile"), &known), Vec::<String>::new());

    assert!(check_environment("ENV HOST=a PORT=1\n# NO: x", &known).is_empty());
    assert_eq!(check_environment("ENV HOST=a PROT=1", &known).len(), 1);
    assert_eq!(check_environment("environment: { <<: *node, NODE: follower1 }", &known).len(), 1);
    assert_eq!(check_environment("  PORT: 1\n  WRITE_QUORUMS: ${WRITE_QUORUM:-3}", &known).len(), 1);
}

/// A change belongs into the project that the file comes from (its name, version and licence are at its top).
#[test]
fn the_vendored_script_is_as_it_was_published() {
    let script = fs::read(root().join("ui/uplot.iife.min.js")).unwrap();
    let published = "2d27e8ad3d228164525ce213f9dc716f39b4e3aee0cc773fb3491c96cf4921a2";
    assert_eq!(format!("{:x}", Sha256::digest(script)), published);
}
