"""Random requests for Consul's KV, session and transaction API.

Indexes and session IDs differ between two stores, so a request has placeholders for them, which `Store` fills in.
"""

import base64
import random
from dataclasses import dataclass, field

NAMES = ["a", "a/", "a/b", "a/b/c", "a/c", "ab", "b"]
# No name is another plus NUL: Consul would take the two for one prefix.
ODD_NAMES = [
    "",
    "A",
    "a b",
    "a+b",
    "a%2Fb",
    "a?b#c&d=e",
    "é/ü",
    "\U0001f511",
    "\uffff",
    'a"\\<b>',
    "a\n\t",
    "z\0z",
    "a..b",
]
VALUES = [b"", b"x", b"y", b"1", b"null", b'"x"', b'{"a": 1.0}', b'{"$text":"x"}', b'{"$base64":"AA=="}', b"a=b&c"]
VALUES += [b"\xef\xbb\xbfx", b"\0\1\2" * 9, b"\xff\xfe", b"\xed\xa0\x80", b" x\r\n", b"<script>", "é\u2028".encode()]
FLAGS = [0, 1, 42, 2**53 + 1, 2**64 - 1]
BAD_NUMBERS = ["x", "-1", "1.5", "", str(2**64)]
CONTENT_TYPES = ["application/json", "application/x-www-form-urlencoded", "text/plain; charset=utf-16", "image/png"]
UNKNOWN_SESSIONS = ["00000000-1111-2222-3333-444444444444", "1" * 36]
BAD_SESSIONS = ["nonsense", "z" * 36]
# An index that no store has reached.
FUTURE = 2**63
MAX_VALUE_BYTES = 512 * 1024

# None of these times runs out during an episode, but the lock delay of 1 ms, which means none.
SHORTEST_LOCK_DELAY = 15
SESSION_FIELDS = {
    "Name": ["", "service", 'é"<\n', None],
    "TTL": ["", "0s", "600s", "600.0s", "1h30m", "24h", "900000ms", None],
    "Behavior": ["", "release", "delete", "delete", None],
    "LockDelay": ["0s", "1ms", "1ms", 0, 1_000_000, "20s", "0.5m", "2m", 30, 999, 20_000_000_000, None],
    "Checks": [[], ["serfHealth"], None],
    "NodeChecks": [[], ["serfHealth"], None],
    "Unknown": [1],
}
BAD_SESSION_FIELDS = [
    *({"TTL": ttl} for ttl in ["500ms", "24h1s", "-5s", "10", "1d", "soon", 600]),
    *({"LockDelay": delay} for delay in ["soon", "15"]),
    {"Behavior": "keep"},
    {"Behavior": "Delete"},
    {"Name": 1},
    {"Node": "nobody"},
    {"Checks": ["web"]},
    {"Checks": "serfHealth"},
]
READ_VERBS = ["get", "get-tree", "check-index", "check-session", "check-not-exists"]
WRITE_VERBS = ["set", "set", "set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"]


@dataclass(frozen=True)
class Index:
    """The `nth` ModifyIndex that the key has had."""

    key: str
    nth: int


@dataclass(frozen=True)
class Session:
    nth: int


@dataclass
class Request:
    method: str
    route: str
    subject: str | Session = ""
    query: dict = field(default_factory=dict)
    # Bytes, or what becomes JSON.
    body: object = b""
    headers: dict = field(default_factory=dict)
    # It has a malformed number or ID.
    is_malformed: bool = False
    # Its result depends on the name of the node that gets it.
    needs_first_node: bool = False


class Generator:
    """`store` tells which keys, indexes and sessions exist, so that most conditions hold."""

    def __init__(self, seed, store):
        self.random, self.store, self.prefix = random.Random(seed), store, f"e{seed}/"
        self.names = self.random.sample(NAMES, 4) + self.random.sample(ODD_NAMES, 2)

    def __next__(self):
        kinds = {self.get: 22, self.put: 28, self.delete: 6, self.txn: 22, self.create: 5, self.use: 9, self.bad: 8}
        request = self.random.choices(list(kinds), list(kinds.values()))[0]()
        if self.chance(0.1):
            request.query |= self.pick([{"dc": "dc1"}, {"dc": ""}, {"unknown": "1"}, {"token": "t"}, {"pretty": None}])
        return request

    def chance(self, probability):
        return self.random.random() < probability

    def pick(self, choices):
        return self.random.choice(choices)

    def switch(self):
        return self.pick([None, None, "", "1", "True", "false"])

    def key(self):
        return self.prefix + self.pick(self.names)

    def tree(self):
        key = self.key()
        return "" if self.chance(0.1) else key[: self.random.randint(len(self.prefix) - 1, len(key))]

    def value(self):
        return self.pick(VALUES) if self.chance(0.85) else self.random.randbytes(self.pick([1, 7, 300]))

    def index(self, key):
        count = len(self.store.indexes.get(key, []))
        if not count or self.chance(0.25):
            return self.pick([0, 0, 0, FUTURE])
        return Index(key, count - 1 if self.chance(0.75) else self.random.randrange(count))

    def session(self, key=None):
        holder = self.store.entries.get(key, {}).get("Session")
        if holder and self.chance(0.6):
            return Session(self.store.sessions.index(holder))
        count = len(self.store.sessions)
        if count and self.chance(0.93):
            return Session(self.pick(range(count)[-3:]))
        return self.pick(UNKNOWN_SESSIONS)

    def any_case(self, fields):
        case = self.pick([str, str, str, str.lower, str.upper])
        return {case(name): value for name, value in fields.items()}

    def read_options(self, key=None):
        query = {self.pick(["stale", "consistent"]): self.switch()} if self.chance(0.3) else {}
        if self.chance(0.15):
            # Whether it blocks or not, nothing changes meanwhile.
            query |= {"index": self.index(key), "wait": self.pick(["1ms", "0.002s", "1ms500us"])}
        elif self.chance(0.05):
            query["wait"] = "10m"
        return query

    def get(self):
        switches = self.pick(
            [[], [], [], ["raw"], ["recurse"], ["keys"], ["keys"], ["recurse", "raw"], ["keys", "recurse"]]
        )
        key = self.tree() if {"recurse", "keys"} & set(switches) else self.key()
        query = {name: self.switch() for name in switches}
        if self.chance(0.6 if "keys" in switches else 0.05):
            query["separator"] = self.pick(["/", "/", "", "b", "/b", "é"])
        return Request("GET", "kv/", key, query | self.read_options(key))

    def put(self):
        key, condition = self.key(), self.pick([None, None, "cas", "acquire", "acquire", "release"])
        query = {"flags": self.pick(FLAGS)} if self.chance(0.3) else {}
        if condition:
            query[condition] = self.index(key) if condition == "cas" else self.session(key)
        value = self.value()
        if key in self.store.entries and self.chance(0.2):
            value = base64.b64decode(self.store.entries[key]["Value"] or "")
        headers = {"content-type": self.pick(CONTENT_TYPES)} if self.chance(0.3) else {}
        return Request("PUT", "kv/", key, query, value, headers)

    def delete(self):
        if self.chance(0.2):
            return Request("DELETE", "kv/", self.tree(), {"recurse": self.switch()})
        key = self.key()
        return Request("DELETE", "kv/", key, {"cas": self.index(key)} if self.chance(0.6) else {})

    def operation(self, verb):
        key = self.tree() if verb.endswith("-tree") else self.key()
        fields = {"Verb": verb, "Key": key}
        if verb in ("set", "cas", "lock", "unlock") or self.chance(0.05):
            fields["Value"] = base64.b64encode(self.value()).decode() if self.chance(0.9) else None
            if self.chance(0.3):
                fields["Flags"] = self.pick([*FLAGS, None])
        if verb in ("cas", "delete-cas", "check-index") or self.chance(0.05):
            fields["Index"] = self.index(key)
        if verb in ("lock", "unlock", "check-session") or self.chance(0.05):
            fields["Session"] = self.session(key)
        return self.any_case({"KV": self.any_case(fields)})

    def txn(self):
        verbs = self.pick(
            [READ_VERBS, WRITE_VERBS, READ_VERBS + WRITE_VERBS, ["set", "delete", "get-tree", "delete-tree"]]
        )
        count = self.pick([1, 1, 2, 2, 3, 5])
        if self.chance(0.03):
            verbs, count = ["set", "delete", "get-tree"], self.pick([0, 64])
        operations = [self.operation(self.pick(verbs)) for _ in range(count)]
        if operations and (key := self.key()) in self.store.entries and self.chance(0.2):
            operations[0] = {"KV": {"Verb": "get-or-empty", "Key": key}}
        query = {self.pick(["stale", "consistent"]): None} if self.chance(0.1) else {}
        return Request("PUT", "txn", query=query, body=operations)

    def create(self):
        if self.chance(0.1):
            return Request("PUT", "session/create", body=self.pick([b"", b"{}"]), needs_first_node=True)
        fields = {name: self.pick(values) for name, values in SESSION_FIELDS.items() if self.chance(0.6)}
        if self.chance(0.7):
            fields["Node"] = "n0"
        return Request("PUT", "session/create", body=self.any_case(fields), needs_first_node="Node" not in fields)

    def use(self):
        route = self.pick(["renew/", "renew/", "destroy/", "destroy/", "destroy/", "info/", "info/", "list", "node/"])
        if route in ("renew/", "destroy/"):
            return Request("PUT", f"session/{route}", self.session(self.key()))
        subject = {"info/": self.session(), "list": "", "node/": self.pick(["n0", "n0", "nobody"])}[route]
        return Request("GET", f"session/{route}", subject, self.read_options())

    def bad(self):
        key, pick = self.key(), self.pick
        number, session = pick(BAD_NUMBERS), pick(BAD_SESSIONS)
        conditions = {"cas": 0, "acquire": self.session(), "release": self.session()}
        conflict = dict(self.random.sample(list(conditions.items()), 2))
        set_key = {"Verb": "set", "Key": key}
        bad_operation = pick(
            [{"Verb": "swap"}, {"Verb": "SET"}, {"Verb": ""}, {"Key": ""}, {"Verb": "get", "Key": ""}, {"Key": 1}]
            + [{"Value": "not base64"}, {"Value": 1}, {"Flags": -1}, {"Flags": "1"}, {"Index": 2**64}, {"Verb": "lock"}]
            + [{"Verb": "unlock"}, {"Verb": "check-session"}]
        )
        good, other_datacenter = pick([self.get, self.put, self.delete, self.create, self.use])(), {"dc": "dc2"}
        good.query |= other_datacenter
        return pick(
            [
                good,
                Request(pick(["GET", "PUT", "DELETE"]), "kv/"),
                Request(pick(["POST", "PATCH"]), *pick([("kv/", key), ("txn",), ("session/create",)])),
                Request("GET", *pick([("txn",), ("session/create",), ("session/destroy/", self.session())])),
                Request("GET", "kv/", key, {"stale": None, "consistent": None}),
                Request("GET", "kv/", key, {"index": number, "wait": "1ms"}),
                Request("GET", "kv/", key, {"wait": pick(["soon", "5", "1d", ""])}),
                Request("PUT", "kv/", key, conflict),
                Request("PUT", "kv/", key, {pick(["flags", "cas"]): number}, is_malformed=True),
                Request("PUT", "kv/", f"{key}free", {"acquire": session}, is_malformed=True),
                Request("PUT", "kv/", key, pick([{"acquire": ""}, {"release": ""}, {"release": session}])),
                Request("PUT", "kv/", key, body=b"x" * (MAX_VALUE_BYTES + 1), headers={"connection": "close"}),
                Request("DELETE", "kv/", key, {"cas": number}, is_malformed=True),
                Request("DELETE", "kv/", key, {"cas": 0, "recurse": None}),
                Request("PUT", "txn", body=pick([b"", b"[", b"{}", b"[1]", b"[[]]", b'[{"KV":[]}]', b"\xff", b"null"])),
                *(Request("PUT", "txn", body=[{"KV": set_key}, {"KV": set_key | bad_operation}]),) * 3,
                Request("PUT", "txn", body=[{"KV": set_key}] * 129),
                Request("PUT", "session/create", body=pick([b"{", b"[]", b"1"])),
                *(Request("PUT", "session/create", body=pick(BAD_SESSION_FIELDS)),) * 3,
                Request("PUT", pick(["session/renew/", "session/destroy/"]), pick([session, ""]), is_malformed=True),
                Request("GET", "session/info/", pick([session, ""]), is_malformed=True),
                Request("GET", "session/node/"),
                Request("GET", "kv/", pick([f"/{self.prefix}a", f"{self.prefix}/a//"]), pick([{}, {"keys": None}])),
                Request("PUT", "kv/", f"{self.prefix}/merged", body=b"x"),
                Request("GET", "catalog/datacenters"),
            ]
        )
