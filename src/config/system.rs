//! The memory that the system gives this process.

use std::fs::read_to_string;
use std::path::Path;
use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};
use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System};

use super::memory::usable;

/// The least of the RAM, the limits of this process's cgroup and its parents (v1 or v2), and its resource limits. Swap does not count.
pub(crate) fn available_memory() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| {
        let mut system = System::new().ok();
        let (ram, cgroup) = (system.as_mut().and_then(ram), system.as_mut().and_then(cgroup_limit));
        let rlimits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
        let least = [ram, cgroup, inherited_limit(Path::new("/"))].into_iter().chain(rlimits).flatten().min();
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

/// The least `memory.max` above this process's cgroup. sysinfo gives up if that group itself has no memory controller.
fn inherited_limit(root: &Path) -> Option<u64> {
    let groups = read_to_string(root.join("proc/self/cgroup")).ok()?;
    let own = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let limit = |group| read_to_string(root.join("sys/fs/cgroup").join(group).join("memory.max")).ok();
    own.ancestors().filter_map(|group| limit(group)?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_a_memory_controller_has_the_limit_of_its_parents() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("proc/self/cgroup", "1:name=systemd:/\n0::/a/b/own\n"),
            ("sys/fs/cgroup/a/memory.max", "4096\n"),
            ("sys/fs/cgroup/a/b/memory.max", "max\n"),
        ] {
            std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), text).unwrap();
        }
        assert_eq!(inherited_limit(root.path()), Some(4096));
    }
}
