//! A command on a pseudo-terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;
use std::sync::Arc;

use nix::pty::{Winsize, openpty};
use parking_lot::Mutex;

use super::command::{Guard, wait_until};

pub(crate) struct Terminal {
    pub(crate) child: Guard,
    keyboard: File,
    shown: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    pub(crate) fn run(command: &mut Command, columns: u16) -> Terminal {
        super::signals::reset_for_children();
        let pty =
            openpty(&Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
        let side = || pty.slave.try_clone().unwrap();
        let child = Guard(command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap());
        let (keyboard, shown) = (File::from(pty.master), Arc::<Mutex<Vec<u8>>>::default());
        let (mut screen, seen) = (keyboard.try_clone().unwrap(), shown.clone());
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = screen.read(&mut bytes) {
                seen.lock().extend(&bytes[..count]);
            }
        });
        Terminal { child, keyboard, shown }
    }

    /// Returns all output so far, once it contains `part`.
    pub(crate) fn wait_for(&self, part: &str) -> String {
        let shown = || String::from_utf8_lossy(&self.shown.lock()).into_owned();
        assert!(wait_until(|| shown().contains(part)), "no {part:?} in\n{}", shown());
        shown()
    }

    pub(crate) fn type_in(&mut self, text: &str) {
        self.keyboard.write_all(text.as_bytes()).unwrap();
    }
}
