//! A child and all that descends from it, whichever process group, session or user it has moved to.
//!
//! This process becomes a subreaper, so orphans become its children and nothing leaves the tree. `/proc` says who is in it.

use std::collections::{HashMap, HashSet};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

/// The pause between two rounds of SIGKILL.
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// It reaps every child of this process, so there can be only one, and no `tokio::process` next to it.
pub(super) struct ProcessTree {
    child: Pid,
    /// Set once the child is reaped. From then on its id may be that of another process.
    status: Option<ExitStatus>,
    exits: unix::Signal,
    /// Children from before: those of a shell that has become this process with `exec`.
    inherited: HashSet<Pid>,
    /// Processes that have got SIGTERM. A second one could interrupt their cleanup.
    terminated: HashSet<Pid>,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command) -> io::Result<ProcessTree> {
        let exits = unix::signal(SignalKind::child())?;
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let inherited = match wait(WaitOptions::NOHANG) {
            Err(Errno::CHILD) => HashSet::new(),
            _ => branches().iter().map(|branch| branch[0]).collect(),
        };
        let child = Pid::from_child(&command.spawn()?);
        Ok(ProcessTree { child, status: None, exits, inherited, terminated: HashSet::new() })
    }

    /// Waits until the child has ended, and reaps orphans meanwhile.
    pub(super) async fn wait(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            self.exits.recv().await;
        }
    }

    /// Sends SIGTERM to what the child has left behind, and waits until all of it has ended.
    pub(super) async fn drain(&mut self) {
        while self.reap() {
            let branches = self.branches();
            if branches.is_empty() && !self.inherited.is_empty() {
                return;
            }
            // What a process starts after its own SIGTERM is its cleanup.
            for branch in branches {
                if !self.terminated.contains(&branch[0]) {
                    self.send(branch, Signal::TERM);
                }
            }
            self.exits.recv().await;
        }
    }

    /// Kills all of them. Returns those that this user may not kill.
    pub(super) async fn kill(&mut self) -> Vec<Pid> {
        let mut survivors = None;
        // One round may miss a process that is being forked.
        while self.reap() {
            let found = self.branches().concat();
            self.signal_child(Signal::KILL);
            let is_denied = |pid: &Pid| kill_process(*pid, Signal::KILL) == Err(Errno::PERM);
            let denied: Vec<Pid> = found.iter().copied().filter(is_denied).collect();
            let is_settled = denied.len() == found.len();
            if is_settled && let Some(survivors) = survivors {
                return survivors;
            }
            survivors = is_settled.then_some(denied);
            sleep(KILL_PAUSE).await;
        }
        Vec::new()
    }

    /// Returns false if the child has ended.
    pub(super) fn signal_child(&self, signal: Signal) -> bool {
        self.status.is_none() && kill_process(self.child, signal).is_ok()
    }

    pub(super) fn signal_all(&mut self, signal: Signal) {
        let all = self.branches().concat();
        // Without `/proc` only the child is known.
        if !all.contains(&self.child) {
            self.signal_child(signal);
        }
        self.send(all, signal);
    }

    fn send(&mut self, pids: Vec<Pid>, signal: Signal) {
        for pid in pids {
            // It may have ended, or be another user's: `kill` reports that.
            let _ = kill_process(pid, signal);
            if signal == Signal::TERM {
                self.terminated.insert(pid);
            }
        }
    }

    /// Returns true if this process still has children.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    self.inherited.remove(&pid);
                    if pid == self.child {
                        self.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
                    }
                }
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    fn branches(&self) -> Vec<Vec<Pid>> {
        branches().into_iter().filter(|branch| !self.inherited.contains(&branch[0])).collect()
    }
}

/// For each living child of this process: the child and its descendants, parents first.
fn branches() -> Vec<Vec<Pid>> {
    let Some(own) = Process::read("self") else { return Vec::new() };
    let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
    let names = fs::read_dir("/proc").into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    for process in names.filter(|name| name.parse::<u32>().is_ok()).filter_map(|name| Process::read(&name)) {
        children.entry(process.parent).or_default().push(process);
    }
    let roots = children.remove(&own.ids[0]).unwrap_or_default();
    let branch = |root: Process| {
        let (mut pids, mut open) = (Vec::new(), vec![root]);
        while let Some(process) = open.pop() {
            pids.extend(process.ids.get(own.ids.len() - 1).and_then(|id| Pid::from_raw(*id)));
            open.extend(children.remove(&process.ids[0]).unwrap_or_default());
        }
        pids
    };
    roots.into_iter().map(branch).filter(|pids| !pids.is_empty()).collect()
}

/// A living process as `/proc` shows it.
struct Process {
    /// Its id in the pid namespace of `/proc`, which may be an outer one, and in each namespace below that.
    ids: Vec<i32>,
    /// In the namespace of `/proc`.
    parent: i32,
}

impl Process {
    fn read(name: &str) -> Option<Process> {
        // Its name may be any bytes.
        let status = fs::read(format!("/proc/{name}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        // A process whose first thread has ended shows as a zombie too.
        if field("State:")?.starts_with('Z') && field("Threads:").is_none_or(|threads| threads == "1") {
            return None;
        }
        let ids = field("NSpid:").or_else(|| field("Pid:"))?.split_whitespace();
        let ids: Vec<i32> = ids.map(|id| id.parse().ok()).collect::<Option<_>>()?;
        Some(Process { ids, parent: field("PPid:")?.parse().ok()? }).filter(|process| !process.ids.is_empty())
    }
}
