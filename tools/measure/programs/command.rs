//! Times `quorate`, `valkey-cli` and `etcdctl`, from the start of the process to its end.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use quorate::bench::load::{KEY_PREFIX, Workload};
use serde_json::json;

use super::{BATCH, LARGE_BYTES, MANY_KEYS, Target, check, large_value, repeat, small_value, timed};
use crate::peers::Peer;
use crate::requests::resp;

const KEY: &str = "command";

/// A command of `quorate`, and its counterpart.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Get,
    Put,
    Increment,
    GetBytes,
    PutBytes,
    Transaction,
    Lock,
    Lease,
    Import,
    List,
    Export,
    Backup,
    Delete,
}

impl Call {
    /// Whether it works on a store with [`MANY_KEYS`].
    pub(super) fn needs_keys(self) -> bool {
        matches!(self, Call::List | Call::Export | Call::Backup | Call::Delete)
    }
}

/// Returns the calls per second. An import or a delete runs only once, because a second would find nothing to
/// do.
pub(super) fn per_second(call: Call, target: &Target) -> Result<f64, String> {
    fs::create_dir_all(&target.cluster.folder).map_err(|error| format!("no directory for files: {error}"))?;
    let once = |time: Duration| 1.0 / time.as_secs_f64();

    match call {
        Call::Get => put(target).and_then(|_| repeat(|| get(target))),
        Call::Put => repeat(|| put(target)).and_then(|rate| get(target).map(|_| rate)),
        Call::Increment => repeat(|| write(target, &["increment", "counter"], "INCR counter\n")),
        Call::GetBytes => put_bytes(target).and_then(|_| repeat(|| get_bytes(target))),
        Call::PutBytes => repeat(|| put_bytes(target)).and_then(|rate| get_bytes(target).map(|_| rate)),
        Call::Transaction => repeat(|| transaction(target)),
        Call::Lock => {
            repeat(|| run(&mut client(target, &["lock", "lock", "--", "true"])).map(|(time, _)| time))
        }
        Call::Lease => repeat(|| lease(target)),
        Call::Export => repeat(|| export(target)),
        Call::Import => import(target).map(once),
        Call::List => repeat(|| list(target, MANY_KEYS)),
        Call::Backup => repeat(|| backup(target)),
        Call::Delete => delete(target).map(once),
    }
}

fn get(target: &Target) -> Result<Duration, String> {
    let (time, printed) = run(&mut client(target, &["get", KEY]))?;
    check(printed.contains(&small_value()), &printed)?;
    Ok(time)
}

fn put(target: &Target) -> Result<Duration, String> {
    let value = small_value();
    if target.peer.is_etcd() {
        return run(&mut client(target, &["put", KEY, &value])).map(|(time, _)| time);
    }
    write(target, &["put", "--text", KEY, &value], &format!("SET {KEY} {value}\n"))
}

/// Runs `quorate` with these arguments, or `valkey-cli` with these lines.
fn write(target: &Target, arguments: &[&str], lines: &str) -> Result<Duration, String> {
    if target.peer.is_own() {
        return run(&mut client(target, arguments)).map(|(time, _)| time);
    }

    // `WAIT` covers only the writes of its own connection, so one process reads all commands.
    let commands = input(target, format!("{lines}WAIT {} 1000\n", target.copies()))?;
    let (time, printed) = run(client(target, &[]).stdin(commands))?;
    let copies = printed.lines().last().and_then(|copies| copies.parse().ok());
    check(copies >= Some(target.copies()) && !printed.contains("ERR"), &printed)?;
    Ok(time)
}

fn get_bytes(target: &Target) -> Result<Duration, String> {
    let arguments: &[&str] = if target.peer.is_own() { &["get", "--binary", KEY] } else { &["get", KEY] };
    let (time, printed) = run(&mut client(target, arguments))?;
    check(printed.len() >= LARGE_BYTES, "a shorter value")?;
    Ok(time)
}

fn put_bytes(target: &Target) -> Result<Duration, String> {
    let value = large_value();
    if target.peer.is_own() {
        let mut put = client(target, &["put", "--binary", KEY, "-"]);
        return run(put.stdin(input(target, value)?)).map(|(time, _)| time);
    }

    let set = format!("*3\r\n$3\r\nSET\r\n${}\r\n{KEY}\r\n${LARGE_BYTES}\r\n", KEY.len());
    pipe(target, [set.as_bytes(), &value, b"\r\n"].concat())
}

/// Sends commands to Valkey in its protocol, and waits for their replication.
fn pipe(target: &Target, mut commands: Vec<u8>) -> Result<Duration, String> {
    // `--pipe` hides the result of `WAIT`, which without a timeout cannot return too few copies.
    commands.extend(resp(&["WAIT", &target.copies().to_string(), "0"]).bytes());
    run(client(target, &["--pipe"]).stdin(input(target, commands)?)).map(|(time, _)| time)
}

fn transaction(target: &Target) -> Result<Duration, String> {
    let value = small_value();
    let keys = (0..BATCH).map(|nth| format!("transaction/{nth}"));
    if target.peer.is_own() {
        let puts = Vec::from_iter(keys.map(|key| json!({"op": "write", "key": key, "value": value})));
        return run(&mut client(target, &["txn", &json!({"then": puts}).to_string()])).map(|(time, _)| time);
    }

    let puts: String = keys.map(|key| resp(&["SET", &key, &value])).collect();
    pipe(target, [resp(&["MULTI"]), puts, resp(&["EXEC"])].concat().into())
}

fn lease(target: &Target) -> Result<Duration, String> {
    let ttl = if target.peer.is_own() { "3600s" } else { "3600" };
    run(&mut client(target, &["lease", "grant", ttl])).map(|(time, _)| time)
}

fn import(target: &Target) -> Result<Duration, String> {
    let value = small_value();
    let digits = Workload::new(MANY_KEYS, value.len(), 1, 1).key_digits();
    let keys = (0..MANY_KEYS).map(|nth| format!("{KEY_PREFIX}{nth:0digits$}"));

    let time = if target.peer.is_own() {
        let lines: String =
            keys.map(|key| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n")).collect();
        run(client(target, &["import", "--format", "jsonl", "-"]).stdin(input(target, lines)?))?.0
    } else {
        pipe(target, keys.map(|key| resp(&["SET", &key, &value])).collect::<String>().into())?
    };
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

fn export(target: &Target) -> Result<Duration, String> {
    let arguments: &[&str] = if target.peer.is_own() { &["export"] } else { &["get", "--prefix", ""] };
    let (time, printed) = run(&mut client(target, arguments))?;
    check(printed.len() as u64 > MANY_KEYS * target.work.value_bytes as u64, "a short export")?;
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
        Peer::Quorate | Peer::Raft => (server.to_owned(), Vec::new()),
        Peer::Valkey | Peer::Redis => {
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
        command.env("QUORATE_URL", format!("http://{leader}"));
    }
    command.args(options).args(arguments);
    command
}

/// A file with this content, for standard input.
fn input(target: &Target, content: impl AsRef<[u8]>) -> Result<File, String> {
    let path = target.cluster.folder.join("input");
    let file = fs::write(&path, content).and_then(|()| File::open(&path));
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
    Ok((time, String::from_utf8_lossy_owned(output.stdout)))
}
