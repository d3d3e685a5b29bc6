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
    let directory = durable.directory(2);
    let of_follower = [
        ("ROLE", "follower"),
        ("PORT", "1"),
        ("NODE_ID", "f2"),
        ("NODE_ID_IF_UNSET", "f2"),
        ("WRITE_QUORUM", "1"),
        ("CLUSTER_TOKEN", TOKEN),
        ("ALLOW_ANONYMOUS", "1"),
        ("DATA_DIR", directory.to_str().unwrap()),
    ];
    let _promoted =
        Guard(promote.env_clear().envs(of_follower).stderr(Stdio::null()).process_group(0).spawn().unwrap());
    durable.cluster.wait_whole(0);
    let health = durable.leader().health();
    assert_eq!((&health["write_quorum"], &health["durability"]["default"]), (&3.into(), &"disk".into()));
    assert_ne!(health["node_id"].as_str().unwrap(), "f2");
    assert!(directory.join("leader.json").exists());
    durable.leader().write("", "b", 1);
    assert_eq!(durable.cluster.converged(&[0, 1, 2, 3]).len(), 2);
}

/// What `promote --print` prints and says, once these followers respond.
fn printed(durable: &Durable, running: &[usize]) -> (String, String) {
    for nth in running {
        until("the follower is back", || durable.cluster.nodes[*nth].get("/health"));
    }
    let output = run_as_admin(&["promote", "--print", "--url", &durable.cluster.nodes[running[0]].url()]);
    assert!(output.status.success(), "{output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Keeps out a leader that goes back to `DURABILITY=memory` and an old list.
/// Shows Q28.
#[test]
fn a_follower_that_was_down_leads_to_the_newest_settings() {
    let mut durable = Durable::new(4, 2, &[]);
    let lead = |durable: &mut Durable, followers: &[usize], durability| {
        durable.cluster.configure_leader(0, followers, 2);
        durable.cluster.nodes[0].set("DURABILITY", durability);
        durable.cluster.restart(&[0]);
        durable.cluster.wait_whole(0);
        durable.cluster.nodes[0].stop();
    };
    durable.cluster.restart(&[1, 2, 3, 4]);
    lead(&mut durable, &[1, 2, 3], "memory");
    durable.cluster.nodes[1].stop();
    lead(&mut durable, &[2, 3, 4], "disk");
    durable.cluster.kill(&[2, 3, 4]);

    durable.cluster.restart(&[1]);
    let (settings, said) = printed(&durable, &[1]);
    assert!(settings.contains("DURABILITY=memory") && said.contains("only 1 of 3"), "{settings}{said}");

    durable.cluster.restart(&[2, 4]);
    let (settings, said) = printed(&durable, &[1, 2, 4]);
    let followers = settings.lines().find_map(|line| line.strip_prefix("FOLLOWERS=")).unwrap();
    let is_listed = |nth: usize| followers.contains(&durable.cluster.nodes[nth].url());
    assert_eq!([1, 2, 3, 4].map(is_listed), [false, true, true, true], "{settings}");
    assert!(settings.contains("DURABILITY=disk") && said.is_empty(), "{settings}{said}");
}

#[test]
fn newer_settings_of_another_cluster_are_not_taken() {
    let mut durable = Durable::started(2, 1, &[("DURABILITY", "disk")]);
    durable.stop_all();
    let mut other = Durable::started(1, 1, &[]);
    other.stop_all();
    durable.cluster.nodes[2].set("DATA_DIR", &other.directory(1).to_string_lossy());
    durable.cluster.restart(&[1, 2]);
    let (settings, _) = printed(&durable, &[1, 2]);
    assert!(settings.contains("DURABILITY=disk"), "{settings}");
}
