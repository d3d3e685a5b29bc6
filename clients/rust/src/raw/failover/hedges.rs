//! The budget for hedged requests, which would otherwise multiply an overload.
//!
//! As in gRPC, a hedge costs a token, and ten responses earn one. A frozen node must be passed without tokens
//! too. So one race at a time still hedges, and once a hedge has won, those that are waiting follow it.

use std::time::Duration;

use tokio::time::Instant;

use crate::raw::BaseUrl;

const COST: u32 = 10;
const DEBT_MAX: u32 = 100;
/// The pause before a hedge without a token. The race that has made the last one needs none, so that it gets to every node.
const PAUSE: Duration = Duration::from_millis(650);

#[derive(Default)]
pub(super) struct Hedges {
    debt: u32,
    spent_at: Option<Instant>,
    winner: Option<(Instant, BaseUrl)>,
}

impl Hedges {
    pub(super) fn earn(&mut self, url: &BaseUrl, has_overtaken: bool) {
        self.debt = self.debt.saturating_sub(1);
        if has_overtaken {
            self.winner = Some((Instant::now(), url.clone()));
        }
    }

    /// `own` is when the same race has last been allowed a hedge.
    pub(super) fn spend(&mut self, own: &mut Option<Instant>, now: Instant) -> bool {
        if self.debt + COST <= DEBT_MAX {
            self.debt += COST;
        } else if *own != self.spent_at && self.spent_at.is_some_and(|at| now < at + PAUSE) {
            return false;
        }
        (self.spent_at, *own) = (Some(now), Some(now));
        true
    }

    pub(super) fn winner(&self, since: Instant) -> Option<&BaseUrl> {
        self.winner.as_ref().filter(|(at, _)| *at > since).map(|(_, url)| url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_tokens_one_race_at_a_time_hedges() {
        let (mut hedges, mut own, now) = (Hedges::default(), None, Instant::now());
        assert_eq!((0..50).filter(|_| hedges.spend(&mut None, now)).count(), 10);
        assert!(hedges.spend(&mut own, now + PAUSE) && hedges.spend(&mut own, now + PAUSE));
        assert_eq!((0..50).filter(|_| hedges.spend(&mut None, now + PAUSE * 2)).count(), 1);
    }
}
