//! A full store rejects the writes that would grow it, and serves everything else.
