//! The follower: it stores what the leader sends, and counts as complete once it holds a whole store of the current epoch.
//!
//! [`state`] decides what a message changes, and does no I/O. `node` puts it behind a lock, answers messages and reads, and
//! lets reads wait for versions that have not arrived yet. `disk` keeps the state across restarts.

mod disk;
mod node;
pub(crate) mod state;

pub use disk::DiskSettings;
pub use node::FollowerNode;
