//! Stops a build for any system but Linux. Tells the program which compiler built it, how, and from which commit, for the bench's
//! report: what it cannot find out is left out.

use std::env;
use std::path::Path;
use std::process::Command;

/// Git writes a line to it with each commit, and each change of the branch.
const HISTORY: &str = ".git/logs/HEAD";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var_os("CARGO_CFG_TARGET_OS").is_some_and(|system| system != "linux") {
        println!(
            "cargo::error=quorate runs only on Linux. On this system, start it in containers: run `docker compose build leader` and `docker compose up --wait` in a clone. \
             The client libraries in clients/ do not need Linux."
        );
    }
    let compiler = env::var_os("RUSTC").and_then(|rustc| output(Command::new(rustc).arg("--version")));
    if let Some(version) = compiler {
        println!("cargo::rustc-env=QUORATE_COMPILER={version}");
    }
    let profile = env::var_os("PROFILE").and_then(|profile| profile.into_string().ok());
    if let Some(profile) = &profile {
        println!("cargo::rustc-env=QUORATE_BUILD={profile}");
    }
    // Figures are published of releases only, and a debug build should not be repeated for every commit.
    if profile.as_deref() == Some("release") && Path::new(HISTORY).exists() {
        println!("cargo::rerun-if-changed={HISTORY}");
        println!("cargo::rerun-if-changed=src");
        if let Some(commit) = output(Command::new("git").args(["describe", "--always", "--dirty"])) {
            println!("cargo::rustc-env=QUORATE_COMMIT={commit}");
        }
    }
}

/// What a command prints, if it succeeds.
fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok().map(|text| text.trim().to_owned())
}
