"""A small client for quorate: copy it, and change what you like. Needs `requests`.

    store = Quorate("http://localhost:8000", "http://localhost:8001")
    version = store.put("greeting", "hello")
    value, version = store.get("greeting")
    for event in store.watch(prefix="app/"):
        print(event["event"], event["key"])

Changes carry an Idempotency-Key. So they are sent again, to one node after the other, until one answers, and are done once.
A URL may have the path below which a proxy serves the node. A secured cluster takes Quorate(URL, token="qt_…", ca="ca.pem").
"""
import contextlib
import time
import uuid

import requests


class QuorateError(Exception):
    """A request has failed: `code` says why, and `answer` is all that the node said.

    The code is "no_answer" if no node has responded, and "unknown_outcome" if a change may have been made without a response.
    """

    def __init__(self, status, answer):
        super().__init__(answer.get("message", f"status {status}"))
        self.status, self.code, self.answer = status, answer.get("error"), answer


class Quorate:
    """A cluster, known by the addresses of some nodes. `patience` is how many seconds a request is tried for."""

    def __init__(self, *urls, patience=30, token=None, ca=None):
        self.urls, self.patience, self.session = [url.rstrip("/") for url in urls], patience, requests.Session()
        self.ca, self.is_secured = ca, all(url.startswith("https:") for url in urls)
        if token:
            self.session.headers["authorization"] = f"Bearer {token}"

    def get(self, key, **parameters):
        """The value of a key and its version, or (None, 0). Parameters are those of /read, such as min_version=7."""
        try:
            answer = self._ask("GET", "/read", params={"key": key, **parameters})
        except QuorateError as error:
            if error.code == "key_not_found":
                return None, 0
            raise
        return answer["value"], answer["version"]

    def put(self, key, value, **parameters):
        """Stores a value, and returns its version. Parameters are those of /write, such as if_version=7 or ttl="30s"."""
        return self._ask("POST", "/write", json={"key": key, "value": value}, params=parameters)["version"]

    def delete(self, key, **parameters):
        """Deletes a key, and returns the version of that."""
        return self._ask("POST", "/delete", json={"key": key}, params=parameters)["version"]

    def transact(self, then, when=(), otherwise=()):
        """Carries out `then` if all comparisons in `when` hold, else `otherwise`. Returns whether they held, and the results."""
        answer = self._ask("POST", "/txn", json={"if": list(when), "then": list(then), "else": list(otherwise)})
        return answer["succeeded"], answer["results"]

    def watch(self, after=None, **parameters):
        """Every change, in order and each once, for ever. Parameters are those of /watch: key or prefix."""
        while True:
            asked = {**parameters, "wait": "20s", **({} if after is None else {"from": after})}
            answer = self._ask("GET", "/watch", params=asked, timeout=30)
            yield from answer["events"]
            after = answer["version"]

    def _ask(self, method, path, timeout=5, **request):
        headers = {} if method == "GET" else {"idempotency-key": str(uuid.uuid4())}
        deadline, rejected_by, unknown = time.monotonic() + self.patience, set(), None
        while True:
            url = self.urls[0]
            status, answer = self._send(method, url + path, headers=headers, timeout=timeout, **request)
            if answer.get("error") != "no_answer":
                if status == 200:
                    return answer
                # These hold for earlier attempts too.
                if status in (404, 412, 422):
                    raise QuorateError(status, answer)
                is_final, may_be_made = status not in (421, 503, 504), status in (500, 504)
            elif 300 <= status < 499 and status != 408:
                # A proxy has not forwarded it, for its size perhaps. Another one may.
                rejected_by.add(url)
                is_final, may_be_made = rejected_by >= set(self.urls), False
            else:
                is_final, may_be_made = False, True
            if may_be_made and method != "GET":
                unknown = QuorateError(status, answer if "node_id" in answer else {**answer, "error": "unknown_outcome"})
            if is_final or time.monotonic() > deadline:
                raise unknown or QuorateError(status, answer)
            self.urls = self.urls[1:] + [url]
            # The leader's address for clients comes first, then the one among the nodes. If both are out of reach, the other URLs
            # still get their turn.
            if status == 421:
                named = [answer.get("leader"), answer.get("leader_peer")]
                if self.is_secured:
                    named = [leader and leader.replace("http:", "https:", 1) for leader in named]
                self.urls = [leader for leader in named if leader and leader not in self.urls] + self.urls
            time.sleep(0.1)

    def _send(self, method, url, **request):
        """The status and the JSON of a node's response. Whatever else comes, such as a proxy's page, is the error "no_answer"."""
        status = 503
        try:
            response = self.session.request(method, url, allow_redirects=False, verify=self.ca, **request)
            status = response.status_code
            problem = f"status {status}, and the response is not a node's"
            with contextlib.suppress(ValueError):
                answer = response.json()
                if isinstance(answer, dict) and ("node_id" in answer or "events" in answer):
                    return status, answer
        except requests.RequestException as error:
            problem = str(error)
        return status, {"error": "no_answer", "message": f"{url}: {problem}"}
