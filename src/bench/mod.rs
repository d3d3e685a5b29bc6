//! The bench: what each write quorum costs, as a client sees it, and whether anything was lost meanwhile.
//!
//! For each quorum a number of writers write to the leader, each asking for that quorum alone (`?quorum=k`), and their
//! latency is measured. Beside it is the *ideal*: what the delays that the leader injects would take by themselves. What
//! lies between is the cost of the implementation. Then all followers must have reached the leader's version and hold what it
//! holds, keys, values and versions: a benchmark of a store that loses writes measures nothing.
//!
//! ```text
//!  run        every quorum in turn         load       clients, requests, answers, the schedule
//!    turn     one of these turns           progress   how far the run has come
//!    plan     their length (pure)
//!  settings   what is measured, and how    report     table, JSON, page, pictures                  (pure)
//!  nodes      which cluster that is        cost       processor time
//!  health     what nodes report            machine    the machine and the build
//!  converge   waits, fetches               ideal      order statistics                             (pure)
//!    compare  are the stores equal? (pure) others     CPU time of other processes
//! ```
//!
//! In raft mode nothing is delayed, so there is no ideal; the quorum that is measured is a majority's unless others are
//! asked for, and smaller ones are answered as that.
//!
//! The commands start clusters and show the progress; `tools/measure` uses the same load and tables for other systems.
//!
//! # Caveats
//! - The load shares the machine with the nodes, and says what it took. Figures of a busy machine compare only within
//!   one run.
//! - Writers of the closed loop (the default) wait for their answers, so a slow cluster is asked less: an open loop is for
//!   the question how long a write takes at a given load.
//! - Against a cluster that others write to, the followers may never be seen at the leader's version.

mod compare;
mod converge;
pub mod cost;
#[cfg(test)]
pub(crate) mod fake;
mod health;
pub mod ideal;
pub mod load;
pub mod machine;
mod nodes;
mod others;
mod plan;
mod progress;
pub mod report;
mod run;
mod settings;
mod turn;

use std::time::Duration;

#[cfg(test)]
pub(crate) use converge::Convergence;
pub(crate) use nodes::MeasuredNodes;
pub(crate) use progress::BenchProgress;
pub(crate) use report::{PAGE, Report};
pub(crate) use run::measure;
pub(crate) use settings::{Settings, TimePlan};

/// The time that a node has to answer a question about itself, or for a page of its keys.
pub(crate) const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
