//! Builds the tests with all mutants in them, and runs them with one mutant active after another.
//!
//! Nothing happens in the checkout itself: everything is in `target/mutants`, with a log of every run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use crate::list::{self, Mutant, Source};
use crate::switch;

/// The longest run of one test, and of a whole target: a mutant may also make its test hang. A test that takes longer without
/// a mutant would seem to catch it.
const TEST_MAX: Duration = Duration::from_secs(300);
const TARGET_MAX: Duration = Duration::from_secs(1_200);
/// Stands for none of the mutants, whose ids all differ from it.
const NO_MUTANT: &str = "no-mutant";

/// Runs the mutants that the arguments select: ids, or all. The error sums up what went wrong.
pub(crate) fn run(root: &Path, arguments: &str) -> Result<(), String> {
    let mutants = select(list::read(root)?, arguments)?;
    let work = root.join("target/mutants");
    fs::create_dir_all(work.join("logs")).unwrap();
    let lock = File::create(work.join("lock")).unwrap();
    lock.try_lock().map_err(|_| format!("another run is under way in {}", work.display()))?;
    let mut bench =
        Bench { checkout: work.join("checkout"), logs: work.join("logs"), programs: BTreeMap::new() };
    copy_tree(root, &bench.checkout);

    let started = Instant::now();
    let broken = bench.build(&list::sources(root), list::read(root)?)?;
    row("(build)", &format!("{} of all mutants do not compile", broken.len()), started);
    let started = Instant::now();
    bench.check_tests_pass(&mutants)?;
    row("(no mutant)", "all tests named in the list pass", started);

    let (mut missed, mut failed) = (0, 0);
    for mutant in &mutants {
        let started = Instant::now();
        if broken.contains(&mutant.id) {
            failed += 1;
            row(&mutant.id, "ERROR: DOES NOT COMPILE, see logs/build", started);
            continue;
        }
        match bench.try_out(mutant) {
            Caught::AsListed(test) => row(&mutant.id, &test, started),
            Caught::ByOthers(tests) => {
                row(&mutant.id, &format!("not as listed, but {}", tests.join(", ")), started)
            }
            Caught::No => {
                missed += 1;
                row(&mutant.id, "NOT CAUGHT", started);
            }
        }
    }
    let caught = mutants.len() - missed - failed;
    let summary =
        format!("{} mutants: {caught} caught, {missed} not caught, {failed} in error", mutants.len());
    println!("\n{summary}; logs in {}", bench.logs.display());
    if caught == mutants.len() { Ok(()) } else { Err(summary) }
}

fn row(id: &str, what: &str, started: Instant) {
    println!("{id:44} | {:6.1} s | {what}", started.elapsed().as_secs_f64());
}

fn select(mutants: Vec<Mutant>, arguments: &str) -> Result<Vec<Mutant>, String> {
    let wanted: Vec<&str> = arguments.split_whitespace().collect();
    if let Some(unknown) = wanted.iter().find(|id| mutants.iter().all(|mutant| mutant.id != **id)) {
        return Err(format!("there is no mutant {unknown} in tests/mutants.toml"));
    }
    Ok(mutants.into_iter().filter(|mutant| wanted.is_empty() || wanted.contains(&&*mutant.id)).collect())
}

/// Copies what git knows of, or would add, and removes what is gone. The sources are written with the mutants in it.
fn copy_tree(root: &Path, checkout: &Path) {
    let mut git = Command::new("git");
    git.current_dir(root).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let files = String::from_utf8(git.output().unwrap().stdout).unwrap();
    let files: BTreeSet<&Path> =
        files.split_terminator('\0').map(Path::new).filter(|file| root.join(file).is_file()).collect();
    fs::create_dir_all(checkout).unwrap();
    for old in list::files(checkout) {
        if !files.contains(old.strip_prefix(checkout).unwrap()) {
            fs::remove_file(old).unwrap();
        }
    }
    for file in
        files.iter().filter(|file| !list::DIRECTORIES.iter().any(|directory| file.starts_with(directory)))
    {
        write_if_changed(&checkout.join(file), &fs::read(root.join(file)).unwrap());
    }
}

/// Writes a file unless it is the same already: cargo builds again what has a newer time.
fn write_if_changed(path: &Path, content: &[u8]) {
    if fs::read(path).is_ok_and(|old| old == content) {
        return;
    }
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

enum Caught {
    AsListed(String),
    ByOthers(Vec<String>),
    No,
}

struct Bench {
    checkout: PathBuf,
    logs: PathBuf,
    /// The test programs by the names of their targets.
    programs: BTreeMap<String, PathBuf>,
}

impl Bench {
    /// Builds the tests with all mutants that compile. Returns the ids of the others.
    fn build(&mut self, sources: &[Source], mut mutants: Vec<Mutant>) -> Result<BTreeSet<String>, String> {
        let (mut broken, mut log) = (BTreeSet::new(), String::new());
        loop {
            let switched = switch::switch(sources, &mutants)?;
            for (path, text) in &switched.files {
                write_if_changed(&self.checkout.join(path), text.as_bytes());
            }
            let output = self.cargo();
            let messages = String::from_utf8_lossy(&output);
            let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let (mut culprits, mut is_done) = (BTreeSet::new(), false);
            for message in messages {
                let target = &message["target"];
                if let Some(program) = message["executable"].as_str()
                    && message["profile"]["test"] == true
                {
                    let name =
                        if target["kind"][0] == "lib" { "lib" } else { target["name"].as_str().unwrap() };
                    self.programs.insert(name.to_owned(), program.into());
                }
                // A crash of the compiler is an "error: internal compiler error".
                if message["message"]["level"].as_str().is_some_and(|level| level.starts_with("error")) {
                    log += message["message"]["rendered"].as_str().unwrap_or_default();
                    for span in message["message"]["spans"].as_array().into_iter().flatten() {
                        culprits.extend(switched.mutant_at(span).map(str::to_owned));
                    }
                }
                is_done |= message["success"] == true;
            }
            fs::write(self.logs.join("build"), &log).unwrap();
            if is_done {
                return Ok(broken);
            }
            if culprits.is_empty() {
                return Err(format!("the tests do not compile: see {}", self.logs.join("build").display()));
            }
            mutants.retain(|mutant| !culprits.contains(&mutant.id));
            broken.append(&mut culprits);
        }
    }

    /// Returns what cargo reports of building all test programs, as JSON, a line each.
    fn cargo(&self) -> Vec<u8> {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(&self.checkout).env("CARGO_TARGET_DIR", self.checkout.with_file_name("target"));
        cargo.args([
            "test",
            "--no-run",
            "--package=quorate",
            "--lib",
            "--test",
            "sim",
            "--test",
            "it",
            "--message-format",
            "json",
        ]);
        cargo.stderr(Stdio::inherit()).output().unwrap().stdout
    }

    /// A test that fails without a mutant shows nothing.
    fn check_tests_pass(&self, mutants: &[Mutant]) -> Result<(), String> {
        let mut by_target: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for test in mutants.iter().flat_map(|mutant| &mutant.caught_by) {
            let (target, path) = test.split_once("::").unwrap_or((test, ""));
            by_target.entry(target).or_default().insert(path);
        }
        for (target, tests) in by_target {
            let run = self.run_tests(NO_MUTANT, target, &tests, true, TARGET_MAX);
            if !run.failed.is_empty() || run.passed < tests.len() {
                let failed = if run.failed.is_empty() {
                    "a test did not run".to_owned()
                } else {
                    run.failed.join(", ")
                };
                return Err(format!("fails without any mutant: {failed}; see {}", run.log.display()));
            }
        }
        Ok(())
    }

    /// Runs the tests that are to catch it, and if none does, all that might.
    fn try_out(&self, mutant: &Mutant) -> Caught {
        for test in &mutant.caught_by {
            let (target, path) = test.split_once("::").unwrap_or((test, ""));
            let run = self.run_tests(&mutant.id, target, &BTreeSet::from([path]), true, TEST_MAX);
            if !run.failed.is_empty() {
                return Caught::AsListed(test.clone());
            }
        }
        let mut targets = vec![("lib", ""), ("sim", "")];
        for test in &mutant.caught_by {
            // The file of contract tests that was named.
            targets.extend(test.strip_prefix("it::").and_then(|path| Some(("it", path.split("::").next()?))));
        }
        for (target, filter) in targets {
            let run = self.run_tests(&mutant.id, target, &BTreeSet::from([filter]), false, TARGET_MAX);
            let failed = self.without_unrelated(target, filter, run.failed);
            if !failed.is_empty() {
                return Caught::ByOthers(failed);
            }
        }
        Caught::No
    }

    /// Leaves out the tests that fail without any mutant too. There are some: one limits the size of a future, and futures that hold the
    /// bodies of all mutants are larger.
    fn without_unrelated(&self, target: &str, filter: &str, failed: Vec<String>) -> Vec<String> {
        if failed.is_empty() {
            return failed;
        }
        let paths = failed.iter().filter_map(|test| test.strip_prefix(target)?.strip_prefix("::"));
        let paths: BTreeSet<&str> = paths.collect();
        // A target that was aborted or ran out of time names no test.
        let (tests, exact) = if paths.is_empty() { (BTreeSet::from([filter]), false) } else { (paths, true) };
        let unrelated = self.run_tests(NO_MUTANT, target, &tests, exact, TARGET_MAX).failed;
        failed.into_iter().filter(|test| !unrelated.contains(test)).collect()
    }

    /// Runs tests with this mutant active, or [`NO_MUTANT`].
    fn run_tests(&self, id: &str, target: &str, tests: &BTreeSet<&str>, exact: bool, limit: Duration) -> Run {
        fs::write(self.checkout.join(switch::ACTIVE), id).unwrap();
        let log = self.logs.join(format!("{id}.{target}"));
        let mut command = Command::new(&self.programs[target]);
        command.args(tests.iter().filter(|test| !test.is_empty()));
        if exact {
            command.args(["--exact", "--include-ignored"]);
        }
        // The same cases in every run, and none left behind by one mutant for the next.
        command.envs([
            ("PROPTEST_RNG_SEED", "1"),
            ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1"),
            ("RUST_BACKTRACE", "0"),
            // Some bugs show only in a few of all seeds.
            ("FULL_SIZE", "1"),
        ]);
        command.current_dir(&self.checkout).stdin(Stdio::null());
        command
            .stdout(File::create(&log).unwrap())
            .stderr(File::create(log.with_added_extension("errors")).unwrap());
        // A group of its own, so that the nodes that a test has started end with it.
        let mut child = command.process_group(0).spawn().unwrap();
        let is_success = wait(&mut child, limit);
        let output = fs::read_to_string(&log).unwrap_or_default();
        let with = |end: &str| -> Vec<String> {
            let tests = output.lines().filter_map(|line| line.strip_circumfix("test ", end));
            tests.map(|test| format!("{target}::{test}")).collect()
        };
        let (passed, mut failed) = (with(" ... ok").len(), with(" ... FAILED"));
        if failed.is_empty() && is_success != Some(true) {
            let how = if is_success.is_none() { "no end within" } else { "aborted within" };
            failed.push(format!("{target} ({how} {} s)", limit.as_secs()));
        }
        Run { passed, failed, log }
    }
}

struct Run {
    passed: usize,
    failed: Vec<String>,
    log: PathBuf,
}

/// Waits for a program. Returns whether it succeeded; `None` if it had to be killed, with all that it started.
fn wait(child: &mut Child, limit: Duration) -> Option<bool> {
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break Some(status.success());
        }
        if started.elapsed() > limit {
            break None;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    // Fails if nobody of the group is left.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    let _ = child.wait();
    status
}
