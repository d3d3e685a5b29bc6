//! An embedded node takes the settings that its `Config` has no field for from the environment.

use std::process::Command;

use quorate::config::Config;
use quorate::node::Node;
use quorate::wire::HttpClient;

use crate::support::command::run;
use crate::support::processes::{TIME_LIMIT, TOKEN, text_knob};

/// It runs itself again, because a test cannot change the environment that it shares with others.
#[tokio::test]
async fn tokens_are_enforced_under_either_name_of_the_setting() {
    if text_knob("IS_EMBEDDED").is_some() {
        let node = Node::start(Config::from_env().unwrap()).await.unwrap();
        let client = HttpClient::new(TIME_LIMIT, None).unwrap();
        assert_eq!(client.get(&format!("http://{}/data", node.addr()), &[]).await.unwrap().status, 401);
        node.stop().await;
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let made =
        run(&["token", "new", "--file", file.to_str().unwrap(), "--name", "a", "--role", "admin"], &[]);
    assert_eq!(made.0, 0, "{made:?}");
    for variable in ["AUTH_FILE", "AUTH_FILE_IF_UNSET"] {
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", std::thread::current().name().unwrap()]).env_clear().env(variable, &file);
        let output = again
            .envs([("IS_EMBEDDED", "1"), ("ROLE", "follower"), ("PORT", "0"), ("CLUSTER_TOKEN", TOKEN)])
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("ok. 1 passed"), "{variable}: {said}");
    }
}
