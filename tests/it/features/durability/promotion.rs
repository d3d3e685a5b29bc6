//! `quorate promote`.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::support::command::{Guard, run_as_admin};
use crate::support::durable::Durable;
use crate::support::processes::{PROGRAM, TOKEN, until};

#[test]
fn a_replacement_takes_a_followers_settings_but_not_while_the_old_leader_responds() {
    let mut durable = Durable::started(3, 3, &[("DURABILITY", "disk"), ("MAX_TAIL", "999")]);
    durable.leader().write("", "a", 1);
    let follower = durable.cluster.nodes[2].url();
    for url in [&follower, &durable.leader().url()] {
        let output = run_as_admin(&["promote", "--print", "--url", url]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains("nothing was started"), "{output:?}");
    }
    // The followers know it from their disks alone.
    durable.kill_all();
    durable.cluster.restart(&[1, 2, 3]);
    let printed = until("the follower is back", || {
        let output = run_as_admin(&["promote", "--print", "--url", &follower]);
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(format!("{output:?}"))
        }
    });
    assert!(printed.contains("WRITE_QUORUM=3\nMAX_TAIL=999\nDURABILITY=disk\n"), "{printed}");
    durable.cluster.nodes[0].move_to_another_port();
    let mut promote = Command::new(PROGRAM);
    promote.args(["promote", "--url", &follower, "--port", &durable.leader().addr().port().to_string()]);
    // As in a follower's container.
    let of_follower = [
        ("ROLE", "follower"),
        ("PORT", "1"),
        ("NODE_ID", "f2"),
        ("WRITE_QUORUM", "1"),
        ("CLUSTER_TOKEN", TOKEN),
    ];
    let _promoted =
        Guard(promote.env_clear().envs(of_follower).stderr(Stdio::null()).process_group(0).spawn().unwrap());
    durable.cluster.wait_whole(0);
    let health = durable.leader().health();
    assert_eq!((&health["write_quorum"], &health["durability"]["default"]), (&3.into(), &"disk".into()));
    durable.leader().write("", "b", 1);
    assert_eq!(durable.cluster.converged(&[0, 1, 2, 3]).len(), 2);
}
