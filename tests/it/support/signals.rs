//! Children begin with default signals, however the tests were started.
//!
//! `nohup` ignores SIGHUP, and a script ignores SIGINT and SIGQUIT for its background jobs. `exec` keeps a signal ignored, but resets one
//! that is caught. So the test program catches those that it ignores, and still does nothing about them.

use std::sync::{Arc, Once};

use nix::sys::signal::{SigSet, Signal};

/// Holds for every child that this thread starts from now on. The harness calls it for each cluster and command.
pub(crate) fn reset_for_children() {
    static CAUGHT: Once = Once::new();
    CAUGHT.call_once(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        let mask = u64::from_str_radix(mask.trim(), 16).unwrap();
        // The standard library ignores SIGPIPE itself, and resets it for children.
        let signals =
            Signal::iterator().filter(|signal| *signal != Signal::SIGPIPE).map(|signal| signal as i32);
        for ignored in signals.filter(|signal| (mask >> (signal - 1)) & 1 == 1) {
            signal_hook::flag::register(ignored, Arc::default()).unwrap();
        }
    });
    SigSet::empty().thread_set_mask().unwrap();
}
