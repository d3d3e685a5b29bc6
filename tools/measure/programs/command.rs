//! Times `quorate`, `valkey-cli` and `etcdctl`, from the start of the process to its end.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use quorate::bench::load::{KEY_PREFIX, Workload};

use super::{MANY_KEYS, Target, check, repeat, small_value, timed};
use crate::peers::Peer;
use crate::requests::resp;

const KEY: &str = "command";

/// A command of `quorate`, and its counterpart.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Get,
    Put,
    Import,
    List,
    Backup,
    Delete,
}

/// Returns the calls per second. An import or a delete runs only once, because a second would find nothing to
/// do.
pub(super) fn per_second(call: Call, target: &Target) -> Result<f64, String> {
    fs::create_dir_all(&target.cluster.folder).map_err(|error| format!("no directory for files: {error}"))?;
    let once = |time: Duration| 1.0 / time.as_secs_f64();

    match call {
        Call::Get => put(target).and_then(|_| repeat(|| get(target))),
        Call::Put => repeat(|| put(target)).and_then(|rate| get(target).map(|_| rate)),
        Call::Import => import(target).map(once),
        Call::List => repeat(|| list(target, MANY_KEYS)),
        Call::Backup => repeat(|| backup(target)),
        Call::Delete => delete(target).map(once),
    }
}

fn get(target: &Target) -> Result<Duration, String> {
    let (time, printed) = run(&mut client(target, &["get", KEY]))?;
    check(printed.trim().trim_matches('"') == small_value(), &printed)?;
    Ok(time)
}

fn put(target: &Target) -> Result<Duration, String> {
    let value = small_value();
    if target.peer.is_own() {
        return run(&mut client(target, &["put", "--text", KEY, &value])).map(|(time, _)| time);
    }

    // `WAIT` covers only the writes of its own connection, so one process reads both commands.
    let commands = input(target, format!("SET {KEY} {value}\nWAIT {} 1000\n", target.copies()))?;
    let (time, printed) = run(client(target, &[]).stdin(commands))?;
    let copies = printed.strip_prefix("OK\n").and_then(|copies| copies.trim().parse().ok());
    check(copies >= Some(target.copies()), &printed)?;
    Ok(time)
}

fn import(target: &Target) -> Result<Duration, String> {
    let value = small_value();
    let digits = Workload::new(MANY_KEYS, value.len(), 1, 1).key_digits();
    let keys = (0..MANY_KEYS).map(|nth| format!("{KEY_PREFIX}{nth:0digits$}"));

    let (arguments, text): (&[&str], String) = if target.peer.is_own() {
        let lines = keys.map(|key| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n"));
        (&["import", "--format", "jsonl", "-"], lines.collect())
    } else {
        // `--pipe` hides the result of `WAIT`, which without a timeout cannot return too few copies.
        let wait = resp(&["WAIT", &target.copies().to_string(), "0"]);
        (&["--pipe"], keys.map(|key| resp(&["SET", &key, &value])).chain([wait]).collect())
    };

    let (time, _) = run(client(target, arguments).stdin(input(target, text)?))?;
    list(target, MANY_KEYS)?;
    Ok(time)
}

fn list(target: &Target, expected: u64) -> Result<Duration, String> {
    let pattern = format!("{KEY_PREFIX}*");
    let arguments: &[&str] = match target.peer {
        // With its default count, Valkey would need a round trip for every ten keys.
        Peer::Valkey => &["--scan", "--count", "1000", "--pattern", &pattern],
        _ => &["ls", KEY_PREFIX],
    };

    let (time, printed) = run(&mut client(target, arguments))?;
    let listed = printed.lines().filter(|line| line.starts_with(KEY_PREFIX)).count() as u64;
    check(listed == expected, &format!("{listed} keys instead of {expected}"))?;
    Ok(time)
}

fn backup(target: &Target) -> Result<Duration, String> {
    let file = target.cluster.folder.join("backup");
    let arguments: &[&str] = if target.peer.is_own() { &["backup"] } else { &["snapshot", "save"] };
    let (time, _) = run(client(target, arguments).arg(&file))?;

    let failed = |error| format!("{}: {error}", file.display());
    let bytes = fs::metadata(&file).map_err(failed)?.len();
    fs::remove_file(&file).map_err(failed)?;
    check(bytes > MANY_KEYS * target.work.value_bytes as u64, &format!("a backup of only {bytes} bytes"))?;
    Ok(time)
}

fn delete(target: &Target) -> Result<Duration, String> {
    if target.peer.is_own() {
        list(target, MANY_KEYS)?;
        let (time, _) = run(&mut client(target, &["delete", "--in-parts", "--prefix", KEY_PREFIX]))?;
        list(target, 0)?;
        return Ok(time);
    }

    // etcd's keys are not text, and it has no others.
    let (time, printed) = run(&mut client(target, &["del", "--prefix", ""]))?;
    check(printed.trim() == MANY_KEYS.to_string(), &printed)?;
    Ok(time)
}

/// The system's own command, aimed at the leader. It ends by itself without a cluster, and `setpriv` would
/// add to its time.
fn client(target: &Target, arguments: &[&str]) -> Command {
    let leader = target.cluster.leader;
    let server = target.programs.of(target.peer);
    let (program, options): (PathBuf, _) = match target.peer {
        Peer::Quorate | Peer::Raft => (server.to_owned(), vec![format!("--url=http://{leader}")]),
        Peer::Valkey => {
            (server.with_file_name("valkey-cli"), vec!["-p".to_owned(), leader.port().to_string()])
        }
        Peer::Etcd | Peer::EtcdGrpc => (
            server.with_file_name("etcdctl"),
            vec![format!("--endpoints={leader}"), "--command-timeout=60s".to_owned()],
        ),
    };

    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    if target.peer.is_own() {
        command.args(arguments).args(options);
    } else {
        command.args(options).args(arguments);
    }
    command
}

/// A file with this text, for standard input.
fn input(target: &Target, text: String) -> Result<File, String> {
    let path = target.cluster.folder.join("input");
    let file = fs::write(&path, text).and_then(|()| File::open(&path));
    file.map_err(|error| format!("{}: {error}", path.display()))
}

/// Runs a command that must succeed. Returns its time and its standard output.
pub(super) fn run(command: &mut Command) -> Result<(Duration, String), String> {
    let (time, output) = timed(|| command.output());
    let output =
        output.map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;
    if !output.status.success() {
        return Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok((time, String::from_utf8_lossy(&output.stdout).into_owned()))
}
