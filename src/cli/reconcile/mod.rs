//! Makes keys of a cluster equal to what a source, such as a file, says that they should be.
//!
//! The source checks each [`Edit`] against the cluster's [`limits`], and puts it into a [`spool`]. Only when all
//! have passed is each batch compared with the cluster ([`plan`]), and then listed ([`preview`]) or sent
//! ([`send`]), [`atomic`]ally if the changes fit into one transaction. Every change is a compare-and-swap, and
//! [`contention`] says what becomes of one that keeps failing. A source that has read the cluster says
//! what it has seen ([`basis`]).

mod atomic;
mod basis;
mod contention;
mod edit;
mod lifetimes;
mod limits;
mod plan;
mod preview;
mod send;
mod spool;
mod tally;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::mem;
use std::ops::ControlFlow;

pub(super) use self::basis::Basis;
pub(super) use self::edit::Edit;
use self::lifetimes::Lifetimes;
pub(super) use self::lifetimes::{Row, listing};
pub(super) use self::limits::Limits;
pub(super) use self::plan::read_alone;
use self::plan::{Action, Planner, Step};
use self::preview::{Preview, list_deletes};
use self::send::Sender;
pub(super) use self::spool::{Spool, SpoolWriter};
pub(super) use self::tally::{Named, Tally};
use super::CliError;
use super::bulk::{Session, keys};
use super::output::remark;
use super::remote::{QueryParams, Target};
use crate::store::is_internal_name;

/// Batches at a time: enough to hide the round trips and the fsyncs.
pub(super) const IN_FLIGHT_MAX: usize = 8;

/// How edits are to be applied.
pub(super) struct Options {
    /// What each write waits for.
    pub acks: QueryParams,
    pub is_dry_run: bool,
    /// The summary is JSON, and stands for the list of changes.
    pub is_json: bool,
    /// Send the changes as one transaction if they fit. The source must have each key only once.
    pub prefers_atomic: bool,
    /// Write only the keys that do not exist.
    pub keeps_existing: bool,
    /// Write nothing if more keys would be deleted.
    pub max_deletes: Option<DeleteCap>,
    /// Whether a stored value will do for a wanted one that has another text.
    pub is_equivalent: fn(stored: &str, wanted: &str) -> bool,
    pub basis: Option<Basis>,
}

/// The number of keys that may be deleted.
#[derive(Clone, Copy)]
pub(super) enum DeleteCap {
    /// `--max-deletes`
    Given(u64),
    /// The default of a prune of a directory with this many keys: never all, and beyond ten at most half.
    OfDirectory(u64),
}

impl DeleteCap {
    /// The same once it is known that `spared` keys of the directory are held or gone, and so are not its data.
    fn without(self, spared: u64) -> DeleteCap {
        match self {
            DeleteCap::Given(_) => self,
            DeleteCap::OfDirectory(keys) => DeleteCap::OfDirectory(keys.saturating_sub(spared)),
        }
    }

    fn max(self) -> u64 {
        match self {
            DeleteCap::Given(max) => max,
            DeleteCap::OfDirectory(keys) => (keys / 2).max(10).min(keys.saturating_sub(1)),
        }
    }
}

/// The cluster whose keys are to change.
pub(super) struct Destination {
    pub session: Session,
    pub limits: Limits,
    lifetimes: Lifetimes,
}

impl Destination {
    pub(super) async fn open(target: &Target, is_dry_run: bool) -> Result<Destination, CliError> {
        let session = Session::open(target).await?;
        let limits = Limits::of(&session).await?;
        if !is_dry_run && limits.token.role.as_deref() == Some("read") {
            let problem = "the token has the role read, which allows only --dry-run; nothing was written";
            return Err(CliError::Failed(problem.into()));
        }

        Ok(Destination { session, limits, lifetimes: Lifetimes::default() })
    }

    /// The keys of clients below `prefix`, for a source that deletes those which it lacks.
    pub(super) async fn keys_below(&mut self, prefix: &str) -> Result<BTreeSet<String>, CliError> {
        let mut stored = BTreeSet::new();
        let see = |key: &String| stored.extend((!is_internal_name(key)).then(|| key.clone()));
        self.lifetimes.list(&self.session, prefix, see).await?;
        Ok(stored)
    }

    /// Spools edits that must all be valid. Deletes should come last: see [`send`].
    pub(super) fn spool(&self, edits: impl IntoIterator<Item = Edit>) -> Result<Spool, CliError> {
        let mut spool = SpoolWriter::new(self.limits.batch).map_err(CliError::Failed)?;
        for edit in edits {
            let bytes = self.limits.check(&edit).map_err(CliError::Usage)?;
            spool.push(edit, bytes).map_err(CliError::Failed)?;
        }
        spool.finish().map_err(CliError::Failed)
    }

    /// Makes the edits that would change something, or lists them, and counts all in `tally`. That may have
    /// the edits of an earlier call.
    pub(super) async fn apply(
        &mut self,
        spool: &Spool,
        options: &Options,
        tally: &RefCell<Tally>,
    ) -> Result<(), CliError> {
        tally.borrow_mut().expect_writes(spool.keys - spool.deletes);
        if !options.is_dry_run && !tally.borrow().may_have_changed() {
            self.session.start_now().await?;
            let undo = &mut tally.borrow_mut().undo;
            undo.start = Some(self.session.command.start);
            undo.history_id.clone_from(&self.limits.history_id);
        }

        // Another spool may have keys that this listing lacks.
        let mut lifetimes = mem::take(&mut self.lifetimes);
        let Destination { session, limits, .. } = &*self;

        let explain = |error| tally.borrow().explain(error);
        if !options.keeps_existing || spool.deletes > 0 {
            lifetimes.prepare(session, spool).await.map_err(explain)?;
        }

        let mut planner = Planner { session, lifetimes: &lifetimes, options, spared: HashSet::new() };
        if options.is_dry_run {
            return dry_run(&planner, limits, spool, tally).await;
        }

        let deleted = tally.borrow().deleted.clone();
        if options.max_deletes.is_some_and(|cap| deleted.len() as u64 + spool.deletes > cap.max()) {
            planner.spared = count_deletes(&planner, spool, deleted).await.map_err(explain)?;
        }
        let transaction = plan_transaction(&planner, limits, spool).await.map_err(explain)?;

        let sender = Sender { planner: &planner, limits, tally };
        let sent = match transaction {
            Some(planned) => atomic::write(&sender, planned).await,
            // If existing keys are kept, the first write of a key stays, which must be its last value.
            None => sender.write(spool, options.keeps_existing && !options.prefers_atomic).await,
        };
        tally.borrow().conclude(sent)
    }
}

/// Checks that the changes fit into the store, and returns them if they are to be one transaction.
async fn plan_transaction(
    planner: &Planner<'_>,
    limits: &Limits,
    spool: &Spool,
) -> Result<Option<Vec<(Edit, Step)>>, CliError> {
    let prefers_atomic = planner.options.prefers_atomic;
    let transaction = if prefers_atomic { atomic::plan(planner, limits, spool).await? } else { None };
    planner.check_room(spool, limits.store, transaction.is_some()).await?;

    if prefers_atomic && transaction.is_none() {
        remark("the changes do not fit into one transaction, so they take several steps");
    }
    Ok(transaction)
}

async fn dry_run(
    planner: &Planner<'_>,
    limits: &Limits,
    spool: &Spool,
    tally: &RefCell<Tally>,
) -> Result<(), CliError> {
    let mut preview = Preview::default();
    let counted = planner.survey(spool, |edit, step| {
        tally.borrow_mut().count(edit.key(), &step);
        preview.add(&edit, &step);
        ControlFlow::Continue(())
    });
    let _ = counted.await?;

    let spared = spool.deletes.saturating_sub(tally.borrow().deleted.len() as u64);
    let within_cap = check_cap(&tally.borrow().deleted, spared, planner.options);
    if !planner.options.is_json {
        preview.print(&tally.borrow().deleted);
    } else if within_cap.is_err() {
        list_deletes(&tally.borrow().deleted);
    }
    within_cap?;

    plan_transaction(planner, limits, spool).await.map(drop)
}

/// Fails if too many keys would be deleted, together with the `deletes` so far. Returns the others that the source
/// lacks, which must then stay whatever happens to them.
async fn count_deletes(
    planner: &Planner<'_>,
    spool: &Spool,
    mut deletes: BTreeSet<String>,
) -> Result<HashSet<String>, CliError> {
    let mut spared = HashSet::new();
    let counted = planner.survey(spool, |edit, step| {
        match edit {
            Edit::Delete { key } if step.action == Action::Delete => _ = deletes.insert(key),
            Edit::Delete { key } if step.action != Action::Outdated => _ = spared.insert(key),
            Edit::Delete { .. } | Edit::Write { .. } => {}
        }
        ControlFlow::Continue(())
    });
    let _ = counted.await?;

    check_cap(&deletes, spared.len() as u64, planner.options).inspect_err(|_| list_deletes(&deletes))?;
    Ok(spared)
}

fn check_cap(deletes: &BTreeSet<String>, spared: u64, options: &Options) -> Result<(), CliError> {
    let count = deletes.len() as u64;
    let problem = match options.max_deletes.map(|cap| cap.without(spared)).filter(|cap| count > cap.max()) {
        None => return Ok(()),
        Some(DeleteCap::Given(max)) => {
            format!("{} would be deleted, and --max-deletes is {max}; nothing was written", keys(count))
        }
        Some(DeleteCap::OfDirectory(all)) => format!(
            "{count} of the directory's {} would be deleted; nothing was written\n\
             If the file is right, add --max-deletes {count}",
            keys(all)
        ),
    };
    Err(CliError::ConditionFailed(problem))
}
