//! How far a run has come, for whoever shows it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::load::{LoadWatch, RunLength};
use super::settings::Settings;

/// The progress of a run.
#[derive(Default)]
pub(crate) struct BenchProgress {
    /// `None` until the turns begin.
    position: Mutex<Option<Position>>,
    pub(super) load: Arc<LoadWatch>,
}

struct Position {
    settings: Settings,
    cases: usize,
    began: Instant,
    turns_begun: u64,
    /// The end of this turn's warm-up.
    warm_at: Option<Instant>,
    activity: String,
}

impl BenchProgress {
    /// The share of the run that is done, from 0 to 1, and what it does now.
    pub(crate) fn now(&self) -> Option<(f64, String)> {
        let position = self.position.lock();
        let Position { settings, cases, began, turns_begun, warm_at, activity } = position.as_ref()?;
        let of_turn = match settings.length {
            RunLength::Requests(writes) => {
                self.writes_of_turn(settings, *warm_at) / (settings.warmup_writes as f64 + writes as f64)
            }
            RunLength::Duration(length) => warm_at.map_or(0.0, |at| at.elapsed().div_duration_f64(length)),
        };
        let turns = turns_begun.saturating_sub(1) as f64 + of_turn.min(1.0);
        let of_time = settings.time_plan.map_or(1.0, |plan| began.elapsed().div_duration_f64(plan.total));
        Some(((turns / (settings.repeats * *cases as u64) as f64).min(of_time).min(1.0), activity.clone()))
    }

    /// The time that each writer has taken per write, while the first turn lasts.
    pub(super) fn time_per_write(&self) -> Duration {
        let position = self.position.lock();
        let Some(Position { settings, began, warm_at, .. }) = &*position else { return Duration::ZERO };
        let (time, writes) = match (settings.rate_per_s, warm_at) {
            // After the warm-up, the writers of an open loop mostly wait for their schedule.
            (Some(_), Some(warm_at)) => (*warm_at - *began, settings.warmup_writes as f64),
            _ => (began.elapsed(), self.writes_of_turn(settings, *warm_at)),
        };
        time.div_f64((writes / settings.writers as f64).max(1.0))
    }

    /// With those of the warm-up.
    fn writes_of_turn(&self, settings: &Settings, warm_at: Option<Instant>) -> f64 {
        (warm_at.map_or(0, |_| settings.warmup_writes) + self.load.done.load(Ordering::Relaxed)) as f64
    }

    /// The turns begin, at the time that this returns.
    pub(super) fn begin(&self, settings: &Settings, cases: usize) -> Instant {
        let (settings, began, activity) = (settings.clone(), Instant::now(), String::new());
        *self.position.lock() =
            Some(Position { settings, cases, began, turns_begun: 0, warm_at: None, activity });
        began
    }

    pub(super) fn begin_turn(&self, quorum: usize, repeat: u64) {
        self.load.done.store(0, Ordering::Relaxed);
        self.update(|position| {
            (position.turns_begun, position.warm_at) = (position.turns_begun + 1, None);
            position.activity = format!("repetition {repeat}, quorum {quorum}");
        });
    }

    pub(super) fn end_warm_up(&self, at: Instant) {
        self.update(|position| position.warm_at = Some(at));
    }

    /// The turns are over, and the whole stores are compared.
    pub(super) fn compare(&self) {
        self.update(|position| position.activity = "comparing all keys".into());
    }

    fn update(&self, change: impl FnOnce(&mut Position)) {
        self.position.lock().as_mut().map(change);
    }
}
