//! What the clients of a raft cluster notice of a rolling restart.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate::bench::report::table::markdown;

use crate::failover::{leader, millis, start};
use crate::peers::{self, Cluster, Peer, Programs};
use crate::report::with_spread;

/// The time under load before each stop.
const SETTLING: Duration = Duration::from_millis(300);

/// A kind of client, and the request that it repeats.
struct Client {
    name: &'static str,
    send: fn(SocketAddr) -> std::io::Result<String>,
}

const WRITER: Client = Client {
    name: "writer",
    send: |member| peers::send(member, "POST", "/write", r#"{"key":"k","value":1}"#),
};
const READER: Client = Client {
    name: "linearizable reader",
    send: |member| peers::get(member, "/read?key=k&consistency=linearizable"),
};
const CLIENTS: [Client; 2] = [READER, WRITER];

/// What clients have noticed.
#[derive(Clone, Copy, Default)]
struct Noticed {
    longest_wait: Duration,
    failures: usize,
}

impl Noticed {
    fn merge(self, other: Noticed) -> Noticed {
        Noticed {
            longest_wait: self.longest_wait.max(other.longest_wait),
            failures: self.failures + other.failures,
        }
    }
}

impl Client {
    /// Sends requests to the first of two members, and to the second each one that the first does not serve.
    fn run(&self, members: [SocketAddr; 2], is_over: &AtomicBool) -> Noticed {
        let serves = |member| (self.send)(member).is_ok_and(|response| response.starts_with("HTTP/1.1 200"));
        let mut noticed = Noticed::default();
        while !is_over.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let is_served = members.into_iter().any(serves);
            noticed =
                noticed.merge(Noticed { longest_wait: begun.elapsed(), failures: usize::from(!is_served) });
        }
        noticed
    }
}

/// A table of the longest wait of each kind of client, in each of `count` rolling restarts.
pub(super) fn table(programs: &Programs, count: usize) -> Result<String, String> {
    let mut cluster = start(Peer::Raft, programs)?;
    (WRITER.send)(cluster.leader).map_err(|error| format!("the first write has failed: {error}"))?;
    let restarts: Vec<_> = (0..count).map(|_| restart_under_load(&mut cluster)).collect::<Result<_, _>>()?;

    let mut table = vec![["client", "longest wait, ms", "failed requests"].map(str::to_owned).to_vec()];
    for (nth, client) in CLIENTS.iter().enumerate() {
        let waits = restarts.iter().map(|noticed| millis(noticed[nth].longest_wait));
        let failures: usize = restarts.iter().map(|noticed| noticed[nth].failures).sum();
        table.push(vec![client.name.to_owned(), with_spread(waits), failures.to_string()]);
    }
    Ok(markdown(&table))
}

/// Returns what each of [`CLIENTS`] has noticed, with one of them at each member.
fn restart_under_load(cluster: &mut Cluster) -> Result<[Noticed; 2], String> {
    let is_over = &AtomicBool::new(false);
    let pairs = [0, 1, 2].map(|nth| [cluster.address(nth), cluster.address((nth + 1) % 3)]);
    thread::scope(|threads| {
        let clients = CLIENTS
            .each_ref()
            .map(|client| pairs.map(|members| threads.spawn(move || client.run(members, is_over))));
        let restarted = restart_all(cluster);
        is_over.store(true, Ordering::Relaxed);
        restarted?;

        Ok(clients.map(|of_one_kind| {
            let noticed = of_one_kind.map(|thread| thread.join().expect("a client does not panic"));
            noticed.into_iter().fold(Noticed::default(), Noticed::merge)
        }))
    })
}

/// Restarts the leader first, so that its successor has to hand over too.
fn restart_all(cluster: &mut Cluster) -> Result<(), String> {
    let first = leader(Peer::Raft, cluster)?;
    for nth in (0..3).map(|nth| (first + nth) % 3) {
        thread::sleep(SETTLING);
        cluster.stop(nth)?;
        cluster.restart(&[nth])?;
        cluster.wait_until_ready()?;
    }
    Ok(())
}
