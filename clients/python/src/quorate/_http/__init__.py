"""HTTP requests that run in the background and can be abandoned at any moment, on top of httpx."""
