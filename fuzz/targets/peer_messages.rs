//! Messages to a follower in quorum mode, one line each, in any order: its route's number and its JSON.

#![no_main]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use libfuzzer_sys::fuzz_target;
use quorate::address::PeerUrl;
use quorate::config::Limits;
use quorate::observe::Observer;
use quorate::replication::Replication;
use quorate::replication::quorum::{Environment, FollowerNode};
use quorate::tasks::Tasks;
use quorate::timer::TokioTimers;
use quorate::wire::{Faults, Payload, PeerError, PeerPath, PeerResponse, Transport};

/// A follower sends nothing by itself.
struct Nowhere;

impl Transport for Nowhere {
    fn post(
        &self,
        _: &PeerUrl,
        _: PeerPath,
        _: Payload,
        _: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        async { Err(PeerError::NotSent("there is nobody".into())) }.boxed()
    }
}

fuzz_target!(|bytes: &[u8]| {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() else { return };
    runtime.block_on(async {
        let Ok(advertise) = PeerUrl::parse("follower:5000") else { return };
        let env = Environment {
            node_id: "follower".into(),
            advertise,
            transport: Arc::new(Nowhere),
            timers: Arc::new(TokioTimers),
            tasks: Tasks::new(),
            seed: 1,
            unix_ms: Arc::new(|| 1_000_000),
            observer: Observer::default(),
            faults: Faults::default(),
        };
        let follower = Replication::Follower(FollowerNode::start(Limits::default(), None, env));
        for message in bytes.split(|byte| *byte == b'\n') {
            let Some((route, body)) = message.split_first() else { continue };
            let path = PeerPath::ALL[usize::from(*route) % PeerPath::ALL.len()];
            // Refused or carried out: both are answers.
            let _ = follower.handle(path, Bytes::copy_from_slice(body)).await;
            let _ = follower.status();
        }
    });
});
