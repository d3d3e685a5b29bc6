//! The commands that `quorate cluster` takes on its standard input.
//!
//! The cluster must outlive its input: a script closes it, and a shell keeps the terminal from a background job.

use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use tokio::sync::mpsc::{self, Receiver};

/// The pause before a terminal is read again that belongs to another job, or on which Ctrl-D was typed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A longer line is no command, and is read in parts.
const LINE_BYTES_MAX: u64 = 4096;

/// One line, with the name of a node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NodeCommand<'a> {
    Kill(&'a str),
    Start(&'a str),
}

impl NodeCommand<'_> {
    pub(super) fn parse(line: &str) -> Result<NodeCommand<'_>, String> {
        match Vec::from_iter(line.split_whitespace())[..] {
            [verb, name] if verb.eq_ignore_ascii_case("kill") => Ok(NodeCommand::Kill(name)),
            [verb, name] if verb.eq_ignore_ascii_case("start") => Ok(NodeCommand::Start(name)),
            _ => Err("unknown command: type `kill NAME` or `start NAME`, or Ctrl-C to stop".into()),
        }
    }
}

/// The lines of standard input that are not blank. The channel closes at the end of a pipe or a file.
pub(super) fn lines() -> Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    // A thread, because reading a terminal blocks. It ends with the process.
    std::thread::spawn(move || {
        // A background job that reads its terminal is suspended by SIGTTIN, with its whole pipeline. With the signal blocked, the read
        // fails instead.
        if SigSet::from(Signal::SIGTTIN).thread_block().is_err() {
            return;
        }
        loop {
            let mut line = Vec::new();
            match io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                Ok(1..) if line.trim_ascii().is_empty() => {}
                Ok(1..) if sender.blocking_send(String::from_utf8_lossy(&line).into_owned()).is_ok() => {}
                Ok(0) | Err(_) if io::stdin().is_terminal() => std::thread::sleep(RETRY_PAUSE),
                _ => return,
            }
        }
    });
    lines
}
