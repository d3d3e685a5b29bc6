"""Runs scripts/public_api.py on a small crate: breaking edits must fail and compatible ones must pass."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "scripts/public_api.py"
MANIFEST = '[package]\nname = "quorate-client"\nversion = "{}"\nedition = "2024"\n[features]\nextra = []\n[workspace]\n'
RELEASED = """
pub mod store { mod inner { #[derive(Clone)] pub struct Key(u8); } pub use inner::Key; }
pub fn get(key: &store::Key) -> Option<u32> { None }
pub fn stop() {}
pub mod namesake { pub struct Stats; }
mod private { pub struct Stats { pub count: u8 } }
pub fn stats() -> private::Stats { private::Stats { count: 0 } }
pub struct Limits { pub bytes: u64 }
impl Limits { pub const fn check(&self) {} }
pub enum Mode { Quorum, Raft { voters: u8 } }
#[non_exhaustive] pub enum Open { First }
pub trait Timer { fn sleep(&self); }
"""
# The text to find, its replacement, and the fact that this breaks.
BREAKING = [
    ("pub fn stop() {}", "", "stop: fn()"),
    ("pub fn stop", '#[cfg(feature = "extra")] pub fn stop', "stop: fn()"),
    ("pub fn stop", "#[doc(hidden)] pub fn stop", "stop: fn()"),
    ("Option<u32>", "Option<u64>", "get: fn(&store::Key) -> core::Option<u32>"),
    ("bytes: u64", "bytes: u64, pub keys: u64", "Limits: has exactly"),
    ("bytes: u64", "bytes: u64, keys: u64", "Limits: has exactly"),
    ("check(&self)", "check(&mut self)", "Limits::check: fn(&Self)"),
    ("count: u8", "count: u16", "_::Stats::count: field u8"),
    ("const fn", "fn", "Limits::check: is const"),
    ("Quorum,", "Quorum, Chain,", "Mode: has exactly"),
    ("pub enum Mode", "#[non_exhaustive] pub enum Mode", "Mode: has exactly"),
    ("voters: u8", "voters: u8, learners: u8", "Mode::Raft: has exactly"),
    ("fn sleep", "fn wake(&self); fn sleep", "Timer: requires exactly"),
    ("#[derive(Clone)]", "", "store::Key: impl core::Clone"),
    ("Key(u8)", "Key(std::rc::Rc<u8>)", "store::Key: impl core::Send"),
]
COMPATIBLE = [
    ("inner", "moved"),
    ("mod private", "pub mod private"),
    ("key:", "name:"),
    ("Key(u8);", "Key { bytes: Vec<u8> }"),
    ("First", "First, Second"),
    ("fn sleep", "fn wake(&self) {} fn sleep"),
    ("pub fn stop", "pub use store::Key; pub fn start() {} pub const fn stop"),
]
HIDDEN = """
#[doc(hidden)] pub mod testing { pub struct Probe; }
mod tools { #[doc(hidden)] pub struct Tool; }
pub use tools::Tool;
impl Limits { #[doc(hidden)] pub fn probe(&self) -> testing::Probe { testing::Probe } }
"""


class Check(unittest.TestCase):
    def setUp(self) -> None:
        self.package = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.snapshot = self.package / "released-client.txt"
        self.snapshot.touch()
        (self.package / "src").mkdir()
        self.assertEqual(self.check(RELEASED, "0.1.0", "--record").returncode, 0)

    def check(self, source: str, version: str, *options: str) -> subprocess.CompletedProcess[str]:
        (self.package / "Cargo.toml").write_text(MANIFEST.format(version))
        (self.package / "src/lib.rs").write_text(source)
        command = [SCRIPT, "--package", self.package, "--snapshot", self.snapshot, *options]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)

    def test_a_break_fails_despite_a_new_version_and_cannot_be_recorded(self) -> None:
        recorded = self.snapshot.read_text()
        for old, new, fact in BREAKING:
            with self.subTest(old=old, new=new):
                result = self.check(RELEASED.replace(old, new), "0.2.0", "--record")
                self.assertEqual(result.returncode, 1)
                self.assertIn(f"no longer true: {fact}", result.stdout)
                self.assertEqual(self.snapshot.read_text(), recorded)

    def test_additions_and_private_changes_pass_before_and_after_recording(self) -> None:
        source = RELEASED
        for old, new in COMPATIBLE:
            self.assertIn(old, source)
            source = source.replace(old, new)
        for options in (["--record"], []):
            result = self.check(source, "0.2.0", *options)
            self.assertEqual(result.returncode, 0, result.stdout)
        self.assertIn("start: fn()", self.snapshot.read_text())

    def test_hidden_items_are_not_recorded(self) -> None:
        recorded = self.snapshot.read_text()
        self.assertEqual(self.check(RELEASED + HIDDEN, "0.2.0", "--record").returncode, 0)
        self.assertEqual(self.snapshot.read_text(), recorded)


if __name__ == "__main__":
    unittest.main()
