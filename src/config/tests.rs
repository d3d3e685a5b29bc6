//! Every error, one by one, and all at once.

use super::errors::ConfigError;
use super::raw::names::*;
use super::*;

const LEADER: &[(&str, &str)] = &[("ROLE", "leader"), ("FOLLOWERS", "a:1,b:2,c:3,d:4,e:5")];
const FOLLOWER: &[(&str, &str)] = &[("ROLE", "follower")];

/// The settings of TLS and of token files, which need each other.
const SECURITY: [Setting; 9] = [
    CLUSTER_TOKEN_FILE,
    TLS_CERT,
    TLS_KEY,
    TLS_CLIENT_CA,
    PEER_TLS,
    PEER_TLS_CERT,
    PEER_TLS_KEY,
    PEER_TLS_CA,
    AUTH_FILE,
];

fn check(base: &[(&str, &str)], more: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    check::check(&read(base.iter().chain(more).map(owned)), ConfigErrors::default(), usize::MAX)
}

fn variables(result: &Result<Config, ConfigErrors>) -> Vec<&'static str> {
    match result {
        Ok(_) => Vec::new(),
        Err(errors) => errors.errors.iter().map(|error| error.variable).collect(),
    }
}

#[test]
fn values_are_read_as_people_type_them() {
    let typed = [
        ("ROLE", "Follower"),
        ("MODE", "QUORUM"),
        ("LOG_FORMAT", "JSON"),
        ("SYNCHRONOUS", "Off"),
        ("HOST", "[::1]"),
    ];
    let config =
        check(&typed, &[("CLUSTER_TOKEN", "\u{feff}secret\r\n"), ("BACKUP_EVERY", "1h30m")]).unwrap();
    assert_eq!(
        (config.security.cluster_token.as_deref(), config.log_format),
        (Some("secret"), LogFormat::Json)
    );
    assert_eq!(config.backup.backup_every, Duration::from_mins(90));
}

/// Keeps out a node that no longer starts because the variable is set for another program.
#[test]
fn nearly_any_text_is_a_cluster_name() {
    for name in ["orders-prod", "Test Cluster", "arn:aws:eks:eu-west-1:1:cluster/a"] {
        assert!(check(FOLLOWER, &[("CLUSTER_NAME", name)]).is_ok(), "{name}");
    }
    for name in ["a\nb", &"x".repeat(256)] {
        assert_eq!(variables(&check(FOLLOWER, &[("CLUSTER_NAME", name)])), ["CLUSTER_NAME"]);
    }
}

#[test]
fn defaults_are_those_of_the_contract() {
    let config = check(LEADER, &[]).unwrap();
    assert_eq!((config.node_id.as_str(), config.host.to_string().as_str()), ("leader-5000", "127.0.0.1"));
    assert_eq!((config.port, config.worker_threads, config.log.as_str()), (5000, 1, "info"));
    assert_eq!((config.advertise, config.security.cluster_token), (None, None));
    let RoleConfig::Leader(leader) = config.role else { panic!("not a leader") };
    let LeaderConfig { followers, write_quorum, min_delay, max_delay, recovery_wait } = leader;
    assert_eq!((followers.len(), write_quorum), (5, 3));
    assert_eq!((min_delay, max_delay), (Duration::from_micros(100), Duration::from_millis(1)));
    assert_eq!(recovery_wait, Duration::from_secs(2));
    let limits = config.limits;
    assert_eq!((limits.heartbeat_interval, limits.max_missed_heartbeats), (Duration::from_millis(100), 5));
    assert_eq!((limits.max_key_bytes, limits.max_body_bytes, limits.max_json_depth), (1024, 1 << 20, 128));
    assert_eq!((limits.max_peer_body_bytes, limits.batch_max_bytes), (64 << 20, 1 << 20));
    assert_eq!((limits.header_timeout, limits.max_connections), (Duration::from_secs(10), 10_000));
    assert_eq!((limits.write_timeout, limits.read_timeout), (Duration::from_secs(2), Duration::from_secs(2)));
    assert_eq!((limits.max_tail, limits.backlog_max_bytes), (65_536, 64 << 20));
    assert_eq!((limits.max_waiting_reads, limits.shutdown_timeout), (10_000, Duration::from_secs(5)));
}

#[test]
fn the_issue_s_examples_of_wrong_settings_are_refused_by_name() {
    for (base, more, expected) in [
        (LEADER, &[("WRITE_QUORUM", "6")][..], "WRITE_QUORUM"),
        (LEADER, &[("MIN_DELAY", "2ms")], "MIN_DELAY"),
        (LEADER, &[("MAX_DELAY", "5")], "MAX_DELAY"),
        (FOLLOWER, &[("FOLLOWERS", "a:1")], "FOLLOWERS"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,c:3,http://A:1/")], "FOLLOWERS"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,c:3,http://:x")], "FOLLOWERS"),
        (FOLLOWER, &[("HOST", "0.0.0.0")], "CLUSTER_TOKEN"),
    ] {
        let result = check(base, more);
        assert_eq!(variables(&result), [expected], "{more:?} gave {result:?}");
    }
}

#[test]
fn every_other_wrong_setting_is_refused_by_name() {
    let long = "x".repeat(65);
    for (base, more, expected) in [
        (LEADER, &[("MODE", "grpc")][..], "MODE"),
        (LEADER, &[("ROLE", "boss")], "ROLE"),
        (&[], &[], "ROLE"),
        (&[("ROLE", "leader")], &[], "FOLLOWERS"),
        (&[("ROLE", "leader")], &[("FOLLOWERS", "a:1,b:2")], "WRITE_QUORUM"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,c")], "FOLLOWERS"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,,c:3")], "FOLLOWERS"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,c:0")], "FOLLOWERS"),
        (LEADER, &[("FOLLOWERS", "a:1,b:2,127.0.0.1:5000")], "FOLLOWERS"),
        (LEADER, &[("ADVERTISE", "a:1")], "FOLLOWERS"),
        (LEADER, &[("WRITE_QUORUM", "0")], "WRITE_QUORUM"),
        (LEADER, &[("WRITE_QUORUM", "-1")], "WRITE_QUORUM"),
        (LEADER, &[("WRITE_QUORUM", "three")], "WRITE_QUORUM"),
        (FOLLOWER, &[("NODE_ID", "a"), ("SERVER_ID", "b")], "NODE_ID"),
        (FOLLOWER, &[("NODE_ID", "a b")], "NODE_ID"),
        (FOLLOWER, &[("SERVER_ID", &long)], "SERVER_ID"),
        (FOLLOWER, &[("HOST", "example.org")], "HOST"),
        (FOLLOWER, &[("PORT", "65536")], "PORT"),
        (FOLLOWER, &[("PORT", "http")], "PORT"),
        (LEADER, &[("HOST", "0.0.0.0"), ("CLUSTER_TOKEN", "t")], "ADVERTISE"),
        (LEADER, &[("ADVERTISE", "leader")], "ADVERTISE"),
        (LEADER, &[("ADVERTISE_CLIENT", "127.0.0.1:0")], "ADVERTISE_CLIENT"),
        (LEADER, &[("ADVERTISE", "0.0.0.0:5000")], "ADVERTISE"),
        (LEADER, &[("ADVERTISE", "[::]:5000")], "ADVERTISE"),
        (LEADER, &[("ADVERTISE", "https://leader:5000")], "ADVERTISE"),
        (FOLLOWER, &[("CLUSTER_TOKEN", "two words")], "CLUSTER_TOKEN"),
        (FOLLOWER, &[("CLUSTER_TOKEN", "sec\nret")], "CLUSTER_TOKEN"),
        (LEADER, &[("HEARTBEAT_INTERVAL", "0ms")], "HEARTBEAT_INTERVAL"),
        (LEADER, &[("MAX_MISSED_HEARTBEATS", "0")], "MAX_MISSED_HEARTBEATS"),
        (LEADER, &[("RECOVERY_WAIT", "2")], "RECOVERY_WAIT"),
        (LEADER, &[("WORKER_THREADS", "0")], "WORKER_THREADS"),
        (LEADER, &[("LOG", "loud")], "LOG"),
        (LEADER, &[("LOG", "info,quorate=loud")], "LOG"),
        (LEADER, &[("LOG", "quorate[span]=loud")], "LOG"),
        (LEADER, &[("LOG", "loud,quorate[span]=info")], "LOG"),
        (LEADER, &[("MAX_CONNECTIONS", "31")], "MAX_CONNECTIONS"),
        (LEADER, &[("CONSUL_API", "1"), ("MAX_TAIL", "2")], "CONSUL_API"),
        (LEADER, &[("MAX_DELAY", "2s"), ("WRITE_TIMEOUT", "2s")], "MAX_DELAY"),
        (LEADER, &[("WRITE_TIMEOUT", "0s")], "WRITE_TIMEOUT"),
        (LEADER, &[("MAX_KEY_BYTES", "0")], "MAX_KEY_BYTES"),
        (LEADER, &[("MAX_BODY_BYTES", "1Mbit")], "MAX_BODY_BYTES"),
        (LEADER, &[("MAX_BODY_BYTES", "1KiB")], "MAX_BODY_BYTES"),
        (LEADER, &[("BACKLOG_MAX_BYTES", "64KiB")], "BACKLOG_MAX_BYTES"),
        (LEADER, &[("MAX_PEER_BODY_BYTES", "2MiB")], "MAX_PEER_BODY_BYTES"),
        (LEADER, &[("MAX_JSON_DEPTH", "10001")], "MAX_JSON_DEPTH"),
        (LEADER, &[("UNSYNCED_MAX_BYTES", "1KiB")], "UNSYNCED_MAX_BYTES"),
        (LEADER, &[("MAX_TAIL", "0")], "MAX_TAIL"),
        (LEADER, &[("BACKUP_EVERY", "10")], "BACKUP_EVERY"),
        (LEADER, &[("BACKUP_EVERY", "10ms")], "BACKUP_EVERY"),
        (LEADER, &[("BACKUP_KEEP", "0")], "BACKUP_KEEP"),
        (LEADER, &[("BACKUPS_MAX", "0")], "BACKUPS_MAX"),
        (LEADER, &[("BACKUP_BUFFER_BYTES", "1KiB")], "BACKUP_BUFFER_BYTES"),
    ] {
        let result = check(base, more);
        assert_eq!(variables(&result), [expected], "{more:?} gave {result:?}");
    }
}

#[test]
fn all_errors_are_reported_at_once_with_examples() {
    let result = check(
        LEADER,
        &[("WRITE_QUORUM", "6"), ("MAX_DELAY", "5"), ("PORT", "x"), ("LOG", "?"), ("HOST", "0.0.0.0")],
    );
    let mut names = variables(&result);
    names.sort_unstable();
    assert_eq!(names, ["ADVERTISE", "CLUSTER_TOKEN", "LOG", "MAX_DELAY", "PORT", "WRITE_QUORUM"]);
    let text = result.unwrap_err().to_string();
    for part in [
        "6 settings are wrong:",
        "WRITE_QUORUM=6: there are 5 followers: it must be from 1 to 5 (for example WRITE_QUORUM=3)",
        "MAX_DELAY=5: the number has no unit: write 5ms or 5s (for example MAX_DELAY=1ms)",
    ] {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn a_secret_is_never_shown() {
    let text = check(FOLLOWER, &[("CLUSTER_TOKEN", "hunter 2")]).unwrap_err().to_string();
    assert!(!text.contains("hunter"), "{text}");
}

#[test]
fn a_follower_ignores_what_only_a_leader_needs() {
    let config =
        check(FOLLOWER, &[("WRITE_QUORUM", "6"), ("MIN_DELAY", "0ms"), ("MAX_DELAY", "0ms")]).unwrap();
    std::assert_matches!(config.role, RoleConfig::Follower);
}

#[test]
fn backup_settings_have_the_defaults_of_their_table() {
    let backup = check(LEADER, &[]).unwrap().backup;
    assert_eq!((backup.restore_from, backup.backup_dir), (None, None));
    assert_eq!((backup.backup_every, backup.backup_keep), (Duration::from_secs(3600), 24));
    assert_eq!((backup.backups_max, backup.backup_buffer_bytes), (2, 48 << 20));
    let config =
        check(FOLLOWER, &[("RESTORE_FROM", "a.backup"), ("BACKUP_DIR", "b"), ("BACKUP_EVERY", "5m")])
            .unwrap();
    assert_eq!(config.backup.restore_from.as_deref(), Some(std::path::Path::new("a.backup")));
    assert_eq!(config.backup.backup_every, Duration::from_secs(300));
}

#[test]
fn what_people_write_is_understood() {
    let config = check(
        LEADER,
        &[
            ("HOST", "0.0.0.0"),
            ("CLUSTER_TOKEN", "local-only"),
            ("ADVERTISE", "leader:5000"),
            ("SERVER_ID", " leader "),
            ("WRITE_QUORUM", ""),
            ("LOG", "warn, quorate=debug, [span]"),
            ("MIN_DELAY", "0ms"),
            ("MAX_DELAY", "0ms"),
            ("host", "nonsense"),
            ("PATH", "/bin"),
        ],
    )
    .unwrap();
    assert_eq!(config.node_id, "leader");
    assert_eq!(config.log, "warn,quorate=debug,[span]");
    assert_eq!(config.advertise, Some(PeerUrl::parse("leader:5000").unwrap()));
    assert!(check(FOLLOWER, &[("HOST", "::1")]).is_ok());
    assert!(check(FOLLOWER, &[("HOST", "localhost"), ("PORT", "0")]).is_ok());
    assert!(check(FOLLOWER, &[("HOST", "0.0.0.0"), ("CLUSTER_TOKEN", "t")]).is_ok());
    assert!(check(LEADER, &[("FOLLOWERS", "http://a, http://b:80/x")]).is_err());
    assert!(check(LEADER, &[("FOLLOWERS", "http://a , [::1]:7,b:1")]).is_ok());
}

#[test]
fn every_default_and_every_example_is_valid() {
    for setting in SETTINGS {
        let base = if setting.name == "ROLE" { &LEADER[1..] } else { LEADER };
        for value in [setting.default, setting.example] {
            if value.is_empty() {
                continue;
            }
            let is_needed = |_: &&Setting| SECURITY.iter().any(|other| other.name == setting.name);
            let others = SECURITY.iter().filter(is_needed);
            let given: Vec<_> =
                others.map(|other| (other.name, other.example)).chain([(setting.name, value)]).collect();
            let result = check(base, &given);
            assert!(result.is_ok(), "{}={value}: {result:?}", setting.name);
        }
    }
}

/// The compose files give many settings an empty value.
#[test]
fn an_empty_value_of_any_setting_counts_as_not_set() {
    let unset = format!("{:?}", from_vars(FOLLOWER));
    for name in SETTINGS.iter().flat_map(|setting| super::variables(setting.name)) {
        for empty in ["", " "] {
            let config = from_vars(&[&[(name.as_str(), empty)], FOLLOWER].concat());
            assert_eq!(format!("{config:?}"), unset, "{name}");
        }
    }
}

#[test]
fn a_member_takes_its_settings_and_their_defaults() {
    let config = check(&[("MODE", "raft")], &[]).unwrap();
    assert_eq!(
        (config.node_id.as_str(), config.limits.heartbeat_interval),
        ("node-5000", Duration::from_millis(50))
    );
    let RoleConfig::Member(member) = config.role else { panic!("no member") };
    assert_eq!(member.data_dir, std::path::Path::new("./data/node-5000"));
    assert_eq!((member.peers.len(), member.bootstrap, member.write_quorum), (0, false, None));
    let timeouts = (member.election_timeout_min, member.election_timeout_max);
    assert_eq!(timeouts, (Duration::from_millis(150), Duration::from_millis(300)));
    assert_eq!((member.snapshot_every, member.snapshot_every_bytes), (10_000, 64 << 20));
    assert_eq!((member.synchronous, member.unsynced_max_bytes), (Synchronous::Full, 64 << 20));

    let more = [
        ("SERVER_ID", "s2"),
        ("PORT", "5556"),
        ("PEERS", "10.0.0.1:5555,localhost:5556"),
        ("WRITE_QUORUM", "2"),
    ];
    let RoleConfig::Member(member) = check(&[("MODE", "raft")], &more).unwrap().role else {
        panic!("no member")
    };
    assert_eq!(member.data_dir, std::path::Path::new("./data/s2"));
    assert_eq!((member.peers[1].as_str(), member.write_quorum), ("http://localhost:5556", Some(2)));
}

#[test]
fn wrong_settings_of_raft_mode_are_refused_by_name() {
    for (more, expected) in [
        (&[("ROLE", "leader")][..], &["ROLE"][..]),
        (&[("FOLLOWERS", "a:1")], &["FOLLOWERS"]),
        (&[("BOOTSTRAP", "maybe")], &["BOOTSTRAP"]),
        (&[("PEERS", "a:1,b")], &["PEERS"]),
        (&[("PEERS", "a:1,http://A:1/")], &["PEERS"]),
        (&[("ELECTION_TIMEOUT_MIN", "300ms")], &["ELECTION_TIMEOUT_MIN"]),
        (&[("HEARTBEAT_INTERVAL", "150ms")], &["HEARTBEAT_INTERVAL"]),
        (&[("SNAPSHOT_EVERY", "1")], &["SNAPSHOT_EVERY"]),
        (&[("SNAPSHOT_EVERY_BYTES", "1KiB")], &["SNAPSHOT_EVERY_BYTES"]),
        (&[("WRITE_QUORUM", "0")], &["WRITE_QUORUM"]),
        (&[("SYNCHRONOUS", "extra")], &["SYNCHRONOUS"]),
        (&[("SYNCHRONOUS", "1")], &["SYNCHRONOUS"]),
        (&[("EXPECT_NODES", "x")], &["EXPECT_NODES"]),
        (&[("EXPECT_NODES", "0")], &["EXPECT_NODES"]),
        (&[("EXPECT_NODES", "3")], &["EXPECT_NODES"]),
        (&[("EXPECT_NODES", "3"), ("PEERS", "10.0.0.1:1")], &["EXPECT_NODES"]),
        (&[("VOTER", "x")], &["VOTER"]),
        (&[("EXPECT_NODES", "2"), ("PEERS", "a:1"), ("BOOTSTRAP", "1")], &["EXPECT_NODES"]),
        (&[("HOST", "0.0.0.0"), ("CLUSTER_TOKEN", "t")], &["ADVERTISE"]),
    ] {
        assert_eq!(variables(&check(&[("MODE", "raft")], more)), expected, "{more:?}");
    }
    // With this node among PEERS, without it, under another name, with a read replica, and as one name of all.
    for peers in
        ["a:1,b:1,127.0.0.1:5000", "a:1,b:1", "a:1,b:1,localhost:5000", "a:1,b:1,c:1,replica:1", "all:1"]
    {
        let config = check(&[("MODE", "raft")], &[("PEERS", peers), ("EXPECT_NODES", "3")]).unwrap();
        assert!(
            matches!(config.role, RoleConfig::Member(member) if member.expect_nodes == Some(3)),
            "{peers}"
        );
    }
    for (text, expected) in [("normal", Synchronous::Normal), ("off", Synchronous::Off)] {
        let config = check(&[("MODE", "raft")], &[("SYNCHRONOUS", text)]).unwrap();
        std::assert_matches!(config.role, RoleConfig::Member(member) if member.synchronous == expected);
    }
    let grpc = check(&[("MODE", "grpc")], &[("ROLE", "follower")]).unwrap_err().to_string();
    assert!(grpc.contains("raft"), "{grpc}");
}

/// Keeps out advice that the example contradicts (`ROLE=leader: leave it out (for example ROLE=leader)`).
#[test]
fn whoever_follows_the_example_is_not_told_the_same_again() {
    const RAFT: &[(&str, &str)] = &[("MODE", "raft")];
    const ONE: &[(&str, &str)] = &[("ROLE", "leader"), ("FOLLOWERS", "a:1"), ("WRITE_QUORUM", "1")];
    for (base, more) in [
        (RAFT, &[("ROLE", "leader")][..]),
        (RAFT, &[("FOLLOWERS", "a:1")]),
        (RAFT, &[("ELECTION_TIMEOUT_MIN", "300ms")]),
        (RAFT, &[("ELECTION_TIMEOUT_MIN", "40ms")]),
        (RAFT, &[("HEARTBEAT_INTERVAL", "150ms")]),
        (RAFT, &[("HOST", "0.0.0.0")]),
        (RAFT, &[("EXPECT_NODES", "3")]),
        (RAFT, &[("EXPECT_NODES", "4"), ("PEERS", "a:1,b:1")]),
        (RAFT, &[("VOTER", "0")]),
        (RAFT, &[("VOTER", "0"), ("PEERS", "a:1"), ("BOOTSTRAP", "1")]),
        (RAFT, &[("VOTER", "0"), ("PEERS", "a:1"), ("RESTORE_FROM", "backup")]),
        (FOLLOWER, &[("VOTER", "0")]),
        (RAFT, &[("EXPECT_NODES", "2"), ("PEERS", "a:1"), ("BOOTSTRAP", "1")]),
        (&[("PEERS", "a:1")], &[]),
        (&[], &[("MODE", "grpc")]),
        (FOLLOWER, &[("FOLLOWERS", "a:1")]),
        (FOLLOWER, &[("NODE_ID", "a"), ("SERVER_ID", "b")]),
        (LEADER, &[("MAX_DELAY", "0")]),
        (LEADER, &[("WRITE_TIMEOUT", "1ms")]),
        (LEADER, &[("WRITE_QUORUM", "6")]),
        (LEADER, &[("MAX_KEY_BYTES", "1MiB")]),
        (LEADER, &[("MAX_BODY_BYTES", "1GiB")]),
        (LEADER, &[("LOG_FORMAT", "xml"), ("LOG", "?"), ("PORT", "x"), ("HOST", "here"), ("MODE", "x")]),
        (ONE, &[("WRITE_QUORUM", "0")]),
        (ONE, &[("WRITE_QUORUM", "3")]),
    ] {
        let errors = check(base, more).expect_err("it is wrong").errors;
        for ConfigError { variable, example, .. } in errors {
            let (set, without) = example.split_once(" without ").unwrap_or((&example, ""));
            let set = set.split_once(" with ").map_or(set, |(set, _)| set);
            let kept = base.iter().chain(more).filter(|(name, _)| *name != without).copied();
            let all: Vec<(&str, &str)> = kept.chain(set.split_once('=')).collect();
            // FOLLOWERS of raft mode become PEERS.
            let all: Vec<_> = all
                .into_iter()
                .filter(|(name, _)| *name != "FOLLOWERS" || !set.starts_with("PEERS"))
                .collect();
            assert!(
                !variables(&check(&all, &[])).contains(&variable),
                "{variable}: {example:?} with {more:?}"
            );
        }
    }
}

/// Shows G13.
#[test]
fn the_settings_in_force_have_every_name_and_no_secret() {
    let vars = [("ROLE", "follower"), ("PORT", "7"), ("CLUSTER_TOKEN", "hunter2"), ("MIN_DELAY", "0")];
    let raw = read(vars.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let config = check::check(&raw, ConfigErrors::default(), 1 << 40).unwrap();
    let all = in_force::in_force(&raw, &config);
    assert_eq!(
        all.iter().map(|one| one.name).collect::<Vec<_>>(),
        SETTINGS.iter().map(|setting| setting.name).collect::<Vec<_>>()
    );
    let value = |name: &str| {
        let one = all.iter().find(|one| one.name == name).unwrap();
        (one.value.as_str(), one.is_default)
    };
    assert_eq!(value("PORT"), ("7", false));
    assert_eq!(value("NODE_ID"), ("follower-7", true));
    assert_eq!(value("MIN_DELAY"), ("0", false));
    assert_eq!(value("WRITE_TIMEOUT"), ("2s", true));
    assert_eq!(value("CLUSTER_TOKEN"), ("(set, not shown)", false));
    assert!(!format!("{all:?}").contains("hunter2"));
}

/// Keeps out a `MAX_DELAY` that needs a second setting, which compose has under another name.
#[test]
fn an_unset_write_timeout_is_at_least_twice_the_longest_delay() {
    for role in [LEADER, FOLLOWER] {
        for (max_delay, given, expected) in
            [("100ms", "", "2s"), ("1s", "", "2s"), ("2s", "", "4s"), ("1m", "", "2m"), ("2s", "3s", "3s")]
        {
            let vars = [role, &[("MAX_DELAY", max_delay), ("WRITE_TIMEOUT_IF_UNSET", given)]].concat();
            let loaded = Loaded::new(BTreeMap::new(), &vars).unwrap();
            let shown = loaded.in_force.iter().find(|one| one.name == WRITE_TIMEOUT.name).unwrap();

            assert_eq!(Ok(loaded.config.limits.write_timeout), parse_duration(expected), "{vars:?}");
            assert_eq!(parse_duration(&shown.value), parse_duration(expected), "{vars:?}");
        }
    }
}

#[test]
fn common_mistakes_in_a_list_of_addresses_are_named() {
    for (text, expected) in [
        ("a:1,", "follower 2: it is empty"),
        ("a:1,,b:2", "follower 2: it is empty"),
        ("a:1 b:2", "separated by commas"),
        ("a:1;b:2", "separated by commas"),
        ("::1:8001", "in brackets"),
    ] {
        let errors = check(&LEADER[..1], &[("FOLLOWERS", text), ("WRITE_QUORUM", "1")]).unwrap_err();
        assert!(errors.to_string().contains(expected), "{text}: {errors}");
    }
    for mode in ["GRPC", "x"] {
        let result = check(&[("MODE", mode)], &[]);
        assert_eq!(variables(&result), ["MODE"], "one mistake, one error: {result:?}");
    }
}

fn from_vars(vars: &[(&str, &str)]) -> Config {
    Config::from_vars(vars).unwrap()
}

#[test]
fn every_setting_but_the_token_means_the_same_in_quotes() {
    let security = SECURITY.map(|setting| (setting.name, setting.example));
    for setting in SETTINGS {
        let load = |value: &str| {
            let raft = ["DATA_DIR", "PEERS", "BOOTSTRAP"].contains(&setting.name);
            let base = if raft { &[("MODE", "raft")] } else { LEADER };
            format!("{:?}", from_vars(&[base, &security, &[(setting.name, value)]].concat()))
        };
        for quote in ['"', '\''] {
            let is_same = load(&format!("{quote}{}{quote}", setting.example)) == load(setting.example);
            assert_eq!(is_same, setting.name != "CLUSTER_TOKEN", "{}", setting.name);
        }
    }
}

/// Keeps out backups in the local directory `s3:`, and data next to the volume that was meant.
#[test]
fn paths_that_another_tool_was_to_interpret_are_rejected_or_named() {
    let check = |role: &str, name: &str, path: &str| {
        let raw = read([("ROLE".to_owned(), role.to_owned()), (name.to_owned(), path.to_owned())]);
        let mut errors = ConfigErrors::default();
        let warnings = paths::check(&raw, &mut errors);
        (errors.errors.len(), warnings.len())
    };
    assert_eq!(check("follower", "BACKUP_DIR", "s3://bucket/x"), (0, 0), "a follower writes no backups");
    assert_eq!(check("follower", "DATA_DIR", ":memory:"), (0, 0));
    for (name, role) in [("DATA_DIR", "follower"), ("DATA_DIR", "leader"), ("BACKUP_DIR", "leader")] {
        for path in
            ["s3://bucket/x", "volume # remark", "~/data", "$HOME/x", "/a/${B}", "$(pwd)/x", "/a/{{ b }}"]
        {
            assert_eq!(check(role, name, path), (1, 0), "{path}");
        }
        for path in ["host:/a", "remote:bucket", "%h/a", "/a/$b", "/a/*", "`pwd`", "\"/a", "C:\\a", "<path>"]
        {
            assert_eq!(check(role, name, path), (0, 1), "{path}");
        }
        for path in ["/var/lib/quorate", "./data/n-0", "/my data/#1", "/a/b~", "/by-time/12:30", "données"] {
            assert_eq!(check(role, name, path), (0, 0), "{path}");
        }
    }
}

#[test]
fn switches_and_the_quorum_take_words() {
    let config = from_vars(&[LEADER, &[("WRITE_QUORUM", "all"), ("ALLOW_FAULTS", "true")]].concat());
    assert!(config.allow_faults);
    std::assert_matches!(config.role, RoleConfig::Leader(LeaderConfig { write_quorum: 5, .. }));
    let config = from_vars(&[("MODE", "raft"), ("WRITE_QUORUM", "ALL"), ("BOOTSTRAP", "Yes")]);
    let RoleConfig::Member(member) = config.role else { panic!("not a member") };
    assert_eq!((member.write_quorum, member.bootstrap), (Some(usize::MAX), true));
    assert!(check(FOLLOWER, &[("WRITE_QUORUM", "all"), ("PEER_STREAM", "off")]).is_ok());
}
