//! Writers that go on while nodes are stopped and started, and remember what they were told.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::processes::{Client, Cluster, Process, Silence, TIME_LIMIT, say, until};

const WRITERS: usize = 16;
/// Writes that must be acknowledged between two steps.
const WRITES_PER_STEP: usize = 500;

/// What the writers were told. Every write has a key of its own, and is sent once.
#[derive(Default)]
struct Told {
    acknowledged: BTreeMap<String, u64>,
    unknown: BTreeSet<String>,
}

pub(crate) struct Writers {
    told: Arc<Mutex<Told>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    pub(crate) fn start(nodes: &[Process]) -> Writers {
        let (told, is_over) = <(Arc<Mutex<Told>>, Arc<AtomicBool>)>::default();
        let spawn = |writer: usize| {
            let (addr, told, is_over) = (nodes[writer % nodes.len()].addr(), told.clone(), is_over.clone());
            thread::spawn(move || keep_writing(writer, addr, &told, &is_over))
        };
        Writers { threads: (0..WRITERS).map(spawn).collect(), told, is_over }
    }

    pub(crate) fn wait_for_progress(&self) {
        let count = || self.told.lock().acknowledged.len();
        let goal = count() + WRITES_PER_STEP;
        until(
            "writes succeed",
            || if count() >= goal { Ok(()) } else { Err(format!("{} of {goal}", count())) },
        );
    }

    /// Stops, and checks these nodes against what the writers were told. Returns the versions that their keys have.
    pub(crate) fn check(mut self, cluster: &Cluster, nodes: &[usize], what: &str) -> BTreeSet<u64> {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        let Told { acknowledged, unknown } = &*self.told.lock();
        let data = cluster.converged(nodes);
        for (key, version) in acknowledged {
            assert_eq!(
                data.get(key).map(|held| held.0),
                Some(*version),
                "{what}: {key} was lost or applied again"
            );
        }
        let written = || data.iter().filter(|(key, _)| key.starts_with("w/"));
        for (key, _) in written() {
            assert!(
                acknowledged.contains_key(key) || unknown.contains(key),
                "{what}: {key} was rejected, and is stored"
            );
        }
        let versions: BTreeSet<u64> = written().map(|(_, held)| held.0).collect();
        assert_eq!(versions.len(), written().count(), "{what}: a version was used twice");
        say(&format!("{what}: {} writes acknowledged, {} unknown", acknowledged.len(), unknown.len()));
        versions
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn keep_writing(writer: usize, addr: SocketAddr, told: &Mutex<Told>, is_over: &AtomicBool) {
    let mut client = Client::new(addr, TIME_LIMIT);
    for number in (0..50_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let key = format!("w/{writer}/{number}");
        match client.send("POST", "/write", Some(&format!(r#"{{"key":"{key}","value":{number}}}"#))) {
            Ok(response) if response.status == 200 => {
                told.lock().acknowledged.insert(key, response.body["version"].as_u64().unwrap());
                continue;
            }
            Ok(response) if response.status == 503 => {}
            Err(Silence::NotSent(_)) => {}
            _ => drop(told.lock().unknown.insert(key)),
        }
        thread::sleep(Duration::from_millis(20));
    }
}
