//! A program that embeds nodes, written against the library of 2e27b1b. If it stops compiling, change the library and not this file.

use std::time::Duration;

use quorate::address::PeerUrl;
use quorate::config::{
    BackupConfig, Config, LeaderConfig, Limits, LogFormat, MemberConfig, ObserveConfig, RoleConfig,
};
use quorate::node::{Node, StartError};
use quorate::wire::{HttpClient, HttpResponse, RequestError};

async fn start(node_id: &str, role: RoleConfig) -> Node {
    let config = Config {
        node_id: node_id.into(),
        host: [127, 0, 0, 1].into(),
        port: 0,
        advertise: None,
        cluster_token: None,
        worker_threads: 1,
        log: "warn".into(),
        log_format: LogFormat::Text,
        role,
        limits: Limits { write_timeout: Duration::from_secs(20), ..Limits::default() },
        backup: BackupConfig::default(),
        observe: ObserveConfig { predict_rows: 0, probe_reads: 0, probe_writes: 0 },
        allow_faults: false,
        allowed_hosts: Vec::new(),
        cors_origins: Vec::new(),
    };
    match Node::start(config).await {
        Ok(node) => node,
        Err(StartError::Bind { address, error }) => panic!("{address}: {error}"),
        Err(StartError::Client(error) | StartError::Restore(error)) => panic!("{error}"),
        Err(StartError::Raft(error)) => panic!("{error}"),
    }
}

async fn write_and_read(node: &Node) -> Result<HttpResponse, RequestError> {
    let (client, url) =
        (HttpClient::new(Duration::from_secs(20), None).unwrap(), format!("http://{}", node.addr()));
    while client.get(&format!("{url}/ready"), &[]).await?.status != 200 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.post(&format!("{url}/write"), &[], r#"{"key":"k","value":7}"#.into()).await?;
    client.get(&format!("{url}/kv/k"), &[]).await
}

#[tokio::test]
async fn nodes_of_both_modes_start_and_serve() {
    let directory = tempfile::tempdir().unwrap();
    let follower = start("follower", RoleConfig::Follower).await;
    let leader = RoleConfig::Leader(LeaderConfig {
        followers: vec![PeerUrl::parse(&follower.addr().to_string()).unwrap()],
        write_quorum: 1,
        min_delay: Duration::ZERO,
        max_delay: Duration::ZERO,
        recovery_wait: Duration::from_secs(1),
    });
    let member =
        RoleConfig::Member(MemberConfig { data_dir: directory.path().into(), ..MemberConfig::default() });
    for role in [leader, member] {
        let node = start("node", role).await;
        let read = tokio::time::timeout(Duration::from_secs(40), write_and_read(&node)).await;
        let HttpResponse { status, body } = read.unwrap().unwrap();
        assert_eq!((status, &body[..]), (200, &b"7"[..]));
        node.stop().await;
    }
    follower.stop().await;
}
