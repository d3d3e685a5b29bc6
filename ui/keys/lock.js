// Locks among the keys: their holders and waiters.
