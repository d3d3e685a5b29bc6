//! Tests of whole nodes over real sockets, and of the real binary.

mod cli;
mod client;
mod docs;
mod faults;
mod features;
mod http;
#[path = "../json_text.rs"]
mod json_text;
#[expect(unreachable_pub, reason = "the simulation has it too")]
#[path = "../sim/linearizability.rs"]
mod linearizability;
#[expect(unreachable_pub, reason = "the simulation has it too")]
#[path = "../operator.rs"]
mod operator;
mod released;
mod security;
mod support;

/// Tests start in the order of their names. This one is here to start first, because at full size it takes
/// longest, and grows with each release.
/// Shows G18.
#[test]
fn all_released_data_directories_open_whole() {
    released::assert_data_directories_open_whole();
}
