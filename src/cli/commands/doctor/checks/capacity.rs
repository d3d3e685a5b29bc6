//! How full the disks and the stores are.

use super::{gather, no_response_to, size};
use crate::cli::commands::doctor::report::{Check, Finding, Level};
use crate::cli::commands::doctor::survey::{Node, Survey};

/// The use from which a disk or a store is a warning, and bad.
const USED_PERCENT: (f64, f64) = (80.0, 95.0);

/// In bytes.
struct Usage {
    used: f64,
    /// What the node will take in addition without any further key.
    needed: f64,
    total: f64,
}

impl Usage {
    fn percent(&self) -> f64 {
        self.percent_of(self.used + self.needed)
    }

    fn percent_of(&self, bytes: f64) -> f64 {
        (bytes * 100.0 / self.total.max(1.0)).floor()
    }

    fn text(&self) -> String {
        let free = size((self.total - self.used).max(0.0));
        let now = format!("{} % full, {free} of {} free", self.percent_of(self.used), size(self.total));
        match self.percent() > self.percent_of(self.used) {
            true => format!("{now}; {} % with the {} that snapshots need", self.percent(), size(self.needed)),
            false => now,
        }
    }
}

pub(super) fn disk(survey: &Survey) -> Check {
    let (usages, findings) = gather(survey, |own| {
        if !own.health.has_disk() {
            return Ok(None);
        }
        let metrics = own.metrics.as_ref().ok_or_else(|| no_response_to("/metrics"))?;
        let gauge = |name| {
            let missing =
                || Finding::unchecked("its metrics have no disk space", "Check whether that disk hangs.");
            metrics.gauge(name).ok_or_else(missing)
        };
        let total = gauge("quorate_disk_size_bytes")?;
        let free = gauge("quorate_disk_available_bytes")?;
        let needed = gauge("quorate_disk_needed_bytes")?;
        Ok(Some(Usage { used: total - free, needed, total }))
    });
    if usages.is_empty() && findings.is_empty() {
        return Check::new("disk", Some("no node has a data directory".into()), findings);
    }
    judge("disk", &usages, findings, "Free or enlarge the disk with DATA_DIR: a node stops when it is full.")
}

pub(super) fn store(survey: &Survey) -> Check {
    let (usages, findings) = gather(survey, |own| {
        let store = own.details.store;
        Ok(Some(Usage { used: store.bytes as f64, needed: 0.0, total: store.max_bytes as f64 }))
    });
    judge("store", &usages, findings, "Delete keys, or raise MAX_STORE_BYTES on all nodes.")
}

fn judge(name: &'static str, usages: &[(&Node, Usage)], mut findings: Vec<Finding>, advice: &str) -> Check {
    findings.extend(usages.iter().map(|(node, usage)| {
        Finding::new(Level::of(usage.percent(), USED_PERCENT), usage.text(), advice).at(node.name())
    }));
    let fullest = usages.iter().max_by(|one, other| one.1.percent().total_cmp(&other.1.percent()));
    Check::new(
        name,
        fullest.map(|(node, usage)| format!("at most {} ({})", usage.text(), node.name())),
        findings,
    )
}
