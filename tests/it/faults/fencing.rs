//! A resource that checks fencing tokens: whatever happens to holders of a lock and to nodes, it never serves a late holder after its
//! successor, and never refuses the one that has the lock.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Child;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use crate::cli::lock::{end, start, urls};
use crate::support::command::pid_of;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::turns;

/// What the resource knows, and what it has done.
#[derive(Default)]
struct Fence {
    /// The highest token that it has seen, and whose that is.
    newest: (u64, u32),
    /// Tokens and their holders, in order.
    served: Vec<(u64, u32)>,
    refused: Vec<(u64, u32)>,
}

impl Fence {
    /// Serves a holder unless it has seen a higher token. Two holders with one token it could not tell apart.
    fn admit(&mut self, token: u64, holder: u32) -> bool {
        let is_served = token > self.newest.0 || (token, holder) == self.newest;
        if is_served {
            self.newest = (token, holder);
        }
        let list = if is_served { &mut self.served } else { &mut self.refused };
        list.push((token, holder));
        is_served
    }
}

/// The resource, on a port of its own. It answers each line, `TOKEN HOLDER`, with `served` or `refused`.
struct Resource {
    port: u16,
    fence: Arc<Mutex<Fence>>,
}

impl Resource {
    fn start() -> Resource {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (port, fence) = (listener.local_addr().unwrap().port(), Arc::<Mutex<Fence>>::default());
        let shared = fence.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let fence = shared.clone();
                thread::spawn(move || serve(stream, &fence));
            }
        });
        Resource { port, fence }
    }

    /// A command that uses the resource `times` times, or for ever, and ends with exit code 9 if it is refused and `is_strict`.
    fn user(&self, times: &str, is_strict: bool) -> String {
        let refused = if is_strict { "exit 9" } else { "true" };
        format!(
            "exec bash -c 'exec 3<>/dev/tcp/127.0.0.1/{}; {times} do echo \"$QUORATE_FENCING_TOKEN $$\" >&3; \
             read -r answer <&3; [ \"$answer\" = served ] || {refused}; sleep 0.02; done'",
            self.port
        )
    }

    /// Waits until it has served so many requests, and returns the last.
    fn wait_served(&self, count: usize) -> (u64, u32) {
        until("it is used", || {
            let fence = self.fence.lock();
            fence.served.get(count - 1).copied().ok_or_else(|| format!("{:?}", fence.refused))
        })
    }
}

fn serve(stream: TcpStream, fence: &Mutex<Fence>) {
    let mut answers = stream.try_clone().unwrap();
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let (token, holder) = line.split_once(' ').unwrap();
        let is_served = fence.lock().admit(token.parse().unwrap(), holder.parse().unwrap());
        if answers.write_all(if is_served { b"served\n" } else { b"refused\n" }).is_err() {
            return;
        }
    }
}

#[test]
fn whoever_has_the_lock_is_served_while_leaders_are_killed() {
    turns::take_a_core();
    let mut members = Members::started(3, &[]);
    let (resource, urls) = (Resource::start(), urls(&members));
    let uses = resource.user("for nth in $(seq 25);", true);
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for _ in 0..3 {
                    let (code, said) = end(start(&urls, &["--ttl", "9s"], &uses));
                    assert_eq!(code, 0, "{said}");
                }
            });
        }
        for round in 1..3 {
            resource.wait_served(round * 50);
            let leader = members.leader();
            members.kill(&[leader]);
            members.restart(&[leader]);
            members.wait_voters(3);
        }
    });
    let fence = resource.fence.lock();
    assert_eq!((fence.served.len(), &*fence.refused), (9 * 25, &[][..]));
}

/// Keeps out a restarted leader that gives the next holder a token which is not above that of the last one.
#[test]
fn tokens_grow_when_a_fixed_leader_restarts() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let (resource, urls) = (Resource::start(), urls(&cluster));
    let uses = resource.user("while true;", true);
    let holder = start(&urls, &["--ttl", "9s"], &uses);
    let first = resource.wait_served(1);
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    let successor = start(&urls, &["--ttl", "9s"], &uses);
    let served = resource.fence.lock().served.len();
    assert_eq!(resource.wait_served(served + 2), first, "it has kept the lock");
    stop(holder);
    let next = until("the successor comes", || {
        let fence = resource.fence.lock();
        let others = fence.refused.iter().chain(fence.served.last()).find(|other| **other != first);
        others.copied().ok_or_else(|| "only the first holder does".to_owned())
    });
    assert!(next.0 > first.0, "{next:?} after {first:?}");
    stop(successor);
    let fence = resource.fence.lock();
    assert!(fence.refused.is_empty(), "{:?}", fence.refused);
}

/// A holder stops, as a machine does that is suspended, and goes on when its successor is at work.
fn check_frozen_holder(cluster: &Cluster) {
    let (resource, urls) = (Resource::start(), urls(cluster));
    let holder = start(&urls, &["--ttl", "2s"], &resource.user("while true;", false));
    let (token, command) = resource.wait_served(1);
    let both = |signal| [holder.id(), command].map(|id| kill_process(pid_of(id), signal).unwrap());
    both(Signal::STOP);
    let _awake = Awake([holder.id(), command]);
    let served = resource.fence.lock().served.len();
    let successor = start(&urls, &["--ttl", "2s"], &resource.user("while true;", true));
    let next = resource.wait_served(served + 2);
    assert!(next.0 > token, "{next:?} after {token}");
    // Its command wakes up first, and knows nothing.
    kill_process(pid_of(command), Signal::CONT).unwrap();
    let refused = until("the late holder is refused", || {
        resource.fence.lock().refused.first().copied().ok_or_else(|| "it does not come".to_owned())
    });
    assert_eq!(refused, (token, command));
    kill_process(pid_of(holder.id()), Signal::CONT).unwrap();
    let (code, said) = end(holder);
    assert!([137, 143].contains(&code), "{code}: {said}");
    let served = resource.fence.lock().served.len();
    resource.wait_served(served + 10);
    stop(successor);
    let fence = resource.fence.lock();
    assert!(fence.refused.iter().all(|refused| *refused == (token, command)), "{:?}", fence.refused);
    assert!(fence.served.is_sorted_by_key(|(token, _)| token), "an old token was served");
}

/// Lets stopped processes continue, also when the test fails: they end by themselves once their cluster is gone.
struct Awake([u32; 2]);

impl Drop for Awake {
    fn drop(&mut self) {
        for id in self.0 {
            let _ = kill_process(pid_of(id), Signal::CONT);
        }
    }
}

fn stop(holder: Child) {
    kill_process(pid_of(holder.id()), Signal::TERM).unwrap();
    let (code, said) = end(holder);
    assert_eq!(code, 143, "it was served until it was stopped: {said}");
}

#[test]
fn a_frozen_holder_is_refused_in_quorum_mode() {
    check_frozen_holder(&Cluster::start(2, 1, &[]));
}

#[test]
fn a_frozen_holder_is_refused_in_raft_mode() {
    check_frozen_holder(&Members::started(3, &[]));
}

/// Takes the lock `job` with a lease, as clients do that have no `quorate lock`. Returns the lease, and the token if the lock was free.
fn take_with_lease(node: &Process) -> Result<(Value, u64), String> {
    let lease = node.post("/lease", &json!({"ttl": "2s"}))?;
    let Some(name) = lease.body["lease"].as_str() else { return Err(format!("{lease:?}")) };
    let target = format!("/write?if_version=0&lease={name}");
    let taken = node.post(&target, &json!({"key": "job", "value": "held"}))?;
    if taken.status == 200 {
        return Ok((json!({"lease": name}), taken.body["version"].as_u64().unwrap()));
    }
    node.post("/lease/revoke", &json!({"lease": name}))?;
    Err(format!("{taken:?}"))
}

#[test]
fn a_holder_whose_lease_has_ended_is_refused() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let node = (leader + 1) % 3;
    let mut fence = Fence::default();
    let (lease, token) = until("the lock is free", || take_with_lease(&members.nodes[node]));
    assert!(fence.admit(token, 1));
    // It is not kept alive. The next leader lets it live for its whole time, and not longer.
    members.kill(&[leader]);
    let (_, next) = until("the lock is free again", || take_with_lease(&members.nodes[node]));
    assert!(fence.admit(next, 2), "{next} after {token}");
    assert!(!fence.admit(token, 1), "{next} after {token}");
    let kept = members.nodes[node].post("/lease/keep_alive", &lease).unwrap();
    assert_eq!((kept.status, &kept.body["error"]), (404, &json!("lease_not_found")));
}
