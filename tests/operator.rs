//! What a seeded operator does to a cluster that tolerates one failure. The simulation and the real nodes share it.
//!
//! Nodes are numbered, and those that are not members are spare machines. After each step the operator waits for
//! the gate with all members, and for nothing else.

/// The members and the spare machines together.
pub const MACHINES: usize = 6;
/// The members at the start. A write needs two of them.
pub const MEMBERS_MIN: usize = 3;
const MEMBERS_MAX: usize = 4;

/// One step between two gates.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// A member is stopped, and started on its directory.
    Restart(usize),
    /// A member is stopped, and started empty.
    Replace(usize),
    /// An empty machine is started.
    Add(usize),
    /// A member is stopped for good. If the gate stays shut, the operator takes it out of the cluster.
    Retire(usize),
    /// The same, but an empty machine is started right after the stop.
    Exchange { old: usize, new: usize },
}

impl Step {
    /// Draws a step, and changes `members` to what they are after it.
    pub fn draw(rng: &mut fastrand::Rng, members: &mut Vec<usize>) -> Step {
        let old = members[rng.usize(..members.len())];
        let spare = Vec::from_iter((0..MACHINES).filter(|machine| !members.contains(machine)));
        let new = spare[rng.usize(..spare.len())];

        let step = match rng.u8(..4) {
            0 => return Step::Restart(old),
            1 => return Step::Replace(old),
            2 => Step::Exchange { old, new },
            _ if members.len() < MEMBERS_MAX => Step::Add(new),
            _ => Step::Retire(old),
        };
        members.retain(|member| Some(*member) != step.retired());
        members.extend(step.started());
        step
    }

    /// The node that is stopped first.
    pub fn stopped(self) -> Option<usize> {
        match self {
            Step::Restart(node) | Step::Replace(node) => Some(node),
            _ => self.retired(),
        }
    }

    /// The node that is started then. Unless it is restarted, it is empty.
    pub fn started(self) -> Option<usize> {
        match self {
            Step::Restart(node)
            | Step::Replace(node)
            | Step::Add(node)
            | Step::Exchange { new: node, .. } => Some(node),
            Step::Retire(_) => None,
        }
    }

    /// The node that does not return.
    pub fn retired(self) -> Option<usize> {
        match self {
            Step::Retire(old) | Step::Exchange { old, .. } => Some(old),
            _ => None,
        }
    }
}
