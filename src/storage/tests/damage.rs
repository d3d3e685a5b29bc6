//! Rows that have changed, vanished, moved or doubled, in a database that is sound for SQLite.

use super::*;

/// Entries 0 to 19, a vote and a cluster.
async fn filled() -> (Folder, Database) {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    database.join_cluster("c1").await.unwrap();
    database.save_vote(vote(2, true)).await.unwrap();
    append(&database, rows(2, 0..20)).await.unwrap();
    (folder, database)
}

fn edit(folder: &Folder, sql: &str) {
    rusqlite::Connection::open(folder.path().join(DATABASE_FILE)).unwrap().execute_batch(sql).unwrap();
}

/// Keeps out a member that starts with a changed row, and serves and replicates it.
/// Shows R60.
#[tokio::test]
async fn a_changed_missing_moved_or_doubled_row_stops_the_start() {
    let (sound, database) = filled().await;
    database.close();
    let state = "node_state does not match its checksum";
    for (sql, expected) in [
        ("UPDATE logs SET command = replace(command, '7', '9')", "entry 7 of the log does not match"),
        ("UPDATE logs SET term = 1 WHERE index_ = 0", "entry 0 of the log does not match"),
        ("UPDATE logs SET term = 3 WHERE index_ = 19", "entry 19 of the log does not match"),
        ("UPDATE logs SET checksum = NULL WHERE index_ = 4", "entry 4 of the log does not match"),
        ("DELETE FROM logs WHERE index_ = 0", "entry 0 of the log is missing"),
        ("DELETE FROM logs WHERE index_ = 7", "entry 7 of the log is missing"),
        ("DELETE FROM logs WHERE index_ = 19", "has lost its newest entries"),
        ("DELETE FROM logs", "has lost its newest entries"),
        ("UPDATE logs SET index_ = 99 WHERE index_ = 19", "entry 19 of the log is missing"),
        (
            "REPLACE INTO logs SELECT 5, term, command, timestamp, checksum FROM logs WHERE index_ = 6",
            "entry 5 of the log does not match",
        ),
        (
            "INSERT INTO logs SELECT 20, term, command, timestamp, checksum FROM logs WHERE index_ = 19",
            "entry 20 of the log does not match",
        ),
        ("UPDATE node_state SET value = '6' WHERE key = 'voted_for'", state),
        ("UPDATE node_state SET key = 'cluster_ie' WHERE key = 'cluster_id'", state),
        ("DELETE FROM node_state WHERE key = 'cluster_id'", state),
        ("DELETE FROM node_state WHERE key = 'checksum'", state),
        ("INSERT INTO node_state VALUES ('was_removed', 'true')", state),
        // No other number turns the checks off, or passes for a newer layout.
        ("UPDATE node_state SET value = '1' WHERE key = 'layout'", "its layout is 2"),
        ("UPDATE node_state SET value = '3' WHERE key = 'layout'", "its layout is 2"),
        (
            "UPDATE node_state SET value = '1' WHERE key = 'layout'; DELETE FROM node_state WHERE key = 'checksum'",
            "the definition of the table logs has changed",
        ),
        ("ALTER TABLE logs RENAME timestamp TO timestamq", "the definition of the table logs has changed"),
    ] {
        let folder = cut_power(sound.path());
        edit(&folder, sql);
        let before = files(folder.path());
        let text = error_of(folder.path()).to_string();
        for part in [expected, DATABASE_FILE, &folder.path().to_string_lossy(), "join again"] {
            assert!(text.contains(part), "{sql}: {text}");
        }
        assert!(before == files(folder.path()), "{sql}: a file has changed");
    }
    assert_eq!(positions(&open_ok(sound.path()).database).await.len(), 20);
}

#[tokio::test]
async fn the_first_row_behind_a_purge_is_missed() {
    let (folder, database) = filled().await;
    database.purge(LogPosition { term: 2, index: 9 });
    database.close();
    edit(&folder, "DELETE FROM logs WHERE index_ = 10");
    let text = error_of(folder.path()).to_string();
    assert!(text.contains("entry 10 of the log is missing"), "{text}");
}

/// Keeps out a member that forgets its removal: SQLite silently drops a transaction whose frame in the write-ahead log is damaged.
/// Shows R3.
#[tokio::test]
async fn a_lost_change_of_the_node_state_is_noticed() {
    let (folder, database) = filled().await;
    database.be_removed().await.unwrap();
    let killed = cut_power(folder.path());
    let path = killed.path().join("raft.sqlite-wal");
    let mut wal = fs::read(&path).unwrap();
    *wal.last_mut().unwrap() ^= 1;
    fs::write(path, wal).unwrap();
    let before = files(killed.path());
    std::assert_matches!(error_of(killed.path()), OpenError::Behind { .. });
    assert!(before == files(killed.path()), "a file has changed");
}

/// SQLite opens such a file for reading, and the node would blame its disk at the first write.
#[tokio::test]
async fn a_header_that_forbids_writing_is_damage() {
    let (folder, database) = filled().await;
    database.close();
    let path = folder.path().join(DATABASE_FILE);
    let mut bytes = fs::read(&path).unwrap();
    // The file format's write version.
    bytes[18] ^= 4;
    fs::write(path, bytes).unwrap();
    let error = error_of(folder.path());
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}
