//! Fails a test if one of its tasks panics. Tokio would only end that task, and some invariants are assertions.

use std::cell::Cell;
use std::sync::Once;
use std::{panic, thread};

thread_local! {
    /// All tasks of a test run in its thread, also those of openraft.
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

/// Asserts at its end that nothing has panicked in this thread since its start.
pub(super) struct NoPanic(usize);

impl NoPanic {
    pub(super) fn from_now() -> NoPanic {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let print = panic::take_hook();
            panic::set_hook(Box::new(move |panic| {
                PANICS.set(PANICS.get() + 1);
                print(panic);
            }));
        });
        NoPanic(PANICS.get())
    }
}

impl Drop for NoPanic {
    fn drop(&mut self) {
        assert!(thread::panicking() || PANICS.get() == self.0, "a task has panicked: see above");
    }
}
