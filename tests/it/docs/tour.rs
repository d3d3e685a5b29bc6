//! The tour in the papers, run as it is written: each command by a shell, on a cluster on free ports, and each answer
//! compared with the one that the page shows. Times, epochs and ports may differ, and an answer may have more members
//! than the page shows of it; all else is the same, or this fails and names the line.
//!
//! Here the cluster is that of "Without Docker". scripts/docker_test/docs.sh runs the page with compose.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::support::command::{Guard, exit_code, pid_of, quorate, wait_until};
use crate::support::local::LocalCluster;

/// The signals that stand for commands of compose.
const SIGNALS: [(&str, &str); 3] = [(" pause ", "STOP"), (" unpause ", "CONT"), (" kill ", "KILL")];

/// A block of the page: its language and its text.
pub(crate) struct Block {
    pub(crate) language: String,
    pub(crate) text: String,
}

pub(crate) fn blocks(section: &str) -> Vec<Block> {
    let mut found: Vec<Block> = Vec::new();
    let mut is_open = false;
    for line in section.lines() {
        match line.strip_prefix("```") {
            Some(_) if is_open => is_open = false,
            Some(language) => {
                is_open = true;
                found.push(Block { language: language.to_owned(), text: String::new() });
            }
            None if is_open => found.last_mut().unwrap().text.push_str(&format!("{line}\n")),
            None => {}
        }
    }
    found
}

/// The tour in a shell of its own: ports and files of the page stand for those of this run.
pub(crate) struct Tour {
    /// The ports that stand for 8000, 8001, …
    pub(crate) ports: Vec<String>,
    /// The file with what `quorate cluster` has printed.
    pub(crate) printed: String,
    /// Definitions that the second terminal has heard so far.
    pub(crate) prelude: String,
    /// Whether as many followers acknowledge a write as the page says. In raft mode there may be more or fewer.
    pub(crate) counts_followers: bool,
}

impl Tour {
    /// A second terminal next to `cluster`.
    pub(crate) fn on(cluster: &LocalCluster, prelude: &str) -> Tour {
        let ports = cluster.nodes.iter().map(|node| node.1.rsplit(':').next().unwrap().to_owned()).collect();
        Tour { ports, printed: String::new(), prelude: prelude.to_owned(), counts_followers: true }
    }

    /// A command of the page as it must be for this run.
    pub(crate) fn translate(&self, command: &str) -> String {
        let lines =
            command.lines().map(|line| self.as_signal(line).unwrap_or_else(|| line.to_owned()) + "\n");
        let mut text: String = lines.collect();
        for (nth, port) in self.ports.iter().enumerate() {
            text = text.replace(&format!(":{}", 8000 + nth), &format!(":{port}"));
        }
        text
    }

    fn as_signal(&self, line: &str) -> Option<String> {
        let command = line.strip_prefix("docker compose")?;
        let (nodes, signal) =
            SIGNALS.iter().find_map(|(verb, signal)| Some((command.split_once(verb)?.1, signal)))?;
        let pids = Vec::from_iter(nodes.split(' ').map(|node| self.last_word_of(&format!("{node} "))));
        Some(format!("kill -{signal} {}", pids.join(" ")))
    }

    /// The end of the first line with this text that `quorate cluster` has printed.
    pub(crate) fn last_word_of(&self, text: &str) -> String {
        let printed = std::fs::read_to_string(&self.printed).unwrap();
        let line = printed.lines().find(|line| line.contains(text)).unwrap();
        line.split_whitespace().last().unwrap().to_owned()
    }

    /// What was printed, with the ports of the page.
    fn translate_back(&self, output: &str) -> String {
        let mut text = output.to_owned();
        for (nth, port) in self.ports.iter().enumerate() {
            text = text.replace(&format!(":{port}"), &format!(":{}", 8000 + nth));
        }
        text
    }

    #[expect(clippy::disallowed_methods, reason = "where the tools are is no setting of the program")]
    pub(crate) fn shell(&self, command: &str) -> Command {
        crate::support::signals::reset_for_children();
        let mut shell = Command::new("bash");
        let script = format!("{}{}", self.prelude, self.translate(command));
        shell.args(["-c", &script]).env_clear().stdin(Stdio::null());
        let installed = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap().display();
        shell.env("PATH", format!("{installed}:{}", std::env::var("PATH").unwrap_or_default()));
        if let Some(port) = self.ports.first() {
            shell.env("QUORATE_URL", format!("http://127.0.0.1:{port}"));
        }
        shell
    }

    /// Fails where the commands of the page cannot run: else a test of them would pass without them.
    fn require_jq(&self) {
        let found = self.shell("jq --version").output().unwrap();
        assert!(found.status.success(), "jq is missing: install it, the papers use it");
    }

    /// Runs the commands of a block of the second terminal, and compares what each shows. Returns the output of the last.
    pub(crate) fn check(&self, block: &str) -> String {
        let mut commands: Vec<(String, String)> = Vec::new();
        let is_unfinished = |command: &str| command.ends_with('\\') || command.matches('\'').count() % 2 == 1;
        for line in block.lines() {
            match (line.strip_prefix("$ "), commands.last_mut()) {
                (Some(command), _) => commands.push((command.to_owned(), String::new())),
                (None, Some((command, _))) if is_unfinished(command) => command.extend(["\n", line]),
                (None, Some((_, output))) => output.push_str(&format!("{line}\n")),
                (None, None) => panic!("a block of the tour begins with no command: {line}"),
            }
        }
        let mut shown = String::new();
        for (command, output) in commands {
            shown = self.check_one(&command, &output);
        }
        shown
    }

    fn check_one(&self, command: &str, expected: &str) -> String {
        if command.starts_with("sleep ") {
            // The reader's way to wait. The next command shows what is waited for, and is repeated until it does.
            return String::new();
        }
        let mut shown = String::new();
        let mut run = || {
            let output = self.shell(command).output().unwrap();
            shown = self.translate_back(&String::from_utf8_lossy(&output.stdout));
            match self.counts_followers {
                true => agrees(&normalised(expected), &normalised(&shown)),
                false => agrees(&without_followers(expected), &without_followers(&shown)),
            }
        };
        // What changes nothing may be asked again.
        let changes = [
            "--json",
            "-X ",
            "kill ",
            "quorate put",
            "quorate lock",
            "quorate elect",
            "quorate txn",
            "transfer ",
            "quorate increment",
            "allow ",
        ];
        let changes = changes.iter().any(|part| command.contains(part));
        let is_right = if changes { run() } else { wait_until(run) };
        assert!(is_right, "the tour says of\n$ {command}\n{expected}and it answers\n{shown}");
        shown
    }
}

/// A text without what differs from run to run: epochs, leases, milliseconds, and how many followers were faster than asked for.
fn normalised(text: &str) -> String {
    let mut normal = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, from_digit) = rest.split_at(at);
        normal.push_str(before);
        let end = from_digit.find(|c: char| !c.is_ascii_digit()).unwrap_or(from_digit.len());
        let (digits, after) = from_digit.split_at(end);
        let is_hex = |part: &str| part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        let incarnation =
            after.strip_prefix('-').and_then(|after| after.get(..16)).filter(|part| is_hex(part));
        let varies = normal.ends_with("_ms\":") || normal.ends_with("\"acks\":") || after.starts_with(" ms");
        rest = after;
        match incarnation {
            Some(incarnation) => {
                // A lease has the form of an epoch, but begins with its TTL.
                normal.push_str(if digits.len() == 13 { "EPOCH" } else { digits });
                rest = &after[1 + incarnation.len()..];
            }
            _ if varies => normal.push('0'),
            _ => normal.push_str(digits),
        }
    }
    normal + rest
}

/// A text in which a write does not say how many followers have acknowledged it.
fn without_followers(text: &str) -> String {
    let lines = text.lines().map(|line| line.split(", acknowledged by ").next().unwrap_or_default());
    normalised(&lines.map(|line| format!("{line}\n")).collect::<String>())
}

/// Whether an output is what the page shows: line by line, and of a JSON object at least the members shown.
fn agrees(expected: &str, shown: &str) -> bool {
    let (expected, shown): (Vec<&str>, Vec<&str>) = (expected.lines().collect(), shown.lines().collect());
    let json = |line: &str| serde_json::from_str::<Value>(line.trim_prefix("data: "));
    let is_same = |(expected, shown): (&&str, &&str)| match (json(expected), json(shown)) {
        (Ok(expected), Ok(shown)) => includes(&shown, &expected),
        _ => expected == shown,
    };
    expected.len() == shown.len() && expected.iter().zip(&shown).all(is_same)
}

fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(name, value)| whole.get(name).is_some_and(|whole| includes(whole, value)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| includes(whole, part))
        }
        _ => whole == part,
    }
}

/// Interrupts it, as Ctrl-C does, and returns its exit code.
pub(crate) fn interrupt(child: &mut Child) -> i32 {
    kill_process(pid_of(child.id()), Signal::INT).unwrap();
    exit_code(child)
}

/// The name of a file that no other run uses.
pub(crate) fn temporary_file(purpose: &str) -> String {
    let name = format!("quorate-{purpose}-{}-{:x}.txt", std::process::id(), fastrand::u64(..));
    std::env::temp_dir().join(name).to_string_lossy().into_owned()
}

/// Starts the cluster of the first terminal, and returns its ports once it is ready.
pub(crate) fn start_cluster(tour: &Tour, command: &str) -> (Guard, Vec<String>) {
    let output = std::fs::File::create(&tour.printed).unwrap();
    let mut shell = tour.shell(&format!("exec {command} --base-port 0 --log warn"));
    let cluster = Guard(shell.stdin(Stdio::piped()).stdout(output).stderr(Stdio::null()).spawn().unwrap());
    let printed = || std::fs::read_to_string(&tour.printed).unwrap();
    assert!(wait_until(|| printed().contains("Ctrl-C stops it.")), "the cluster is not ready");
    let port = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, url, "process", _] => url.rsplit(':').next().map(str::to_owned),
        _ => None,
    };
    (cluster, printed().lines().filter_map(port).collect())
}

#[test]
fn the_tour_is_true() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/tour.md")).unwrap();
    let (_, section) = page.split_once("\n## A tour with curl\n").expect("there is a tour");
    let section = section.split("\n## ").next().unwrap();
    let printed = temporary_file("tour");
    let mut tour =
        Tour { ports: Vec::new(), printed: printed.clone(), prelude: String::new(), counts_followers: true };
    let (mut cluster, ports) = start_cluster(&tour, "quorate cluster");
    tour.ports = ports;
    let mut checked = 0;
    for Block { language, text } in &blocks(section) {
        match language.as_str() {
            "sh" => {
                for line in text.lines() {
                    let typed = line.strip_prefix("docker compose ").unwrap();
                    match typed.strip_prefix("exec leader ") {
                        Some(command) => {
                            let output = tour.shell(command).output().unwrap();
                            assert!(output.status.success(), "{command}: {output:?}");
                        }
                        None => writeln!(cluster.0.stdin.as_mut().unwrap(), "{typed}").unwrap(),
                    }
                }
            }
            "console" => {
                tour.check(text);
                checked += text.matches("$ ").count();
            }
            _ => {}
        }
    }
    assert!(checked > 28, "only {checked} commands were found");
    assert_eq!(interrupt(&mut cluster.0), 0);
    std::fs::remove_file(&printed).unwrap();
}

#[test]
fn the_steps_of_the_readme_are_true() {
    let readme = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let blocks = blocks(readme.split("\n## Choose a mode").next().unwrap());
    let texts = Vec::from_iter(blocks.iter().map(|block| block.text.as_str()));
    // scripts/docker_test.sh runs the commands that need Docker.
    let [
        "docker compose build leader && docker compose up --wait\n",
        _diagram,
        write_and_read,
        with_variables,
        change,
        "scripts/quorum_latency.sh --writers 1\n",
        "cargo install --locked --path .\n",
    ] = texts[..]
    else {
        panic!("{texts:?}")
    };

    let variables = Vec::from_iter(with_variables.split(' ').map_while(|word| word.split_once('=')));
    let cluster = LocalCluster::run(quorate(&["cluster", "--base-port", "0"], &variables));
    let tour = Tour::on(&cluster, "");
    tour.check(write_and_read);
    let config = tour.shell("curl localhost:8000/config").output().unwrap().stdout;
    assert!(config.ends_with(br#""write_quorum":4,"min_delay":"1ms","max_delay":"20ms"}"#));
    tour.check(&change.replace("local-only", &cluster.token));
}

#[test]
fn the_commands_at_a_shell_do_what_the_tour_says() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/tour.md")).unwrap();
    let (_, section) = page.split_once("\n## At a shell\n").expect("there is such a section");
    let blocks = blocks(section.split("\n## ").next().unwrap());
    let cluster = LocalCluster::start(&["--followers", "3"]);
    let tour = Tour::on(&cluster, "set -o pipefail\n");
    let commands: Vec<&str> = blocks[1..].iter().flat_map(|block| block.text.lines()).collect();
    assert!(commands.len() > 6, "only {commands:?}");
    for command in commands {
        let output = tour.shell(command).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "$ {command}\n{said}");
    }
    assert_eq!(cluster.ask(0, &["get", "counts"]).1, "[1,2,3]\n");
    assert_eq!(cluster.ask(0, &["get", "motto"]).1, "\"as you like it\"\n");
}

/// Runs the recipes on the cluster that the page starts in its line `nth_start`. Only the port of its
/// introduction is changed, and the shell gets no variable that the page does not set.
fn check_recipes(nth_start: usize) {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/recipes.md")).unwrap();
    let (setup, page) = page.split_once("\n## ").unwrap();
    assert!(!page.contains("localhost") && !page.contains("127.0.0.1"), "a recipe has an address of its own");
    let [Block { text: starts, .. }, Block { text: export, .. }] = &blocks(setup)[..] else {
        panic!("the page begins with the commands of two terminals")
    };
    let start = starts.lines().nth(nth_start).unwrap().split(" #").next().unwrap();
    let (options, port) =
        start.strip_prefix("quorate cluster ").unwrap().split_once(" --base-port ").unwrap();
    let url = format!("http://127.0.0.1:{}", port.trim());
    assert_eq!(*export, format!("export QUORATE_URL={url}\n"));
    let cluster = LocalCluster::start(&Vec::from_iter(options.split(' ')));
    let export = export.replace(&url, &cluster.nodes[0].1);

    let mut tour = Tour {
        ports: Vec::new(),
        printed: String::new(),
        prelude: format!("set -o pipefail\n{export}"),
        counts_followers: !options.contains("raft"),
    };
    tour.require_jq();
    let mut checked = 0;
    for Block { language, text } in blocks(page) {
        match language.as_str() {
            "sh" if text.contains("() {") => tour.prelude.push_str(&text),
            "console" => {
                tour.check(&text);
                checked += text.matches("$ ").count();
            }
            _ => {}
        }
    }
    assert!(checked > 15, "only {checked} commands were found");
}

#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn the_recipes_are_true_in_quorum_mode() {
    check_recipes(0);
}

#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn the_recipes_are_true_in_raft_mode() {
    check_recipes(1);
}

#[test]
fn a_tour_that_is_not_true_is_noticed() {
    let shown = r#"{"a":1,"b":[{"c":"x","more":2}]}"#;
    assert!(agrees(r#"{"b":[{"c":"x"}]}"#, shown));
    for wrong in [r#"{"a":2}"#, r#"{"b":[]}"#, r#"{"c":1}"#, r#"{"b":[{"c":"y"}]}"#, ""] {
        assert!(!agrees(wrong, shown), "{wrong}");
    }
    assert!(!agrees("a\nb\n", "a\n"));
    let text = r#"{"last_contact_ms":35,"epoch":"1795229381462-c6b5e2a1f33ed4b0","m":"for 1125 ms","n":35}"#;
    assert_eq!(normalised(text), r#"{"last_contact_ms":0,"epoch":"EPOCH","m":"for 0 ms","n":35}"#);
}
