//! The membership of the cluster: how nodes join, move and are removed.
//!
//! The list of members is an entry of the log like any other. Two lists that are changed at the same time could each have a
//! majority of its own, and so a leader of its own. Hence the leader adds or removes one voter at a time, so that
//! every old majority overlaps every new one, and only after it has committed an entry of its own term. That
//! takes a single entry. Leaders before 0.6.0 use joint consensus, and `upkeep` finishes a change that one began.
//!
//! ```text
//!  a node without data                        the leader
//!  joining ─────── POST /raft/join ─────────▶ admission: a queue, one node at a time
//!    ▲                                          1. a learner: it gets the log and does not vote
//!    │                                          2. it has caught up
//!    └── POST /raft/invite ◀── operator         3. a voter
//! ```
//!
//! A node repeats its request until it votes, so no node has to remember requests: whichever node leads then handles
//! the next one. The same request records the new address of a member that has moved.
//!
//! | file | what it does |
//! |---|---|
//! | `bootstrap` | decides which node without data forms the cluster |
//! | `founding` | lets a node without `PEERS` listen for its old cluster before it founds one |
//! | `named` | finds the nodes of `PEERS`, which may be one DNS name |
//! | `discovery` | greets other nodes, to find members that have moved or run twice |
//! | `joining` | asks to join, on the node that does not belong to the cluster yet |
//! | `admission` | takes these requests, on the leader |
//! | `newcomers` | keeps a node that replaces nobody a learner while a voter is down |
//! | `upkeep` | corrects the list, on the leader: replaced members, dead learners, unfinished changes |
//! | `replicas` | the rules for read replicas, which stop at step 1 |
//! | `operator` | adds and removes members on request |
//! | `changes` | commits one change of the list |
//! | `majority` | rejects a change after which no majority would respond |
//! | `status` | whether this node may serve its data |
//! | `transfer` | transfers the leadership |
//!
//! # Caveats
//!
//! A node that comes back with an empty folder is another member, with another storage id. The member whose name and
//! address it has taken over has lost its data for good, and is removed once the new one votes. Until then it counts
//! for the majority, and the new one is not ready with `sync`.

mod admission;
pub(crate) mod bootstrap;
mod changes;
mod cluster_name;
pub(crate) mod discovery;
mod founding;
mod joining;
mod majority;
mod named;
mod newcomers;
mod operator;
pub(super) mod replicas;
mod status;
pub(crate) mod transfer;
mod upkeep;

pub(super) use admission::Admission;
pub(super) use founding::{record_displacement, resume_displacement, wait_for_founding};
pub(super) use joining::{check_still_member, join};
pub(super) use operator::{add_member, member_to_change, remove_member};
pub(super) use status::{check_complete, check_replacement, check_status};
pub(super) use upkeep::track_addresses;
