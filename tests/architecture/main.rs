//! Rules that the compiler cannot check: layers, import cycles, purity, and that the docs match the code.
//!
//! Each rule is a function from input to problems, and each test also feeds it input that it must reject.

#[cfg(feature = "bench")]
mod cli_reference;
mod cycles;
mod docs;
mod files;
mod generated;
mod invariants;
mod layers;
mod packaging;
mod purity;
mod scripts;
mod settings_reference;
mod source;
