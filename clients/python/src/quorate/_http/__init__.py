"""HTTP on non-blocking sockets, so that a caller can have several requests in flight, and abandon each at once.

No library takes its place: urllib3, aiohttp and pycurl each fail some of the cases that this package's tests cover.
"""
