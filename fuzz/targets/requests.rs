//! All that a client sends on one connection, read with the guard and by `hyper` alone.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| quorate::internals::requests(bytes));
