"""A connection to a node that tells a request that was never sent from one whose outcome is unknown."""

import http.client
import json
import ssl
from dataclasses import dataclass
from typing import Any

PORT = 5000
# Longer than the nodes' own timeouts: a client that gives up sooner knows less.
TIMEOUT_S = 5.0


class NoResponse(Exception):
    """The request may have taken effect, or still may."""


class NotSent(NoResponse):
    """There was no connection, so it has no effect."""


@dataclass(frozen=True)
class Response:
    status: int
    body: Any


class Connection:
    """For one thread. It reconnects after a failure, and never repeats a request."""

    def __init__(self, address: str, tls: ssl.SSLContext, token: str | None) -> None:
        self._http = http.client.HTTPSConnection(address, PORT, timeout=TIMEOUT_S, context=tls)
        self._headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})

    def send(self, target: str, body: object = None) -> Response:
        """A GET, or with a body a POST."""
        try:
            if self._http.sock is None:
                self._http.connect()
        except OSError as error:
            self.close()
            raise NotSent(repr(error)) from error
        try:
            if body is None:
                self._http.request("GET", target, headers=self._headers)
            else:
                self._http.request("POST", target, json.dumps(body).encode(), self._headers)
            response = self._http.getresponse()
            return Response(response.status, json.loads(response.read()))
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise NoResponse(repr(error)) from error

    def close(self) -> None:
        self._http.close()
