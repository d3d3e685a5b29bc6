//! The binary as a command: its output, its exit code, and its end.

use std::io::Read;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Pid;

use super::processes::{PROGRAM, TOKEN};

/// Long enough for a loaded machine, short enough to notice a hang.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The binary with an environment of its own: nothing of the test's shell gets in.
pub(crate) fn quorate(args: &[&str], env: &[(&str, &str)]) -> Command {
    super::signals::reset_for_children();
    let mut command = Command::new(PROGRAM);
    command.args(args).env_clear().envs(env.iter().copied()).stdin(Stdio::null());
    command
}

/// Runs it to its end with the nodes' `CLUSTER_TOKEN`.
pub(crate) fn run_as_admin(args: &[&str]) -> Output {
    quorate(args, &[("CLUSTER_TOKEN", TOKEN)]).output().unwrap()
}

/// Runs it to its end.
pub(crate) fn run(args: &[&str], env: &[(&str, &str)]) -> (i32, String, String) {
    let mut child =
        quorate(args, env).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
    let (mut stdout, mut stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let out = std::thread::spawn(move || text_of(&mut stdout));
    let err = std::thread::spawn(move || text_of(&mut stderr));
    let code = exit_code(&mut child);
    (code, out.join().unwrap(), err.join().unwrap())
}

pub(crate) fn text_of(stream: &mut impl Read) -> String {
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    String::from_utf8_lossy_owned(bytes)
}

/// Waits for the end of a child; kills it and fails when it does not come.
pub(crate) fn exit_code(child: &mut Child) -> i32 {
    let mut status = None;
    let ended = wait_until(|| {
        status = child.try_wait().unwrap();
        status.is_some()
    });
    if !ended {
        let _ = child.kill();
        let _ = child.wait();
        panic!("the command did not end within {DEADLINE:?}");
    }
    status.and_then(|status| status.code()).unwrap_or(-1)
}

pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if condition() {
            return true;
        }
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn pid_of(id: u32) -> Pid {
    Pid::from_raw(id.cast_signed()).expect("a process id is not 0")
}

/// Kills what a failed test leaves behind.
pub(crate) struct Guard(pub(crate) Child);

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
