// The advice on a quorum.
