//! Recorded requests and commands get the same responses, in both modes.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::Release;
use super::difference::{Differences, differences};
use super::nodes::{Headers, Nodes, RECORDED_HOST, quorate};

/// Only the types of these count: they are prose, or differ between two runs of one binary.
const VARYING: [&str; 8] = [
    ".json.cluster_id",
    ".json.history_id",
    ".json.message",
    ".json.acks",
    ".json.acknowledged_by",
    ".json.latency_ms",
    ".json.lease",
    ".json.entries[].term",
];

#[derive(Deserialize)]
struct Step {
    name: String,
    #[serde(flatten)]
    action: Action,
    #[serde(default)]
    loose: bool,
    #[serde(default)]
    mute: bool,
    answer: Value,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Action {
    Request {
        node: usize,
        method: String,
        target: String,
        #[serde(default)]
        headers: Headers,
        body: Option<String>,
    },
    Command {
        args: Vec<String>,
        #[serde(default)]
        stdin: String,
        /// The file that holds its result, in place of stdout.
        file: Option<String>,
    },
}

impl Step {
    fn replay(&self, nodes: &Nodes) -> Differences {
        if self.answer["json"]["state_hash"]["agreed"].is_object() {
            nodes.wait_until_measured();
        }
        let (mut now, text) = match &self.action {
            Action::Request { node, method, target, headers, body } => {
                let response = nodes.send(node - 1, method, target, headers, body.as_deref());
                (json!({"status": response.status, "headers": response.headers}), response.text)
            }
            Action::Command { args, stdin, file } => {
                let directory = nodes.directory.path();
                std::fs::write(directory.join("stdin"), stdin).unwrap();
                let mut command = quorate();
                command.args(args).env("QUORATE_URL", &nodes.urls[0]).current_dir(directory);
                let output = command.stdin(File::open(directory.join("stdin")).unwrap()).output().unwrap();
                print!("{}", String::from_utf8_lossy(&output.stderr));
                let result =
                    file.as_ref().map_or(output.stdout, |file| std::fs::read(directory.join(file)).unwrap());
                (json!({"exit": output.status.code()}), String::from_utf8(result).unwrap())
            }
        };
        if let Ok(json) = serde_json::from_str::<Value>(&text) {
            assert!(json["acks"].as_u64() >= json["quorum"].as_u64(), "{}: {json}", self.name);
            now["error"] = json["error"].clone();
            now["json"] = json;
        }
        now["text"] = match self {
            Step { mute: true, .. } => "".into(),
            // The heading of a table.
            Step { loose: true, .. } => {
                Vec::from_iter(text.lines().take(1).flat_map(str::split_whitespace)).join(" ").into()
            }
            _ => text.into(),
        };
        let mut found = differences(&self.answer, &now, &|path| {
            (self.loose && path == ".json") || VARYING.contains(&path)
        });
        // What a bench cannot find out about its machine is null in every release, such as the commit of a build outside a clone.
        found.retain(|difference| {
            !(difference.starts_with(".json.machine.") && difference.ends_with(" is now null"))
        });
        found
    }
}

fn replay(mode: &str) {
    // Bound and not listening, so connections to it are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    let nobody = format!("http://{}", closed.local_addr().unwrap());
    let release = Release::last();
    let nodes = Nodes::start(mode, None);
    let recorded = release.text("conversations.json");
    let urls = (17701..).zip(&nodes.urls).chain([(17709, &nobody)]);
    let moved = urls.fold(recorded.clone(), |text, (port, url)| {
        text.replace(&format!("http://{RECORDED_HOST}:{port}"), url)
    });
    let steps =
        |text: &str| serde_json::from_str::<BTreeMap<String, Vec<Step>>>(text).unwrap().remove(mode).unwrap();
    // Excuses name a step with its recorded address.
    let has_excuses = release.directory.join("excused.json").exists();
    let excuses: Value = if has_excuses { release.json("excused.json") } else { Value::Null };
    let found = steps(&recorded).into_iter().zip(steps(&moved)).map(|(named, step)| {
        let found = step.replay(&nodes);
        // Later steps expect the data of a write that is rejected now.
        if let Some(body) = excuses[format!("{mode}: {}", named.name)]["instead"].as_str()
            && let Action::Request { node, method, target, headers, .. } = &step.action
        {
            assert_eq!(nodes.send(node - 1, method, target, headers, Some(body)).status, 200, "{body}");
        }
        (named.name, found)
    });
    release.assert_excused(mode, found);
}

/// Shows G18.
#[test]
fn quorum_mode_responds_as_recorded() {
    replay("quorum");
}

#[test]
fn raft_mode_responds_as_recorded() {
    replay("raft");
}
