"""One side of the comparison: sends requests, and puts responses into a form that does not depend on the store.

An index becomes its position among the indexes of its key, and a session ID its position among the sessions. All else
that is not compared verbatim is a deviation of docs/consul.md, or a flaw of Consul 1.7.3, and has a comment here.
"""

import json
import re
from dataclasses import replace
from urllib.parse import quote, quote_plus

from cluster import http, until
from generator import FUTURE, READ_VERBS, Index, Request, Session

STATE = [Request("GET", "kv/", query={"recurse": None}), Request("GET", "session/list")]
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# Error messages are ours, but for the words that clients look for.
PROTOCOL = {500: re.compile("^invalid session|^Invalid Session TTL"), 413: re.compile("too large")}
WHAT = re.compile("doesn't exist|^invalid session")


def is_json(response):
    return response.headers.get("content-type") == "application/json" and response.content


def fields_of(operation):
    (fields,) = operation.values()
    return {name.lower(): value for name, value in fields.items()}


class Store:
    def __init__(self, urls):
        self.urls = urls
        self.sessions, self.entries = [], {}
        # For each key its ModifyIndexes, and for each session ID its CreateIndex.
        self.indexes = {}

    def fill(self, value):
        if isinstance(value, Index):
            return self.indexes[value.key][value.nth]
        return self.sessions[value.nth] if isinstance(value, Session) else value

    def send(self, request, node):
        query = "&".join(
            name if value is None else f"{name}={quote_plus(str(self.fill(value)))}"
            for name, value in request.query.items()
        )
        url = f"{self.urls[node % len(self.urls)]}/v1/{request.route}{quote(self.fill(request.subject))}"
        body = request.body if isinstance(request.body, bytes) else json.dumps(request.body, default=self.fill)
        response = http.request(
            request.method, f"{url}?{query}" if query else url, content=body, headers=request.headers
        )
        if request.route == "session/create" and response.is_success:
            self.sessions.append(response.json()["ID"])
            assert UUID.fullmatch(self.sessions[-1])
        return response

    def catch_up(self, node):
        """Waits until a stale read at the node has only one right result."""
        for read in STATE:
            stale = Request("GET", read.route, query=read.query | {"stale": None})
            current = self.send(read, node).content
            until(lambda stale=stale, current=current: self.send(stale, node).content == current)

    def learn(self, node, with_sessions):
        """Reads the state after a write, and records its new indexes."""
        responses = [self.send(read, node) for read in STATE[: 1 + with_sessions]]
        keys, *sessions = responses
        assert keys.status_code in (200, 404), keys.text
        self.entries = {entry["Key"]: entry for entry in (keys.json() if keys.is_success else [])}
        for key, entry in self.entries.items():
            indexes = self.indexes.setdefault(key, [])
            if entry["ModifyIndex"] > max(indexes, default=0):
                indexes.append(entry["ModifyIndex"])
        for session in sessions[0].json() if sessions else []:
            self.indexes.setdefault(session["ID"], [session["CreateIndex"]])
        return responses

    def clear(self):
        for session in self.send(STATE[1], 0).json():
            self.send(Request("PUT", "session/destroy/", session["ID"]), 0).raise_for_status()
        self.send(Request("DELETE", "kv/", query={"recurse": None}), 0).raise_for_status()

    def portable(self, request, response):
        status = response.status_code
        headers = {name: value for name, value in response.headers.items() if name.startswith("x-consul-")}
        if "x-consul-index" in headers:
            headers["x-consul-index"] = self._header_index(request, response)
        # The milliseconds since a follower has heard of the leader.
        if "stale" in request.query and headers.get("x-consul-lastcontact", "").isdigit():
            headers["x-consul-lastcontact"] = "0"
        if is_json(response):
            body = self._json(request, response.json())
        elif status >= 400 and response.content:
            words = status in PROTOCOL and PROTOCOL[status].search(response.text)
            body = f"error: {words[0] if words else ''}"
        else:
            body = response.content
        return {"status": status, "headers": headers, "body": body}

    def _header_index(self, request, response):
        index = int(response.headers["x-consul-index"])
        if request.route == "kv/" and response.is_success and not {"recurse", "keys"} & set(request.query):
            return self._index(re.sub("/+", "/", request.subject).lstrip("/"), index)
        # Any other index counts changes elsewhere too. A client needs it to be positive, and to cover what it has got.
        shown = response.json() if is_json(response) and request.route == "kv/" else []
        newest = max((entry["ModifyIndex"] for entry in shown if isinstance(entry, dict)), default=1)
        # At its timeout, a blocking query returns the index that was asked for.
        is_covered = index >= newest or 0 < index == self.fill(request.query.get("index"))
        return "covers the body" if is_covered and index < FUTURE else f"{index}, with a body of {newest}"

    def _index(self, name, index):
        indexes = self.indexes.get(name, [])
        if index in indexes:
            return f"#{indexes.index(index)}"
        # A transaction can report a state of a key that it deletes later.
        return "newer" if index > max(indexes, default=0) else f"unknown: {index}"

    def _session(self, id):
        return f"session {self.sessions.index(id)}" if id in self.sessions else id

    def _json(self, request, body):
        if request.route == "txn":
            return self._txn(body)
        if request.route == "session/create":
            return body | {"ID": self._session(body["ID"])}
        if not isinstance(body, list) or request.route == "catalog/datacenters":
            return body
        if request.route == "kv/":
            return [self._entry(entry) if isinstance(entry, dict) else entry for entry in body]
        # Sessions are listed in the order of their random IDs.
        return sorted(map(self._record, body), key=lambda session: session["ID"])

    def _entry(self, entry):
        indexes = {name: self._index(entry["Key"], entry[name]) for name in ("CreateIndex", "ModifyIndex")}
        return entry | indexes | ({"Session": self._session(entry["Session"])} if "Session" in entry else {})

    def _record(self, session):
        return session | {
            "ID": self._session(session["ID"]),
            "CreateIndex": self._index(session["ID"], session["CreateIndex"]),
            # Renewing a session and taking a lock are changes of it.
            "ModifyIndex": session["ModifyIndex"] >= session["CreateIndex"],
        }

    def _txn(self, body):
        results = body["Results"] and [result | {"KV": self._entry(result["KV"])} for result in body["Results"]]
        errors = body["Errors"] and [error | {"What": WHAT.findall(error["What"])} for error in body["Errors"]]
        return body | {"Results": results, "Errors": errors}


class Reference(Store):
    """Consul 1.7.3, with our deviations applied and its flaws avoided."""

    def send(self, request, node):
        if request.route == "txn" and isinstance(request.body, list):
            self._before, self._sent = self.entries, list(self._supported(request.body))
            request = replace(request, body=[operation for _, operation in self._sent])
        response = super().send(request, node)
        # We serve the path that it redirects to.
        if response.is_redirect:
            url = response.url.join(response.headers["location"])
            return http.request(request.method, url, content=response.request.content, headers=request.headers)
        return response

    def _supported(self, operations):
        """Yields equivalent operations, each with the position of its original."""
        written = set()
        for nth, operation in enumerate(operations):
            fields = fields_of(operation)
            # It corrupts its index, and panics later, if it deletes a tree that the transaction has changed.
            if fields["verb"] == "delete-tree" and written:
                keys = sorted(key for key in written | set(self.entries) if key and key.startswith(fields["key"]))
                yield from ((nth, {"KV": {"Verb": "delete", "Key": key}}) for key in keys)
            # It lacks this verb, which the generator uses only for a key that exists.
            elif fields["verb"] == "get-or-empty":
                yield nth, {"KV": fields | {"verb": "get"}}
            else:
                yield nth, operation
            if fields["verb"] not in [*READ_VERBS, "get-or-empty"]:
                written.add(fields["key"])

    def portable(self, request, response):
        portable = super().portable(request, response)
        # A malformed number or ID is 400, not 500.
        if request.is_malformed and response.status_code == 500:
            portable["status"] = 400
        # We use the words that clients look for in every error of their kind.
        if response.status_code == 413:
            portable["body"] = "error: too large"
        if response.status_code == 500 and response.text.startswith("Session TTL"):
            portable["body"] = "error: Invalid Session TTL"
        # Our errors have no headers. Consul's have them only for reads of sessions.
        if portable["status"] in (400, 500):
            portable["headers"] = {}
        return portable

    def _txn(self, body):
        for error in body["Errors"] or []:
            error["OpIndex"] = self._sent[error["OpIndex"]][0]
        if body["Results"]:
            self._keep_indexes(result["KV"] for result in body["Results"])
        return super()._txn(body)

    def _keep_indexes(self, results):
        """It reports a new index for a write that changes nothing, although the key keeps its own."""
        entries = dict(self._before)
        for _, operation in self._sent:
            fields = fields_of(operation)
            verb, key = fields["verb"], fields["key"]
            tree = [name for name in entries if name.startswith(key)]
            if verb.startswith("delete"):
                for name in tree if verb == "delete-tree" else [key]:
                    entries.pop(name, None)
            elif verb in ("set", "cas", "lock", "unlock"):
                result, old = next(results), entries.get(key, {})
                new = result | {"Value": fields.get("value") or None}
                if new | {"ModifyIndex": old.get("ModifyIndex")} == old:
                    result["ModifyIndex"] = old["ModifyIndex"]
                else:
                    entries[key] = new
            else:
                for _ in range({"get-tree": len(tree), "check-not-exists": 0}.get(verb, 1)):
                    next(results)
