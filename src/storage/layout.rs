//! The tables of the database, and the migration from layout 1, which has no checksums.

use rusqlite::Connection;

use super::error::Fault;

/// The layout that this program writes.
pub(super) const LAYOUT: u32 = 2;

const NODE_STATE: &str = "CREATE TABLE node_state (key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID";
const LOGS: &str = "CREATE TABLE logs (index_ INTEGER PRIMARY KEY, term INTEGER NOT NULL, command TEXT NOT NULL, \
                    timestamp REAL NOT NULL, checksum INTEGER)";
const LOGS_OF_LAYOUT_1: &str = "CREATE TABLE logs (index_ INTEGER PRIMARY KEY, term INTEGER NOT NULL, \
                                command TEXT NOT NULL, timestamp REAL NOT NULL)";

pub(super) fn create_tables(connection: &Connection) -> Result<(), Fault> {
    Ok(connection.execute_batch(&format!("{LOGS}; {NODE_STATE}"))?)
}

/// Checks the definitions of the tables. With a changed type, SQLite would convert what is written later.
pub(super) fn check_tables(connection: &Connection, is_layout_1: bool) -> Result<(), Fault> {
    let logs = if is_layout_1 { LOGS_OF_LAYOUT_1 } else { LOGS };
    let compact = |sql: &str| sql.split_ascii_whitespace().collect::<String>();
    for (table, expected) in [("logs", logs), ("node_state", NODE_STATE)] {
        let select = "SELECT sql FROM sqlite_schema WHERE name = ?1";
        let found: String = connection.query_row(select, [table], |row| row.get(0))?;
        if compact(&found) != compact(expected) {
            return Err(Fault::Damaged(format!("the definition of the table {table} has changed")));
        }
    }
    Ok(())
}

/// Adds the checksums of the entries, by index, to a log of layout 1. The caller's transaction makes the migration atomic.
pub(super) fn add_checksums(connection: &Connection, checksums: &[(u64, u32)]) -> Result<(), Fault> {
    connection.execute_batch("ALTER TABLE logs ADD COLUMN checksum INTEGER")?;
    let mut update = connection.prepare("UPDATE logs SET checksum = ?2 WHERE index_ = ?1")?;
    for (index, checksum) in checksums {
        update.execute((index.cast_signed(), checksum))?;
    }
    Ok(())
}
