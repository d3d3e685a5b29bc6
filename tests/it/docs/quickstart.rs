//! The shell of docs/quickstart.md, block by block as it stands there, but for the ports.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use super::tour::blocks;
use crate::support::files::Folder;
use crate::support::processes::{PROGRAM, STEADY_TIMEOUTS};
use crate::support::{signals, turns};

const CLEAN_UP: &str = "trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\n";

/// What the page asks for in prose before the failover.
const THREE_VOTERS: &str = "until test $(quorate members | grep -cw voter) = 3; do sleep 0.1; done\n";

/// What stands in place of 900 in 9000 to 9009, so that these ports are free.
fn free_ports() -> String {
    let is_free = |base: &u16| (0..10).all(|n| TcpListener::bind(("127.0.0.1", base * 10 + n)).is_ok());
    let mut bases = (0..500).map(|_| fastrand::u16(1800..3000));
    bases.find(is_free).expect("ten ports in a row are free").to_string()
}

#[test]
fn one_node_survives_a_crash_grows_to_three_and_fails_over() {
    turns::take_one();
    let blocks = blocks(include_str!("../../../docs/quickstart.md"));
    let mut script = Vec::from_iter(blocks.iter().map(|block| block.text.as_str()));
    let growth = script.iter().position(|block| block.ends_with("quorate members\n")).unwrap();
    script.insert(growth + 1, THREE_VOTERS);
    script.insert(0, CLEAN_UP);

    let folder = Folder::new();
    signals::reset_for_children();
    let output = Command::new("timeout")
        .args(["200", "bash", "-euxc", &script.concat().replace("900", &free_ports())])
        .current_dir(folder.path())
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", Path::new(PROGRAM).parent().unwrap().display()))
        .envs(STEADY_TIMEOUTS)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}\n{}", output.status, String::from_utf8_lossy(&output.stderr));

    let printed = String::from_utf8_lossy(&output.stdout);
    let values = Vec::from_iter(printed.lines().filter(|line| line.starts_with('"')));
    assert_eq!(values, ["\"hello\"", "\"hello again\""], "{printed}");
    for node in ["n0", "n1", "n2"] {
        assert!(folder.path().join("data").join(node).join("raft.sqlite").is_file(), "{node}");
    }
}
