"""The protocol without I/O: generators that yield what they need done. See `steps`."""
