//! The calls that are timed, each with its counterpart at the peer.

use serde::Serialize;

use super::{MANY_KEYS, command};
use crate::peers::Peer;
use crate::rows::Row;

/// A call that both client libraries have. `python.py` knows it by its name in snake case.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Feature {
    Get,
    GetLatest,
    GetMissing,
    GetInTasks,
    Put,
    Increment,
    Update,
    Delete,
    GetBytes,
    PutBytes,
    GetDocument,
    PutDocument,
    Transaction,
    Lock,
    Watch,
    History,
    List,
}

/// What is done with a mirror, or with a client-side cache that has every key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mirrored {
    Get,
    Load,
    /// Another client's put, until it shows.
    Change,
}

/// What a row times.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Python(Feature),
    Rust(Feature),
    Command(command::Call),
    PythonMirror(Mirrored),
    AsyncioMirror(Mirrored),
    RustMirror(Mirrored),
    /// A call of a Python client without settings, by its name in `python.py`.
    PythonDefault(&'static str),
}

/// A call, and what it is compared with.
pub(crate) struct Case {
    pub(super) call: Call,
    /// The keys that the store has before the call.
    pub keys: u64,
    /// The name of the work, which is the same for each interface that has it.
    pub work: &'static str,
    pub counterpart: &'static str,
}

impl Case {
    pub(super) fn interface(&self) -> &'static str {
        match self.call {
            Call::Python(_) | Call::PythonMirror(_) | Call::PythonDefault(_) => "Python",
            Call::AsyncioMirror(_) => "asyncio",
            Call::Rust(_) | Call::RustMirror(_) => "Rust",
            Call::Command(_) => "command",
        }
    }

    fn into_row(self, peers: &'static [Peer]) -> Row<Case> {
        Row { title: format!("{}, {}", self.work, self.interface()).leak(), work: self, peers }
    }
}

/// A work, its counterpart, and the calls that do it in the libraries and in the command.
struct Work(&'static str, &'static str, Option<Feature>, Option<command::Call>);

const VALKEY: &[Work] = {
    use {Feature as F, command::Call as C};
    &[
        Work("`get`", "`GET`", Some(F::Get), Some(C::Get)),
        Work("`get`, `latest`", "`GET`", Some(F::GetLatest), None),
        Work("`get` of a missing key", "`GET`", Some(F::GetMissing), None),
        Work("`get` in 64 tasks", "`GET`", Some(F::GetInTasks), None),
        Work("`put`", "`SET`", Some(F::Put), Some(C::Put)),
        Work("`increment`", "`INCR`", Some(F::Increment), Some(C::Increment)),
        Work("`update`", "`WATCH`, `GET`, `MULTI`", Some(F::Update), None),
        Work("`put` and `delete`", "`SET`, `DEL`", Some(F::Delete), None),
        Work("`get` of 200 KB of bytes", "`GET`", Some(F::GetBytes), Some(C::GetBytes)),
        Work("`put` of 200 KB of bytes", "`SET`", Some(F::PutBytes), Some(C::PutBytes)),
        Work("`get` of 200 KB of JSON", "`GET`", Some(F::GetDocument), None),
        Work("`put` of 200 KB of JSON", "`SET`", Some(F::PutDocument), None),
        Work("transaction of 100 puts", "`MULTI`", Some(F::Transaction), Some(C::Transaction)),
        Work("lock and release", "`SET NX`, a script", Some(F::Lock), None),
        Work("`put` and its event", "`SET`, `PUBLISH`", Some(F::Watch), None),
        Work("history of 100 changes", "`XREVRANGE`", Some(F::History), None),
        Work("`import` of 300,000 keys", "`--pipe`", None, Some(C::Import)),
        Work("names of 300,000 keys", "`--scan`", None, Some(C::List)),
        Work("list of 300,000 keys", "`SCAN`, `MGET`", Some(F::List), None),
    ]
};

const ETCD: &[Work] = {
    use command::Call as C;
    &[
        Work("`get`", "`get`", None, Some(C::Get)),
        Work("`put`", "`put`", None, Some(C::Put)),
        Work("`lock`", "`lock`", None, Some(C::Lock)),
        Work("`lease grant`", "`lease grant`", None, Some(C::Lease)),
        Work("`export` of 300,000 keys", "`get --prefix`", None, Some(C::Export)),
        Work("`backup` of 300,000 keys", "`snapshot save`", None, Some(C::Backup)),
        Work("`delete --prefix` of 300,000 keys", "`del --prefix`", None, Some(C::Delete)),
    ]
};

/// A row for each work and each interface that has it.
pub(crate) fn all() -> Vec<Row<Case>> {
    let comparisons: [(_, &[Peer]); 2] =
        [(VALKEY, &[Peer::Quorate, Peer::Valkey]), (ETCD, &[Peer::Raft, Peer::EtcdGrpc])];

    let mut rows = Vec::new();
    for (works, peers) in comparisons {
        for &Work(work, counterpart, feature, command) in works {
            let needs_keys = feature == Some(Feature::List) || command.is_some_and(command::Call::needs_keys);
            let keys = if needs_keys { MANY_KEYS } else { 0 };

            let calls = [feature.map(Call::Python), feature.map(Call::Rust), command.map(Call::Command)];
            for call in calls.into_iter().flatten() {
                rows.push(Case { call, keys, work, counterpart }.into_row(peers));
            }
        }
    }
    rows
}

/// A row for each use of a mirror, each size and each library.
pub(crate) fn mirrors() -> Vec<Row<Case>> {
    let works = [
        ("`get`", "a cache hit", Mirrored::Get),
        ("loading", "`SCAN`, `MGET`", Mirrored::Load),
        ("`put` until visible", "`SET` until cached", Mirrored::Change),
    ];

    let mut rows = Vec::new();
    for (keys, size) in [(100, "100"), (100_000, "100,000")] {
        for (work, counterpart, mirrored) in works {
            let work = &*format!("{work}, {size} keys").leak();
            for call in [Call::PythonMirror, Call::AsyncioMirror, Call::RustMirror] {
                let case = Case { call: call(mirrored), keys, work, counterpart };
                rows.push(case.into_row(&[Peer::Quorate, Peer::Redis]));
            }
        }
    }
    rows
}

/// Python's defaults in raft mode, whose guarantees are those of etcd's.
pub(crate) fn defaults() -> Vec<Row<Case>> {
    let works = [
        ("`get`", "`get`", "get"),
        ("`put`", "`put`", "put"),
        ("lock and release", "`lock`", "lock"),
        ("`get_many` of 64 keys", "`transaction`", "get_many"),
    ];
    let row = |(work, counterpart, name)| {
        let case = Case { call: Call::PythonDefault(name), keys: 0, work, counterpart };
        case.into_row(&[Peer::Raft, Peer::EtcdGrpc])
    };
    works.map(row).into()
}
