//! The scripts that the manual names explain themselves.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::files::{files, read, root};

/// All that a script may run for its help. With no other program on the `PATH`, a wrong one does no harm.
const PROGRAMS: [&str; 3] = ["bash", "dirname", "sed"];

/// The scripts whose file names occur in the README or the manual.
fn named_scripts() -> BTreeSet<PathBuf> {
    let pages = [files("docs", ".md"), files("contrib", ".md"), vec!["README.md".into()]].concat();
    let text: String = pages.iter().map(read).collect();
    let words: BTreeSet<&str> = text.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c)).collect();
    let is_named = |path: &PathBuf| words.contains(path.file_name().unwrap().to_str().unwrap());
    let all = ["scripts", "contrib"].into_iter().flat_map(|directory| files(directory, ".sh"));
    all.filter(is_named).collect()
}

/// Keeps out a `--help` that is taken for a directory, or ignored, and starts a build or a benchmark.
#[test]
fn scripts_of_the_manual_print_their_header_for_help_and_do_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let path = std::env::var_os("PATH").unwrap();
    for program in PROGRAMS {
        let found = std::env::split_paths(&path).map(|at| at.join(program)).find(|at| at.exists());
        symlink(found.unwrap(), directory.path().join(program)).unwrap();
    }
    let scripts = named_scripts();
    assert!(scripts.contains(Path::new("scripts/quorum_latency.sh")), "{scripts:?}");
    for script in scripts {
        let text = read(&script);
        let summary = text.lines().nth(1).unwrap().strip_prefix("# ").unwrap();
        for args in [&["--help"][..], &["-h"], &["raft", "--help"]] {
            let mut command = Command::new(root().join(&script));
            command.args(args).env_clear().env("PATH", directory.path()).current_dir(directory.path());
            let output = command.output().unwrap();
            let is_help = output.stdout.starts_with(summary.as_bytes()) && output.stderr.is_empty();
            assert!(output.status.success() && is_help, "{} {args:?}: {output:?}", script.display());
        }
    }
}
