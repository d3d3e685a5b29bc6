//! Ordinary requests of unusual size, with the real binary.
