//! The seed of the generator from which the ids of nodes, clusters, leases and commands come.

/// Seeds this thread's generator from the system. Its own seed is the clock, which gives two processes that start
/// together the same ids.
pub(in crate::cli) fn seed() {
    fastrand::seed(getrandom::u64().expect("the system gives random numbers"));
}

#[cfg(test)]
mod tests {
    #[test]
    fn threads_that_begin_with_one_seed_draw_different_ids() {
        let draw = || {
            fastrand::seed(7);
            super::seed();
            fastrand::u64(..)
        };
        assert_ne!(draw(), draw());
    }
}
