//! What ships with the program: the crate, the container files and the vendored script.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use data_encoding::HEXLOWER;
use quorate::config::SETTINGS;
use sha2::{Digest, Sha256};

use crate::files::{files, read, root};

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
        .filter(|name| !known.contains(&name.trim_suffix("_IF_UNSET")))
        .map(|name| format!("{name} is no setting"))
        .collect()
}

#[test]
fn containers_are_given_settings_that_there_are() {
    let mut known: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
    let warned_of = [&known[..], &["MIN_DELAY_MS", "MAX_DELAY_MS"]].concat();
    assert_eq!(check_environment(&read("docker-compose.yml"), &warned_of), Vec::<String>::new());
    known.push("QUORATE_URL");
    assert_eq!(check_environment(&read("docker-compose.raft.yml"), &known), Vec::<String>::new());
    assert_eq!(check_environment(&read("Dockerfile"), &known), Vec::<String>::new());

    assert!(check_environment("ENV HOST=a PORT=1\n# NO: x", &known).is_empty());
    assert_eq!(check_environment("ENV HOST=a PROT=1", &known).len(), 1);
    assert_eq!(check_environment("environment: { <<: *node, NODE: follower1 }", &known).len(), 1);
    assert_eq!(check_environment("  PORT: 1\n  WRITE_QUORUMS: ${WRITE_QUORUM:-3}", &known).len(), 1);
}

/// An empty value under the setting's own name would override a user's `env_file`, and so turn off their backups.
#[test]
fn compose_passes_prefixed_variables_only_as_fallbacks() {
    let compose = ["docker-compose.yml", "docker-compose.raft.yml"].map(read).concat();
    let mut passed: Vec<(&str, &str)> =
        compose.lines().filter_map(|line| line.trim().split_once(": ${QUORATE_")).collect();
    passed.retain(|(key, _)| *key != "image");
    assert!(!passed.is_empty());
    for (key, variable) in passed {
        assert_eq!(key, variable.replace(":-}", "_IF_UNSET"));
    }
}

/// Keeps out a line of `.env` that has no effect, a variable that nobody can find, and a committed token.
#[test]
fn the_example_env_lists_the_variables_of_the_compose_files() {
    let compose =
        ["docker-compose.yml", "docker-compose.raft.yml", "docker-compose.tls.yml"].map(read).concat();
    let mut used: BTreeSet<&str> =
        compose.split("${").skip(1).filter_map(|rest| rest.split([':', '}']).next()).collect();
    // It is for one start, so it does not belong into a file.
    assert!(used.remove("RESTORE_FROM"));
    let example = read(".env.example");
    assert!(example.lines().all(|line| line.is_empty() || line.starts_with('#')), "a copy changes a setting");
    let lines = example.lines().filter(|line| !line.starts_with("# "));
    let listed: BTreeSet<&str> =
        lines.filter_map(|line| Some(line.strip_prefix('#')?.split_once('=')?.0)).collect();
    assert_eq!(listed, used);

    assert!(read(".gitignore").lines().any(|line| line == "/.env"));
    let ignored = read(".dockerignore");
    assert!(ignored.lines().any(|line| line == "*") && !ignored.contains("!.env"));
}

/// A change belongs into the project that the file comes from (its name, version and licence are at its top).
#[test]
fn the_vendored_script_is_as_it_was_published() {
    let script = fs::read(root().join("ui/uplot.iife.min.js")).unwrap();
    let published = "84ddbfce6908b78ad225453bc905e3032b7f49b13449bbc90b29995f8fd9c688";
    assert_eq!(HEXLOWER.encode(&Sha256::digest(script)), published);
}

fn cargo(args: &str) -> String {
    let output = Command::new(env!("CARGO")).args(args.split(' ')).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "cargo {args}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Keeps out "multiple packages with binaries" from `cargo install --git`.
#[test]
fn only_the_product_has_a_binary() {
    let metadata: serde_json::Value =
        serde_json::from_str(&cargo("metadata --offline --no-deps --format-version 1")).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    let binaries = targets.filter(|target| target["kind"][0] == "bin").map(|target| &target["name"]);
    assert_eq!(Vec::from_iter(binaries), ["quorate"]);

    // It also finds packages outside the workspace.
    let nested = ["clients", "contrib", "examples", "fuzz", "scripts", "tests", "tools", "ui"];
    let mut manifests =
        nested.iter().flat_map(|directory| files(directory, "")).filter(|path| path.ends_with("Cargo.toml"));
    let is_member = |path: &Path| {
        packages.iter().any(|package| package["manifest_path"].as_str() == root().join(path).to_str())
    };
    assert_eq!(manifests.find(|path| !is_member(path)), None);
}

/// Keeps out a crate that builds only in the checkout: `cargo package` leaves out the directories of other packages.
#[test]
fn the_crate_has_every_file_that_its_sources_include() {
    let listed = cargo("package --package quorate --offline --list --allow-dirty");
    let packaged: Vec<PathBuf> =
        listed.lines().filter_map(|path| root().join(path).canonicalize().ok()).collect();
    let mut needed =
        [files("src", ""), files("ui", ""), files("tools", ""), vec!["build.rs".into()]].concat();
    let sources = needed.len();
    for source in [files("src", ".rs"), files("tools", ".rs")].concat() {
        let text = read(&source);
        let starts = ["include_str!(\"", "include_bytes!(\"", "#[path = \""];
        let paths = starts
            .iter()
            .flat_map(|start| text.split(start).skip(1))
            .filter_map(|rest| rest.split('"').next());
        needed.extend(paths.map(|path| source.with_file_name(path)));
    }
    assert!(needed.len() > sources, "no include was found");
    needed.retain(|path| !packaged.contains(&root().join(path).canonicalize().unwrap()));
    assert_eq!(needed, Vec::<PathBuf>::new());
}
