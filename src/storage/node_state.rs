//! The table `node_state`: read and checked once, kept in memory, and written as a whole.
//!
//! Its row `checksum` covers all others, so a row that is missing or added shows like one that has changed.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::error::Fault;
use super::layout::LAYOUT;
use crate::store::Checksum;

const CHECKSUM: &str = "checksum";
const LAYOUT_KEY: &str = "layout";
const REVISION: &str = "revision";

#[derive(Default)]
pub(super) struct NodeState {
    /// Without `layout` and `checksum`.
    rows: BTreeMap<String, String>,
    /// The database has layout 1, which has no checksums.
    pub(super) is_layout_1: bool,
    /// `rows` differs from what is committed.
    pub(super) is_changed: bool,
}

impl NodeState {
    /// Reads and checks the table.
    pub(super) fn load(connection: &Connection) -> Result<NodeState, Fault> {
        let (mut state, layout, checksum) = NodeState::read(connection)?;
        state.is_layout_1 = layout == "1" && checksum.is_none();
        if !state.is_layout_1 && checksum != Some(state.checksum()) {
            return Err(Fault::Damaged("the table node_state does not match its checksum".into()));
        }
        if !state.is_layout_1 && layout != LAYOUT.to_string() {
            return Err(Fault::Damaged(format!("its layout is {LAYOUT}, and node_state says {layout:?}")));
        }
        Ok(state)
    }

    /// The number of the layout, unless the checksum shows that it is this program's. Every layout keeps its number in that row.
    pub(super) fn foreign_layout(connection: &Connection) -> Option<u64> {
        if NodeState::read(connection).is_ok_and(|(state, _, checksum)| checksum == Some(state.checksum())) {
            return None;
        }
        let select = "SELECT value FROM node_state WHERE key = 'layout'";
        connection.query_row(select, [], |row| row.get::<_, String>(0)).ok()?.parse().ok()
    }

    /// The rows, and apart from them the layout and the checksum.
    fn read(connection: &Connection) -> Result<(NodeState, String, Option<String>), Fault> {
        let mut select = connection.prepare("SELECT key, value FROM node_state")?;
        let mut rows = BTreeMap::<String, String>::new();
        for row in select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))? {
            let (key, value) = row?;
            if rows.insert(key, value).is_some() {
                return Err(Fault::Damaged("a row of node_state is there twice".into()));
            }
        }
        let (layout, checksum) = (rows.remove(LAYOUT_KEY).unwrap_or_default(), rows.remove(CHECKSUM));
        Ok((NodeState { rows, ..NodeState::default() }, layout, checksum))
    }

    fn checksum(&self) -> String {
        let mut checksum = Checksum::default();
        checksum.add_bytes(&LAYOUT.to_le_bytes());
        for text in self.rows.iter().flat_map(|(key, value)| [key, value]) {
            checksum.add_bytes(&(text.len() as u64).to_le_bytes());
            checksum.add_bytes(text.as_bytes());
        }
        checksum.finish().to_string()
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.rows.get(key).map(String::as_str)
    }

    pub(super) fn number(&self, key: &str) -> Option<u64> {
        self.get(key)?.parse().ok()
    }

    /// Counts the calls of [`NodeState::put`]. The high-water mark has it, so that none of them is lost unnoticed.
    pub(super) fn revision(&self) -> u64 {
        self.number(REVISION).unwrap_or_default()
    }

    /// Sets a row that the node must never forget.
    pub(super) fn put(&mut self, key: &str, value: impl ToString) {
        self.note(key, value);
        self.note(REVISION, self.revision() + 1);
    }

    /// Sets a row that may be lost together with its transaction.
    pub(super) fn note(&mut self, key: &str, value: impl ToString) {
        self.rows.insert(key.to_owned(), value.to_string());
        self.is_changed = true;
    }

    /// Puts the table into the open transaction. It fits into one page.
    pub(super) fn save(&self, connection: &Connection) -> Result<(), Fault> {
        let put = "INSERT INTO node_state (key, value) VALUES (?1, ?2) \
                   ON CONFLICT (key) DO UPDATE SET value = excluded.value";
        let mut put = connection.prepare_cached(put)?;
        for (key, value) in &self.rows {
            put.execute([key, value])?;
        }
        put.execute([LAYOUT_KEY, &LAYOUT.to_string()])?;
        put.execute([CHECKSUM, &self.checksum()])?;
        Ok(())
    }
}
