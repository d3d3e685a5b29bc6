//! The two sizes of the tests, for the unit tests, `it` and `sim`.

/// `small` under `cargo test`, and `full` under `scripts/test_full.sh`. `FULL_SIZE=except-sim` leaves the simulations small.
pub(crate) fn size<T>(small: T, full: T) -> T {
    let except_here = concat!("except-", env!("CARGO_CRATE_NAME"));
    if std::env::var_os("FULL_SIZE").is_some_and(|value| value != except_here) { full } else { small }
}
