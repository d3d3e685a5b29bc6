//! Runs quorate's `build.rs`, which rejects every system but Linux, at the start of a build.
//!
//! Cargo begins with the crates that most others wait for, so a package's own build script runs only after minutes. Most crates wait for
//! `cfg-if`. This one takes the name of its optional dependency, a placeholder that exists to be patched, and quorate's manifest enables
//! that dependency on other systems. It is no part of the program or of `quorate-client`.
