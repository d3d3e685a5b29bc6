//! The parameters that several routes take. One type each, because generated clients depend on their order in a route.

use utoipa::IntoParams;

macro_rules! parameters {
    ($($(#[$attribute:meta])* $name:ident($place:ident, $word:literal, $kind:ident);)*) => {$(
        #[derive(IntoParams)]
        #[into_params(names($word), parameter_in = $place)]
        #[expect(dead_code, reason = "`Query` and `conditions` parse the values")]
        pub(crate) struct $name($(#[$attribute])* Option<$kind>);
    )*};
}

parameters! {
    /// This write alone waits for that many followers, or `all`; below WRITE_QUORUM it promises only that many copies
    #[param(minimum = 1)]
    WriteQuorum(Query, "quorum", u64);
    /// The version that the key must have now (0: the key must not exist)
    IfVersion(Query, "if_version", u64);
    /// Delete the key after that time, such as 30s, unless it is written again: from 1s to 2592000s
    WithTtl(Query, "ttl", String);
    /// Delete the key when this lease ends, unless it is written again without it
    WithLease(Query, "lease", String);
    /// `true`: the key keeps its expiry or lease. `ttl` or `lease` then applies only if it has neither
    KeepTtl(Query, "keep_ttl", bool);
    /// `true` adds `latency_ms`, and `acknowledged_by`: the followers that had it by then, in the order of their acknowledgements, and when each had synced a `disk` write
    Trace(Query, "trace", bool);
    /// `"V"`: as if_version=V; `*`: the key must exist
    IfMatch(Header, "if-match", String);
    /// `*`: as if_version=0, the key must not exist
    IfNoneMatch(Header, "if-none-match", String);
    /// The request may be sent again with this name, and is done once
    IdempotencyKey(Header, "idempotency-key", String);
    /// In a retry: the milliseconds since the first attempt that may have been stored was sent
    RetryAge(Header, "quorate-retry-age", u64);
    /// `memory` or `disk`: where the quorum must hold the write; the leader's DURABILITY if not given. Raft mode always waits for the disk
    WithDurability(Query, "durability", String);
    /// Ask that many nodes that are in sync, or `all`, this one included, and return the newest value
    #[param(minimum = 1)]
    ReadQuorum(Query, "quorum", u64);
    /// On the leader: wait until that many followers, or `all`, hold the version and have confirmed this leader since the read began
    /// (linearizable from WRITE_QUORUM on)
    #[param(minimum = 1)]
    MinAcks(Query, "min_acks", u64);
    /// Wait until this node holds every write up to this version
    MinVersion(Query, "min_version", u64);
    /// `linearizable`: the response reflects every write acknowledged before the read began. That is the default in raft mode,
    /// unless another guarantee is named; in quorum mode only the leader serves it. `lease`: the same, in raft mode with one round
    /// trip less, if the members' clocks run at the same rate. `local`: this node's own copy
    Consistency(Query, "consistency", String);
    /// `true`: the response has bytes in `value_base64` instead of `value`
    Base64(Query, "base64", bool);
    /// `return=minimal`: the response does not repeat the value
    Prefer(Header, "prefer", String);
    /// 410 unless the node has this history: `history_id` of the response that this request continues
    HistoryId(Query, "history_id", String);
    /// The parameter `history_id` as a header
    HistoryIdHeader(Header, "quorate-history-id", String);
}
