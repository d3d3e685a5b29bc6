//! Shares the cores among the tests that run at a time.
//!
//! Most clusters only wait, so there are more test threads than cores (`.cargo/config.toml`), and a cluster takes one of
//! several turns per core. A test keeps its turns until its thread ends.

use std::cell::RefCell;
use std::sync::LazyLock;
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

const TURNS_PER_CORE: usize = 4;

static TOTAL: LazyLock<usize> =
    LazyLock::new(|| TURNS_PER_CORE * thread::available_parallelism().map_or(1, usize::from));
/// First come, first served: a test that wants many turns is not starved by those that want one.
static TURNS: LazyLock<Semaphore> = LazyLock::new(|| {
    // The usual soft limit of 1,024 descriptors is too low for the tests that run at a time.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    Semaphore::new(*TOTAL)
});

thread_local! {
    static HELD: RefCell<Option<SemaphorePermit<'static>>> = const { RefCell::new(None) };
}

/// For a cluster that mostly waits. Every cluster of the harness takes it.
pub(crate) fn take_one() {
    take(1);
}

/// For a test under load. `Load` takes it.
pub(crate) fn take_a_core() {
    take(TURNS_PER_CORE);
}

/// For a test that compares times.
pub(crate) fn take_all() {
    take(*TOTAL);
}

fn take(count: usize) {
    // Only a test's own thread has a name. Those that it spawns run on its turns.
    if thread::current().name().is_none() {
        return;
    }
    HELD.with_borrow_mut(|held| {
        if held.as_ref().is_none_or(|held| held.num_permits() < count) {
            // Two tests that each held some turns and waited for more could wait forever.
            *held = None;
            let turns = tokio::task::unconstrained(TURNS.acquire_many(count as u32));
            *held = Some(futures::executor::block_on(turns).unwrap());
        }
    });
}
