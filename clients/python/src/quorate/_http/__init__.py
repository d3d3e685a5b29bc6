"""HTTP on non-blocking sockets, so that a caller can have several requests in flight, and abandon each at once."""
