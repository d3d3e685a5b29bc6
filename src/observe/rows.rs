//! Rows: for each sampled write, when which follower had it, as the leader saw it. PURE.
//!
//! Owns their form as NDJSON, one row a line: `GET /predict/rows` sends it, and `quorate predict FILE` reads it. All times
//! are whole microseconds, so a row that was written and read back is the same row, and the same is predicted from it.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::mode::{Durability, Mode};
use crate::store::{Key, NewerFormat};

/// The format of a line. 1 is a [`Row`] without a number, 2 adds the fields of [`Additions`], and 3 adds
/// `durability` and `synced_us`.
const FORMAT: u32 = 3;

/// Infinitely late.
pub(crate) const NEVER: u64 = u64::MAX;

/// One write. Times are microseconds since its arrival at the leader, on the leader's monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The version that the write was given.
    pub version: u64,
    /// Its key.
    pub key: Key,
    /// An upper bound of the bytes of its entry.
    pub bytes: u64,
    /// The mode of the cluster.
    pub mode: Mode,
    /// Quorum mode: where its client wanted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// The time at which it arrived, since the first recorded write did.
    pub arrived_us: u64,
    /// Followers that the client waited for.
    pub quorum: usize,
    /// The time for which the client waited for them at most.
    pub timeout_us: u64,
    /// The time at which it was answered; `None` if that many had not acknowledged it in time. In quorum mode a `disk`
    /// write then still waits for its fsyncs.
    pub answered_us: Option<u64>,
    /// Raft mode: when a majority had it on disk.
    pub commit_us: Option<u64>,
    /// All followers, in the order of the leader's list.
    pub followers: Vec<FollowerTimes>,
    /// Reads that were made to find out whether a follower showed the write yet.
    #[serde(default)]
    pub probes: Vec<Probe>,
}

/// The times at which one follower had the write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerTimes {
    /// Its name.
    pub node_id: Arc<str>,
    /// The injected delay that was drawn; 0 if none.
    pub delay_us: u64,
    /// The time at which the message with the write left; `None` if it was never acknowledged.
    pub sent_us: Option<u64>,
    /// The earliest and the latest instant at which a read there may have begun to see the write.
    pub visible_us: Option<[u64; 2]>,
    /// The time at which its acknowledgement arrived; `None` if it never did, which is infinitely late and not missing.
    pub ack_us: Option<u64>,
    /// The time at which it reported that it had synced all that a `disk` write waits for; `None` if it never
    /// did, and for other writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub synced_us: Option<u64>,
    /// The number of the message: writes that one message took to this follower share its acknowledgement.
    pub batch: Option<u64>,
}

impl FollowerTimes {
    /// The times of a follower that has not had the write.
    pub(super) fn never(node_id: Arc<str>) -> FollowerTimes {
        FollowerTimes {
            node_id,
            delay_us: 0,
            sent_us: None,
            visible_us: None,
            ack_us: None,
            synced_us: None,
            batch: None,
        }
    }
}

/// A read at one follower, soon after the write was answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The follower.
    pub follower: Arc<str>,
    /// The time after the answer for which the read was planned.
    pub t_us: u64,
    /// The time at which the read left.
    pub sent_us: u64,
    /// The time at which its answer had arrived.
    pub seen_us: u64,
    /// It did not show this write yet.
    pub stale: bool,
}

impl Row {
    /// The time at which a write that waits for `quorum` followers is answered: at the `quorum`-th acknowledgement, and in raft mode not
    /// before the commit. `None` if that never happens.
    pub fn kth_ack_us(&self, quorum: usize) -> Option<u64> {
        let latency_us = match quorum {
            0 => self.committed_us(),
            _ => *self.latencies_us().get(quorum - 1)?,
        };
        Some(latency_us).filter(|latency_us| *latency_us != NEVER)
    }

    /// The same for every quorum from 1, in order; [`NEVER`] where it never happens.
    pub(crate) fn latencies_us(&self) -> Vec<u64> {
        let committed_us = self.committed_us();
        let acks_us = self.followers.iter().map(|times| times.ack_us.unwrap_or(NEVER).max(committed_us));
        let mut latencies_us: Vec<u64> = acks_us.collect();
        latencies_us.sort_unstable();
        latencies_us
    }

    /// The time at which a `disk` write that waits for `quorum` followers gets its response, which needs that many
    /// acknowledgements and as many fsyncs. [`NEVER`] if it gets none; `None` for other writes.
    pub(crate) fn on_disk_us(&self, quorum: usize) -> Option<u64> {
        if self.durability != Some(Durability::Disk) {
            return None;
        }

        let mut synced_us = Vec::from_iter(self.followers.iter().filter_map(|times| times.synced_us));
        synced_us.sort_unstable();
        let kth_synced_us = quorum.checked_sub(1).map_or(0, |nth| *synced_us.get(nth).unwrap_or(&NEVER));
        Some(kth_synced_us.max(self.kth_ack_us(quorum).unwrap_or(NEVER)))
    }

    /// A raft write is not answered before its commit, however few followers its client asked for.
    fn committed_us(&self) -> u64 {
        match self.mode {
            Mode::Quorum => 0,
            Mode::Raft => self.commit_us.unwrap_or(NEVER),
        }
    }
}

/// The time at which the `k`-th of the followers to acknowledge did so; 0 for `k` = 0, `None` if fewer ever did.
pub(crate) fn kth_ack_us(followers: &[FollowerTimes], k: usize) -> Option<u64> {
    let mut acks_us: Vec<u64> = followers.iter().filter_map(|times| times.ack_us).collect();
    acks_us.sort_unstable();
    match k {
        0 => Some(0),
        _ => acks_us.get(k - 1).copied(),
    }
}

/// The fields of a line that [`Row`], which is public, cannot gain.
#[derive(Serialize, Deserialize)]
struct Additions {
    format: Option<u32>,
    /// The time between the arrivals of a write and of the request before it on its connection; `None` if there was none.
    cycle_us: Option<u64>,
}

/// Writes a row and its cycle as one line of NDJSON, with its line feed.
pub(crate) fn encode_with_cycle(row: &Row, cycle_us: Option<u64>) -> serde_json::Result<String> {
    #[derive(Serialize)]
    struct Line<'a> {
        #[serde(flatten)]
        row: &'a Row,
        #[serde(flatten)]
        additions: Additions,
    }
    let line = Line { row, additions: Additions { format: Some(FORMAT), cycle_us } };
    Ok(serde_json::to_string(&line)? + "\n")
}

/// Reads the cycle of each row that [`decode`] reads. `None` if no line has a format with cycles.
pub(crate) fn decode_cycles(text: &str) -> Result<Option<Vec<Option<u64>>>, String> {
    let lines: Vec<Additions> = decode_lines(text)?;
    let has_cycles = lines.iter().any(|line| line.format >= Some(2));
    Ok(has_cycles.then(|| lines.iter().map(|line| line.cycle_us).collect()))
}

/// Writes a row as one line of NDJSON in format 1, with its line feed.
///
/// # Errors
/// None in practice: a row holds only numbers, texts and lists.
pub fn encode(row: &Row) -> serde_json::Result<String> {
    let mut line = serde_json::to_string(row)?;
    line.push('\n');
    Ok(line)
}

/// Reads the lines of a file, oldest row first. Empty lines do not count.
///
/// # Errors
/// Names the first line that is not a row, and what is wrong with it.
pub fn decode(text: &str) -> Result<Vec<Arc<Row>>, String> {
    decode_lines(text)
}

fn decode_lines<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, String> {
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let rows = lines.map(|(number, line)| {
        NewerFormat::check_json("the row", line.as_bytes(), FORMAT)
            .map_err(|newer| format!("line {number}: {newer}"))?;
        serde_json::from_str(line)
            .map_err(|error| format!("line {number} is not a row as GET /predict/rows sends it: {error}"))
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The row of the documentation.
    const LINE: &str = r#"{"version":812,"key":"user/7","bytes":74,"mode":"quorum","arrived_us":1203444,"quorum":3,"timeout_us":2000000,"answered_us":702,"commit_us":null,"followers":[{"node_id":"follower1","delay_us":312,"sent_us":331,"visible_us":[352,520],"ack_us":520,"batch":417},{"node_id":"follower2","delay_us":900,"sent_us":903,"visible_us":null,"ack_us":null,"batch":null}],"probes":[{"follower":"follower2","t_us":5000,"sent_us":5711,"seen_us":5902,"stale":false}]}"#;

    const ROWS_3: &str = include_str!("../../tests/fixtures/formats/rows-3.ndjson");

    #[test]
    fn a_row_survives_its_line_byte_by_byte() {
        let rows = decode(LINE).unwrap();
        assert_eq!(rows[0].followers[0].visible_us, Some([352, 520]));
        assert_eq!(encode(&rows[0]).unwrap(), format!("{LINE}\n"));
    }

    #[test]
    fn rows_of_formats_2_and_3_survive_byte_by_byte() {
        for text in [include_str!("../../tests/fixtures/formats/rows-2.ndjson"), ROWS_3] {
            let (rows, cycles_us) = (decode(text).unwrap(), decode_cycles(text).unwrap().unwrap());
            assert!(cycles_us[0].is_none() && cycles_us[1..].iter().all(Option::is_some), "{cycles_us:?}");
            let lines =
                rows.iter().zip(cycles_us).map(|(row, cycle_us)| encode_with_cycle(row, cycle_us).unwrap());
            assert_eq!(lines.collect::<String>(), text.replace(r#""format":2"#, r#""format":3"#));
        }
        assert_eq!(decode_cycles(LINE), Ok(None));
    }

    #[test]
    fn a_disk_write_waits_for_its_acknowledgements_and_its_fsyncs() {
        let mut row = Row::clone(&decode(LINE).unwrap()[0]);
        assert_eq!(row.on_disk_us(1), None, "an old row says nothing about disks");

        row.durability = Some(Durability::Disk);
        assert_eq!([0, 1].map(|quorum| row.on_disk_us(quorum)), [Some(0), Some(NEVER)]);

        // The report of an fsync may overtake the acknowledgement.
        for (synced_us, expected_us) in [(900, 900), (400, 520)] {
            row.followers[0].synced_us = Some(synced_us);
            assert_eq!([1, 2].map(|quorum| row.on_disk_us(quorum)), [Some(expected_us), Some(NEVER)]);
        }
    }

    #[test]
    fn a_row_of_a_newer_format_is_called_newer() {
        for line in [r#"{"format":4}"#.to_owned(), LINE.replacen('{', r#"{"format":4,"#, 1)] {
            let error = decode(&line).unwrap_err();
            assert!(error.starts_with("line 1: the row has format 4, which is newer"), "{error}");
        }
    }

    #[test]
    fn an_error_names_the_line() {
        let text = format!("{LINE}\n\n{LINE}\n{}\n", LINE.replace("812", "\"x\""));
        let error = decode(&text).unwrap_err();
        assert!(error.starts_with("line 4 is not a row"), "{error}");
        assert_eq!(decode(&format!("{LINE}\r\n\n{LINE}")).unwrap().len(), 2);
        assert_eq!(decode(""), Ok(Vec::new()));
    }

    #[test]
    fn a_raft_write_is_answered_after_its_commit() {
        let mut row = Row::clone(&decode(LINE).unwrap()[0]);
        assert_eq!([0, 1, 2].map(|quorum| row.kth_ack_us(quorum)), [Some(0), Some(520), None]);
        row.mode = Mode::Raft;
        assert_eq!(row.kth_ack_us(1), None, "it was never committed");
        row.commit_us = Some(600);
        assert_eq!([0, 1, 2].map(|quorum| row.kth_ack_us(quorum)), [Some(600), Some(600), None]);
    }
}
