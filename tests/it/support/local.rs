//! A cluster that `quorate cluster` runs.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use rustix::process::{Signal, kill_process};

use super::command::{DEADLINE, pid_of, quorate, run};
use super::turns;

/// A `quorate cluster` that is ready.
pub(crate) struct LocalCluster {
    pub(crate) child: Child,
    pub(crate) lines: Receiver<String>,
    /// The nodes' ids, URLs and processes, the leader first.
    pub(crate) nodes: Vec<(String, String, u32)>,
    /// The token that was made up for it.
    pub(crate) token: String,
    /// What it has printed until it was ready.
    pub(crate) printed: Vec<String>,
}

impl LocalCluster {
    pub(crate) fn start(args: &[&str]) -> LocalCluster {
        LocalCluster::with_input(args, Stdio::null())
    }

    pub(crate) fn with_input(args: &[&str], input: Stdio) -> LocalCluster {
        let args: Vec<&str> =
            ["cluster", "--base-port", "0"].into_iter().chain(args.iter().copied()).collect();
        let mut command = quorate(&args, &[]);
        command.stdin(input);
        LocalCluster::run(command)
    }

    /// Starts it, and does not wait until it is ready.
    pub(crate) fn spawn(mut command: Command) -> LocalCluster {
        turns::take_one();
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
        let (send, lines) = channel();
        let streams: [Box<dyn Read + Send>; 2] =
            [Box::new(child.stdout.take().unwrap()), Box::new(child.stderr.take().unwrap())];
        for stream in streams {
            let send = send.clone();
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    let _ = send.send(line);
                }
            });
        }
        drop(send);
        LocalCluster { child, lines, nodes: Vec::new(), token: String::new(), printed: Vec::new() }
    }

    pub(crate) fn run(command: Command) -> LocalCluster {
        let mut cluster = LocalCluster::spawn(command);
        let printed = cluster.read_to("Ctrl-C stops it.");
        for line in &printed {
            if let [id, url, "process", pid] = line.split_whitespace().collect::<Vec<_>>()[..] {
                cluster.nodes.push((id.to_owned(), url.to_owned(), pid.parse().unwrap()));
            }
            if let Some((_, token)) = line.split_once("CLUSTER_TOKEN, made up for this run: ") {
                cluster.token = token.to_owned();
            }
        }
        cluster.printed = printed;
        cluster
    }

    /// Its lines up to one that contains `part`.
    pub(crate) fn read_to(&mut self, part: &str) -> Vec<String> {
        let mut seen = Vec::new();
        while !seen.last().is_some_and(|line: &String| line.contains(part)) {
            match self.lines.recv_timeout(DEADLINE) {
                Ok(line) => seen.push(line),
                Err(error) => panic!("no line with {part:?} ({error}), only:\n{}", seen.join("\n")),
            }
        }
        seen
    }

    pub(crate) fn type_in(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(pid_of(self.child.id()), signal).unwrap();
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|(_, _, pid)| *pid).collect()
    }

    /// Runs a client command against node `nth`.
    pub(crate) fn ask(&self, nth: usize, args: &[&str]) -> (i32, String, String) {
        run(args, &[("QUORATE_URL", &self.nodes[nth].1)])
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
