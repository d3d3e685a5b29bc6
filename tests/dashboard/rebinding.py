"""The defence against DNS rebinding, in a browser that resolves another site's name to a node."""

import json

from cluster import Cluster
from page import Page

FOREIGN_NAME = "rebound.example.test"

# What a page may try in order to look like a program.
DISGUISES = [
    {},
    {"accept-language": ""},
    {"accept-language": "*", "sec-fetch-mode": "cors", "user-agent": "node"},
]

ATTEMPTS = """
    const statuses = [];
    for (const mode of ['cors', 'no-cors', 'same-origin']) {
      statuses.push((await fetch('/data', { mode, headers })).status);
    }
    const put = { method: 'PUT', headers, body: 'text' };
    statuses.push((await fetch('/kv/rebound', put)).status);
    const request = new XMLHttpRequest();
    request.open('GET', '/data', false);
    for (const header of Object.entries(headers)) request.setRequestHeader(...header);
    request.send();
    return [...statuses, request.status];
"""


def check(cluster: Cluster) -> None:
    """A page gets 403 under a foreign name, whatever it sends, and 200 under the node's own."""
    port = cluster.nodes[0].port
    plain, secure = f"http://{FOREIGN_NAME}:{port}", f"http://secure.{FOREIGN_NAME}:{port}"
    flags = (
        f"--host-resolver-rules=MAP *{FOREIGN_NAME} 127.0.0.1",
        "--no-proxy-server",
        # Only a secure origin, as behind a TLS proxy, gets sec-fetch headers.
        f"--unsafely-treat-insecure-origin-as-secure={secure}",
    )
    with Page(plain, flags) as page:
        for origin, status in ((plain, 403), (secure, 403), (f"http://localhost:{port}", 200)):
            # Even an error is a document of that origin, as the rebound page would be.
            page.driver.get(f"{origin}/ready")
            assert page.js("return [origin, isSecureContext]") == [origin, origin != plain]
            assert ("forbidden_host" in page.driver.page_source) == (status == 403), origin
            for headers in DISGUISES:
                statuses = page.js(f"const headers = {json.dumps(headers)}; {ATTEMPTS}")
                assert statuses == [status] * 5, (origin, headers, statuses)
