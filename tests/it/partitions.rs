//! Partial and one-way partitions of real raft members. The simulation asserts how soon writes resume.
