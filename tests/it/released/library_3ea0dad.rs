//! A program that embeds nodes, written against the library of 3ea0dad. If it stops compiling, change the library and not this file.

use std::time::Duration;

use quorate::address::PeerUrl;
use quorate::config::{
    Complaint, Complaints, Config, FOLLOWERS_MAX, RoleConfig, format_duration, format_size, parse_duration,
    parse_size,
};
use quorate::node::{Node, StartError};
use quorate::wire::{Answer, HttpClient};

fn config(vars: &[(&str, &str)]) -> Result<Config, Complaints> {
    Config::from_vars(
        vars.iter().chain(&[("PORT", "0")]).map(|(name, value)| (name.to_string(), value.to_string())),
    )
}

async fn write_and_read(node: &Node) -> Result<Answer, String> {
    let client = HttpClient::new(parse_duration("20s")?, None)?;
    let url = PeerUrl::parse(&node.addr().to_string())?;
    assert_eq!(url.authority(), node.addr().to_string());
    while client.get(&format!("{url}/ready"), &[]).await?.status != 200 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.post(&format!("{url}/write"), &[], r#"{"key":"k","value":7}"#.into()).await?;
    let read = client.get(&format!("{url}/read"), &[("key", "k")]).await?;
    Ok(read)
}

#[tokio::test]
async fn nodes_of_both_modes_start_and_serve() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let follower = Node::start(config(&[("ROLE", "follower")])?).await?;
    let leader =
        config(&[("ROLE", "leader"), ("FOLLOWERS", &follower.addr().to_string()), ("WRITE_QUORUM", "1")])?;
    let mut member = config(&[("MODE", "raft")])?;
    if let RoleConfig::Member(member) = &mut member.role {
        member.data_dir = directory.path().into();
    }
    for mut config in [leader, member] {
        config.limits.write_timeout = Duration::from_secs(20);
        let node = Node::start(config).await?;
        let Answer { status, body } = tokio::select! {
            read = tokio::time::timeout(Duration::from_secs(40), write_and_read(&node)) => read??,
            () = node.failed() => panic!("the node has failed"),
        };
        assert_eq!(
            (status, serde_json::from_slice::<serde_json::Value>(&body)?["value"].as_u64()),
            (200, Some(7))
        );
        node.stop().await;
    }
    let taken = Config { port: follower.addr().port(), ..config(&[("ROLE", "follower")])? };
    assert!(matches!(Node::start(taken).await, Err(StartError::Bind { .. })));
    follower.stop().await;
    Ok(())
}

#[test]
fn settings_are_read_and_checked() {
    let complaints =
        config(&[("ROLE", "follower"), ("WRITE_QUORUM", &(FOLLOWERS_MAX + 1).to_string())]).unwrap_err();
    assert!(complaints.to_string().starts_with("a setting is wrong:\n  WRITE_QUORUM=65"));
    assert!(matches!(complaints.0[..], [Complaint { variable: "WRITE_QUORUM", .. }]));
    let vars = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    assert_eq!(format!("{:?}", Config::from_env()), format!("{:?}", Config::from_vars(vars)));
    assert_eq!(parse_size("1024").map(format_size).unwrap(), "1KiB");
    assert_eq!(parse_duration("1m").map(format_duration).unwrap(), "60s");
}
