//! The memory that the system gives this process.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};
use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System};

use super::memory::usable;

/// The least of the RAM, the limits of this process's cgroup and its parents (v1 or v2), and its resource limits. Swap does not count.
pub(super) fn available_memory() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| {
        let mut system = System::new().ok();
        let (ram, cgroup) = (system.as_mut().and_then(ram), system.as_mut().and_then(cgroup_limit));
        let rlimits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
        let least = [ram, cgroup].into_iter().chain(rlimits).flatten().min();
        least.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX)
    });
    *BYTES
}

/// The `MAX_MEMORY_BYTES` of each of that many nodes which this process starts.
pub(crate) fn memory_of_each(nodes: usize) -> usize {
    usable(available_memory() / nodes)
}

fn ram(system: &mut System) -> Option<u64> {
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    // 0 if `/proc` is not mounted.
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

fn cgroup_limit(system: &mut System) -> Option<u64> {
    let pid = sysinfo::get_current_pid().ok()?;
    let nothing = ProcessRefreshKind::nothing().without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, nothing);
    // The system's are those of the root of the hierarchy, which in a container is its own cgroup.
    let limits = system.process(pid).and_then(sysinfo::Process::cgroup_limits);
    Some(limits.or_else(|| system.cgroup_limits())?.total_memory)
}
