//! The two sizes of the tests, for the unit tests, `it` and `sim`.

/// `small` under `cargo test`, and `full` under `scripts/test_full.sh`.
pub(crate) const fn size<T: Copy>(small: T, full: T) -> T {
    if cfg!(feature = "full-tests") { full } else { small }
}
