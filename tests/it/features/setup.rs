//! What a first start makes of its directories and its name.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use rustix::io::Errno;
use rustix::process::Signal;

use crate::support::command::{exit_code, quorate, run};
use crate::support::durable::Durable;
use crate::support::files::Folder;
use crate::support::forgetful_disk::ForgetfulDisk;
use crate::support::local::LocalCluster;
use crate::support::members::Members;
use crate::support::processes::{Process, until};

/// Writes until `directory` has these files, and checks the modes of all.
fn assert_private(leader: &Process, directory: &Path, expected: &[&str]) {
    until("the files are there", || {
        leader.write_eventually("large", "x".repeat(100_000));
        leader.try_write("?ttl=1h", "expiring", 1);
        expected
            .iter()
            .find(|name| !directory.join(name).exists())
            .map_or(Ok(()), |name| Err((*name).to_owned()))
    });
    assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700);
    for file in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        // A new snapshot may have been renamed meanwhile.
        let Ok(metadata) = file.metadata() else { continue };
        assert_eq!(metadata.mode() & 0o777, 0o600, "{file:?}");
    }
}

/// Keeps out keys and values that every local user can read.
#[test]
fn data_directories_and_their_files_are_private() {
    let settings = [("SNAPSHOT_EVERY_BYTES", "64KiB")];
    let durable = Durable::started(1, 1, &settings);
    assert_private(durable.leader(), &durable.directory(1), &["quorum.sqlite-wal", "checkpoint", "mark"]);
    drop(durable);
    let members = Members::started(1, &settings);
    assert_private(&members.nodes[0], &members.folder().join("n0"), &["raft.sqlite-wal", "snapshot", "ages"]);
}

#[test]
fn a_public_directory_keeps_its_mode_and_gives_a_warning() {
    let mut members = Members::started(1, &[]);
    members.nodes[0].stop();
    let directory = members.folder().join("n0");
    for path in [members.folder(), &directory, &directory.join("raft.sqlite")] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    members.nodes[0].start();
    members.nodes[0].wait_for_log("every local user can read");
    assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o755);
}

/// Keeps out backups in `./s3:`, and a node that no longer starts on the data that it has in such a directory.
#[test]
fn a_path_for_another_tool_is_rejected_unless_it_exists() {
    for (name, path) in [("BACKUP_DIR", "s3://bucket/x"), ("DATA_DIR", "volume # remark")] {
        let current = Folder::new();
        let check = || {
            let mut command = quorate(&["serve", "--print-settings"], &[("MODE", "raft"), (name, path)]);
            let output = command.current_dir(current.path()).output().unwrap();
            (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
        };
        let (code, text) = check();
        assert!(code == Some(2) && text.contains(&format!("{name}={path}: it ")), "{text}");
        fs::create_dir_all(current.file(path)).unwrap();
        let (code, text) = check();
        assert!(code == Some(0) && text.contains(&format!("{name} is taken literally")), "{text}");
    }
}

fn wait_message(node: &Process, text: &str) {
    until(text, || {
        let message = node.get("/health")?.body["message"].to_string();
        if message.contains(text) { Ok(()) } else { Err(message) }
    });
}

/// Keeps out a ready cluster of one where three were expected.
#[test]
fn clones_with_one_name_form_no_cluster_until_they_are_renamed() {
    let mut members = Members::new(3, &[("EXPECT_NODES", "3"), ("NODE_ID", "clone")]);
    let peers = members.nodes.iter().map(Process::url).collect::<Vec<_>>().join(",");
    members.nodes[0].set("PEERS", &peers);
    members.nodes.iter_mut().for_each(Process::start);
    for node in &members.nodes {
        wait_message(node, "are both named clone: give each node its own NODE_ID");
        assert_eq!(node.get("/ready").unwrap().status, 503);
    }
    for nth in [1, 2] {
        members.nodes[nth].stop();
        members.nodes[nth].set("NODE_ID", &format!("n{nth}"));
        members.nodes[nth].start();
    }
    members.wait_voters(3);
}

/// Keeps out advice to look at the version.
#[test]
fn a_node_that_joins_under_a_name_in_use_blames_the_name() {
    let mut members = Members::new(2, &[("NODE_ID", "clone")]);
    members.nodes.iter_mut().for_each(Process::start);
    wait_message(&members.nodes[1], "rejects this node's NODE_ID: clone at");
    members.nodes[0].wait_for_log("cannot join with its NODE_ID");
}

/// Keeps out nodes and commands that fail in a shared folder of a virtual machine.
#[test]
fn a_file_system_that_cannot_fsync_a_directory_is_used() {
    for error in [Errno::INVAL, Errno::NOTSUP] {
        let mut durable = Durable::new(1, 1, &[("DURABILITY", "disk")]);
        let mut members = Members::new(1, &[("SNAPSHOT_EVERY", "10")]);
        let volume = Folder::new();
        let nodes = durable.cluster.nodes.iter_mut().chain(&mut members.nodes);
        let mut disks: Vec<ForgetfulDisk> = Vec::new();
        for (nth, node) in nodes.enumerate() {
            let shared = volume.file(&format!("shared{nth}"));
            disks.push(ForgetfulDisk::under(node, &shared, &format!("notes{nth}")));
            disks[nth].fail_directory_syncs(error);
            node.set("DATA_DIR", shared.join("data").to_str().unwrap());
        }

        durable.start_all();
        durable.leader().write("", "k", 1);
        let member = &mut members.nodes[0];
        let shared = volume.file("shared2");
        member.set("BACKUP_DIR", shared.join("backups").to_str().unwrap());
        member.set("BACKUP_EVERY", "1s");
        member.start();
        member.wait_ready();
        until("a snapshot and a backup are written", || {
            member.write_eventually("k", 1);
            let health = member.health();
            let is_saved = health["backup"]["version"].is_u64() && shared.join("data/snapshot").exists();
            if is_saved { Ok(()) } else { Err(health.to_string()) }
        });

        let succeeds = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let mut command = quorate(&words, &[("QUORATE_URL", &member.url())]);
            disks[2].attach(command.current_dir(&shared));
            command.output().unwrap().status.success()
        };
        assert!(succeeds("backup saved") && succeeds("token new --file tokens --name a --role read"));
        disks[2].fail_directory_syncs(Errno::IO);
        assert!(!succeeds("token new --file tokens --name b --role read"), "other errors still count");
    }
}

/// The files that `git add --all` would take.
fn untracked(tree: &Path) -> String {
    let git = |args: &[&str]| {
        let mut git = Command::new("git");
        git.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        let output = git.args(args).current_dir(tree).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    git(&["init"]);
    git(&["ls-files", "--others", "--exclude-standard"])
}

/// Keeps out commits with the data, and a `.gitignore` that hides the user's own files.
#[test]
fn git_ignores_only_the_directories_that_a_node_creates() {
    let mut durable = Durable::by_default(1, 1);
    durable.start_all();
    durable.folder.put("data/notes", b"");
    assert_eq!(untracked(durable.folder.path()), "data/notes\n");

    let members = Members::new(1, &[]);
    fs::create_dir(members.folder().join("n0")).unwrap();
    assert!(untracked(members.start().folder()).contains("n0/raft.sqlite\n"));
}

/// Keeps out a commit with the CA's key, and protected data that a start without `--tls` serves to everybody.
#[test]
fn a_secured_cluster_stays_secured_and_out_of_git() {
    let tree = Folder::new();
    let data = tree.file("data/cluster");
    for flags in [&["--tls"][..], &[]] {
        let args = [&["--followers", "1", "--data", data.to_str().unwrap()], flags].concat();
        let mut cluster = LocalCluster::start(&args);
        let ca = data.join("secrets/ca.pem");
        let (code, _, said) =
            run(&["get", "k", "--url", &cluster.nodes[0].1, "--ca", ca.to_str().unwrap()], &[]);
        assert!(cluster.nodes[0].1.starts_with("https://") && code != 0 && said.contains("token"), "{said}");
        cluster.signal(Signal::INT);
        assert_eq!(exit_code(&mut cluster.child), 0);
    }

    tree.put("data/notes", b"");
    assert_eq!(untracked(tree.path()), "data/notes\n");
}
