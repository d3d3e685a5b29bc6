//! Transactions that change several keys at once, and whether a node ever shows a part of one, or one without what it was decided by.
//!
//! Every value is written once, so a value names its place in its transaction. The changes of a transaction have consecutive versions:
//! a node that shows one of them knows by that which versions the other keys must have reached. The same holds for what was written on
//! condition that a part of a transaction was there, and for what was built on that in turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate::replication::outcome::{Committed, Request, WriteFailure, Written};
use quorate::store::{
    Action, Change, Comparison, Expected, Key, RetryKey, Transaction, TransactionOp, TransactionOutcome, Ttl,
    Value, Version,
};

use crate::json_text;
use crate::network::{Addressee, Network};

/// A transaction, as a client asks for it.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    pub transaction: Arc<Transaction>,
    /// `None` means `WRITE_QUORUM`.
    pub quorum: Option<u64>,
}

impl TransactionRequest {
    /// Sends it once, to the `submit` of a node.
    pub async fn send<Done: Future<Output = Result<Committed, WriteFailure>>>(
        &self,
        submit: impl FnOnce(Request) -> Done,
    ) -> Result<Written, WriteFailure> {
        let request =
            Request { quorum: self.quorum, ..Request::new(Action::Transaction(self.transaction.clone())) };
        Ok(submit(request).await?.written)
    }
}

/// A change that a transaction makes.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    pub key: usize,
    /// What its value carries; `None` deletes the key.
    pub number: Option<u64>,
}

/// A step of a branch.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Change(Part),
    /// Reads this key.
    Read(usize),
}

/// A transaction that was sent. If its condition holds, it makes its changes, and else it reads the key of the condition.
#[derive(Clone, Debug, Default)]
pub struct SentTransaction {
    pub parts: Vec<Part>,
    /// The version that a key had to be at.
    pub condition: Option<(usize, Version)>,
    /// A key that both branches read: the first one before its changes, and again after them.
    pub read: Option<usize>,
    /// What its client was told, if that can no longer be lost.
    pub answer: Option<Answer>,
}

/// The outcome of a transaction, with the numbers that values carry.
#[derive(Clone, Debug)]
pub struct Answer {
    pub succeeded: bool,
    /// The last version that it was given, or the store's at that moment.
    pub version: Version,
    /// For each step: its version, and the number that was read.
    pub results: Vec<(Version, Option<u64>)>,
}

impl SentTransaction {
    /// The steps if the condition holds, or else.
    pub fn branch(&self, succeeded: bool) -> Vec<Step> {
        let read = || self.read.map(Step::Read);
        if succeeded {
            let changes = self.parts.iter().copied().map(Step::Change);
            read().into_iter().chain(changes).chain(read()).collect()
        } else {
            self.condition.map(|(key, _)| Step::Read(key)).into_iter().chain(read()).collect()
        }
    }

    /// The number of changes that it has made, by this answer.
    pub fn changes_told(&self, answer: &Answer) -> u64 {
        let steps = self.branch(answer.succeeded).into_iter().zip(&answer.results);
        steps.filter(|(step, (version, _))| matches!(step, Step::Change(_)) && *version > 0).count() as u64
    }
}

/// What a client was told of a transaction.
#[derive(Debug)]
pub struct Told {
    /// Nothing, if the node died first.
    pub result: Option<Result<Written, WriteFailure>>,
    /// It was carried out, and that can no longer be lost.
    pub is_settled: bool,
}

impl Told {
    /// Two clients have sent the same request at the same time: it is done once, so whoever knows the outcome knows the same. Returns what
    /// both know together.
    pub fn agree<Node: Addressee>(self, other: Told, network: &Network<Node>) -> Told {
        let outcome = |told: &Told| match &told.result {
            Some(Ok(written)) if told.is_settled => written.transaction.clone(),
            _ => None,
        };
        if let (Some(one), Some(other)) = (outcome(&self), outcome(&other)) {
            let told = |outcome: &TransactionOutcome| {
                let versions: Vec<Version> = outcome.results.iter().map(|result| result.version).collect();
                (outcome.succeeded, outcome.version, versions)
            };
            assert_eq!(told(&one), told(&other), "one request was done twice");
            network.count("requests of two clients done once");
        }
        let is_refused = |told: &Told| {
            matches!(
                told.result,
                Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_) | WriteFailure::Invalid(_)))
            )
        };
        match (self.is_settled, other.is_settled) {
            (true, _) => self,
            (_, true) => other,
            _ if is_refused(&self) && is_refused(&other) => self,
            // One of them may have done it, or may have seen what is lost since.
            _ => Told { result: None, is_settled: false },
        }
    }
}

/// All transactions that were ever sent.
#[derive(Default)]
pub struct Transactions {
    sent: Vec<SentTransaction>,
    /// The transaction of each value, and its place in it.
    places: BTreeMap<u64, (usize, usize)>,
    /// What was seen at each version.
    seen: BTreeMap<Version, u64>,
}

/// What [`Transactions::judge`] could judge.
#[derive(Default)]
pub struct Judged {
    /// Writes of transactions.
    pub parts: usize,
    /// Writes of transactions that later writes were built on.
    pub causes: usize,
}

impl Judged {
    pub fn count<Node: Addressee>(&self, network: &Network<Node>) {
        (0..self.parts).for_each(|_| network.count("parts of transactions seen"));
        (0..self.causes).for_each(|_| network.count("writes built on transactions seen"));
    }
}

fn key_name(key: usize) -> Key {
    format!("k{}", json_text::key_of(key)).into()
}

impl Transactions {
    /// Makes the request for a transaction. If it `is_retried`, it may be sent several times, and is done once. Returns its number as
    /// well, for [`Transactions::answered`].
    pub fn request(
        &mut self,
        transaction: SentTransaction,
        is_retried: bool,
        quorum: Option<u64>,
    ) -> (usize, TransactionRequest) {
        for (place, part) in transaction.parts.iter().enumerate() {
            part.number.map(|number| self.places.insert(number, (self.sent.len(), place)));
        }
        let operation = |step: Step| match step {
            Step::Change(Part { key, number }) => TransactionOp::Change {
                key: key_name(key),
                change: Change::from(number.map(|n| Value::from_json_text(&json_text::carrying(n)))),
            },
            Step::Read(key) => TransactionOp::Read { key: key_name(key) },
        };
        let branch = |succeeded| transaction.branch(succeeded).into_iter().map(operation).collect();
        let comparison =
            |(key, version)| Comparison { key: key_name(key), expected: Expected::Version(version) };
        let name = format!("transaction-{}", self.sent.len());
        let request = Transaction {
            reads_versions: false,
            retry: is_retried.then(|| retry_key(&name)),
            comparisons: transaction.condition.map(comparison).into_iter().collect(),
            then: branch(true),
            otherwise: branch(false),
        };
        self.sent.push(transaction);
        (self.sent.len() - 1, TransactionRequest { transaction: Arc::new(request), quorum })
    }

    /// Its client was told this, and it can no longer be lost. Returns how many changes it has made.
    pub fn answered(&mut self, nth: usize, outcome: &TransactionOutcome) -> u64 {
        let number = |value: &Value| json_text::number_in(value.as_str()).expect("values carry numbers");
        let results =
            outcome.results.iter().map(|result| (result.version, result.value.as_ref().map(number)));
        let TransactionOutcome { succeeded, version, .. } = *outcome;
        let answer = Answer { succeeded, version, results: results.collect() };
        let sent = &mut self.sent[nth];
        let changes = sent.changes_told(&answer);
        sent.answer = Some(answer);
        changes
    }

    /// All of them.
    pub fn sent(&self) -> &[SentTransaction] {
        &self.sent
    }

    /// A write of one key, on condition that it was at this version.
    pub fn conditional_write(&mut self, key: usize, number: u64, condition: Version) {
        self.places.insert(number, (self.sent.len(), 0));
        let parts = vec![Part { key, number: Some(number) }];
        self.sent.push(SentTransaction {
            parts,
            condition: Some((key, condition)),
            ..SentTransaction::default()
        });
    }

    /// The value has this version.
    pub fn saw(&mut self, version: Version, number: u64) {
        self.seen.insert(version, number);
    }

    /// Judges what a node shows of all keys at one moment: version and number. Returns how many writes were judged by a transaction:
    /// their own, or one that they were built on.
    pub fn judge(&mut self, shown: &BTreeMap<usize, (Version, u64)>) -> Judged {
        self.seen.extend(shown.values().copied());
        let mut judged = Judged::default();
        // A key that is missing may have been deleted since.
        let has_reached = |key: &usize, least: Version| shown.get(key).is_none_or(|(held, _)| *held >= least);
        let mut left: Vec<(Version, u64, bool)> =
            shown.values().map(|(v, number)| (*v, *number, false)).collect();
        while let Some((version, number, is_cause)) = left.pop() {
            let Some((transaction, place)) = self.places.get(&number) else { continue };
            let SentTransaction { parts, condition, .. } = &self.sent[*transaction];
            if parts.len() > 1 {
                *(if is_cause { &mut judged.causes } else { &mut judged.parts }) += 1;
            }
            for (other, part) in parts.iter().enumerate() {
                // A delete of a missing key is given no version.
                let least = match other.checked_sub(*place) {
                    Some(_) => {
                        let between = parts[place + 1..=other.max(*place)].iter();
                        version + between.filter(|part| part.number.is_some()).count() as u64
                    }
                    None => version.saturating_sub((place - other) as u64),
                };
                assert!(
                    has_reached(&part.key, least),
                    "version {version} of a transaction is shown, and key {} has not reached {least}",
                    part.key
                );
            }
            if let Some((key, at)) = condition {
                assert!(
                    has_reached(key, *at),
                    "version {version} is shown, which was written because key {key} was at {at}, and {at} is not there"
                );
                left.extend(self.seen.get(at).map(|number| (*at, *number, true)));
            }
        }
        judged
    }
}

/// Few are remembered, and yet all that may still be sent again: there are fewer clients.
pub fn retry_key(name: &str) -> RetryKey {
    RetryKey::new(name, &[], Ttl::new(Ttl::MAX).expect("it is a time to live"), 20)
}
