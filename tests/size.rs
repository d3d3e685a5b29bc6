//! The two sizes of the tests, for the unit tests, `it` and `sim`.

/// `small` under `cargo test`, and `full` under `scripts/test_full.sh`.
pub(crate) fn size<T>(small: T, full: T) -> T {
    if std::env::var_os("FULL_SIZE").is_some() { full } else { small }
}
