//! The database on a real disk: order, group commit, reopening, and every way in which a folder can be wrong.

mod damage;

use std::fs;
use std::path::Path;

use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::disk::SimulatedDisk;
use super::testing::{Folder, cut_power, files};
use super::*;
use crate::config::Synchronous;
use crate::tasks::Tasks;

const DATABASE_FILE: &str = database_file(Mode::Raft);

/// Opens a directory that holds only the database.
fn open(folder: &Path, id: u64, synchronous: Synchronous, disk: &Disk) -> Result<Opened, OpenError> {
    let contents = Contents { mode: Mode::Raft, check_formats: |_| Ok(()) };
    super::open(folder, contents, id, synchronous, disk)
}

fn row(term: u64, index: u64) -> LogRow {
    let command = RawValue::from_string(format!("[{{\"entry\":{index},\"term\":{term}}}]")).unwrap();
    LogRow { position: LogPosition { term, index }, command: command.into() }
}

fn rows(term: u64, indexes: Range<u64>) -> Vec<LogRow> {
    indexes.map(|index| row(term, index)).collect()
}

fn open_ok(folder: &Path) -> Opened {
    open(folder, 42, Synchronous::Full, &Disk::Threads).unwrap_or_else(|error| panic!("{error}"))
}

fn error_of(folder: &Path) -> OpenError {
    open(folder, 42, Synchronous::Full, &Disk::Threads).err().expect("it was opened")
}

/// Appends and waits until it is on disk.
async fn append(database: &Database, rows: Vec<LogRow>) -> io::Result<()> {
    let (done, answer) = oneshot::channel();
    database.append(rows, Box::new(move |result| done.send(result).unwrap()));
    answer.await.unwrap()
}

async fn positions(database: &Database) -> Vec<LogPosition> {
    database.read(0..u64::MAX, usize::MAX).await.unwrap().into_iter().map(|row| row.position).collect()
}

fn vote(term: u64, committed: bool) -> VoteRecord {
    VoteRecord { term, voted_for: 5, committed }
}

/// Keeps out a time that is too early, and would expire the newest keys at once.
#[tokio::test]
async fn the_time_of_the_last_write_lasts_until_a_program_starts_that_does_not_keep_it() {
    let folder = Folder::new();
    let database = open_ok(folder.path()).database;
    assert_eq!(database.stored_by.get(), None);
    database.stored_by.cover(5_000);
    append(&database, rows(1, 0..1)).await.unwrap();
    drop(database);

    for _ in 0..2 {
        assert_eq!(open_ok(folder.path()).database.stored_by.get(), Some(5_250));
    }

    // Such a program counts its start, and keeps the other rows.
    let connection = rusqlite::Connection::open(folder.path().join(DATABASE_FILE)).unwrap();
    let mut state = node_state::NodeState::load(&connection).ok().unwrap();
    assert_eq!(["stored_by_unix_ms", "stored_by_start"].map(|row| state.number(row)), [Some(5_250), Some(3)]);
    state.put(STARTS, 4);
    state.save(&connection).ok().unwrap();
    drop(connection);
    for _ in 0..2 {
        assert_eq!(open_ok(folder.path()).database.stored_by.get(), None);
    }
}

/// Shows R2.
#[tokio::test]
async fn what_was_written_is_there_after_reopening() {
    let folder = Folder::new();
    let Opened { database, identity, facts, start, .. } = open_ok(folder.path());
    assert_eq!((identity.storage_id, &identity.cluster_id, facts), (42, &None, Facts::default()));
    database.save_vote(vote(2, false)).await.unwrap();
    database.join_cluster("c1").await.unwrap();
    assert!(!identity.was_member);
    database.become_member().await.unwrap();
    append(&database, rows(2, 1..6)).await.unwrap();
    database.save_committed(LogPosition { term: 2, index: 4 });
    database.purge(LogPosition { term: 2, index: 2 });
    database.close();

    let Opened { database, identity, facts, start: next, .. } =
        open(folder.path(), 99, Synchronous::Full, &Disk::Threads).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(
        identity,
        Identity {
            storage_id: 42,
            cluster_id: Some("c1".into()),
            was_member: true,
            restores_nothing: false,
            was_removed: false,
            displaced_by: None,
            is_reverted: false,
            start: 2,
            origin: None,
            unfinished: None
        }
    );
    assert!(next > start && start > 0, "each start has a higher number: {start}, {next}");
    let at = |index| Some(LogPosition { term: 2, index });
    assert_eq!(
        facts,
        Facts {
            vote: Some(vote(2, false)),
            committed: at(4),
            purged: at(2),
            last: at(5),
            bytes: facts.bytes
        }
    );
    let read = database.read(0..5, usize::MAX).await.unwrap();
    assert_eq!(read.iter().map(|row| row.position.index).collect::<Vec<_>>(), [3, 4]);
    assert_eq!(read[0].command.get(), row(2, 3).command.get());
}

/// Shows R2.
#[tokio::test]
async fn a_conflicting_tail_is_taken_back_and_stays_so() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..9)).await.unwrap();
    database.truncate(Some(4));
    append(&database, rows(3, 5..7)).await.unwrap();
    let expected: Vec<LogPosition> =
        rows(1, 1..5).iter().chain(&rows(3, 5..7)).map(|row| row.position).collect();
    assert_eq!(positions(&database).await, expected);
    database.close();
    let Opened { database, facts, .. } = open_ok(folder.path());
    assert_eq!(positions(&database).await, expected);
    assert_eq!(facts.last, Some(LogPosition { term: 3, index: 6 }));
    // Cut back without anything after it: the mark comes down too, and the folder opens.
    database.truncate(None);
    database.close();
    let Opened { database, facts, .. } = open_ok(folder.path());
    assert_eq!((positions(&database).await, facts.last), (vec![], None));
}

/// Shows R1.
#[tokio::test]
async fn many_appends_share_a_transaction() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    // The thread is held up in a callback, so that all that comes meanwhile is one group.
    let (hold, held) = channel::<()>();
    database.append(rows(1, 1..2), Box::new(move |_| held.recv().unwrap()));
    let (told, heard) = channel();
    for index in 2..102 {
        let told = told.clone();
        database
            .append(rows(1, index..index + 1), Box::new(move |result| told.send(result.is_ok()).unwrap()));
    }
    assert!(heard.try_recv().is_err(), "told before it was on disk");
    let before = database.stats();
    hold.send(()).unwrap();
    for _ in 2..102 {
        assert!(heard.recv().unwrap());
    }
    let after = database.stats();
    assert_eq!(after.appends, 101);
    assert!(after.transactions <= before.transactions + 2, "{} transactions", after.transactions);
    assert_eq!(positions(&database).await.len(), 101);
}

/// Shows R1.
#[tokio::test]
async fn a_read_sees_what_was_handed_in_before_it() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    for round in 0..20 {
        database.append(rows(1, round * 3 + 1..round * 3 + 4), Box::new(|_| {}));
        assert_eq!(positions(&database).await.len() as u64, round * 3 + 3);
    }
}

/// Shows R1.
#[tokio::test]
async fn what_was_acknowledged_survives_a_power_cut() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    database.save_vote(vote(7, true)).await.unwrap();
    append(&database, rows(7, 1..50)).await.unwrap();
    let after = cut_power(folder.path());
    let Opened { database: other, facts, .. } = open_ok(after.path());
    assert_eq!((facts.vote, facts.last), (Some(vote(7, true)), Some(LogPosition { term: 7, index: 49 })));
    assert_eq!(positions(&other).await.len(), 49);
}

/// Keeps out amnesia: SQLite opens without a word when the end of its write-ahead log is missing.
/// Shows R3.
#[tokio::test]
async fn a_database_without_its_newest_entries_is_not_opened() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..10)).await.unwrap();
    append(&database, rows(1, 10..11)).await.unwrap();
    let after = cut_power(folder.path());
    let wal = fs::File::options().write(true).open(after.path().join("raft.sqlite-wal")).unwrap();
    wal.set_len(wal.metadata().unwrap().len() - 100).unwrap();
    let error = error_of(after.path());
    assert!(matches!(error, OpenError::Behind { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("index 10") && text.contains("index 9"), "{text}");
    assert!(text.contains(&*after.path().to_string_lossy()), "{text}");

    // The same for a vote.
    database.save_vote(vote(3, false)).await.unwrap();
    let after = cut_power(folder.path());
    let wal = fs::File::options().write(true).open(after.path().join("raft.sqlite-wal")).unwrap();
    wal.set_len(wal.metadata().unwrap().len() - 100).unwrap();
    std::assert_matches!(error_of(after.path()), OpenError::Behind { .. });
}

#[tokio::test]
async fn lost_unsynced_entries_are_noticed() {
    for synchronous in [Synchronous::Normal, Synchronous::Off] {
        let folder = Folder::new();
        let opened =
            open(folder.path(), 42, synchronous, &Disk::Threads).unwrap_or_else(|error| panic!("{error}"));
        append(&opened.database, rows(1, 1..10)).await.unwrap();
        append(&opened.database, rows(1, 10..11)).await.unwrap();
        let after = cut_power(folder.path());
        let again =
            open(after.path(), 42, synchronous, &Disk::Threads).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(again.facts.last, Some(LogPosition { term: 1, index: 10 }), "{}", synchronous.as_str());
        let after = cut_power(folder.path());
        let wal = fs::File::options().write(true).open(after.path().join("raft.sqlite-wal")).unwrap();
        wal.set_len(wal.metadata().unwrap().len() - 100).unwrap();
        assert!(matches!(error_of(after.path()), OpenError::Behind { .. }), "{}", synchronous.as_str());
    }
}

/// Shows R4.
#[tokio::test]
async fn damaged_folders_are_refused_with_their_name() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..500)).await.unwrap();
    database.close();
    drop(database);
    let path = folder.path().join("raft.sqlite");
    let good = fs::read(&path).unwrap();
    let refused = |what: &str| {
        let text = error_of(folder.path()).to_string();
        assert!(text.contains("is damaged") && text.contains(what), "{text}");
        assert!(text.contains(&*folder.path().to_string_lossy()), "{text}");
    };
    fs::write(&path, b"this is no database, but long enough to be taken for one. ".repeat(100)).unwrap();
    refused("not a database");
    let mut torn = good.clone();
    let length = torn.len();
    torn[length / 2..].fill(0xa5);
    fs::write(&path, &torn).unwrap();
    refused("raft.sqlite");
    fs::remove_file(&path).unwrap();
    refused("raft.sqlite is missing");
    fs::write(&path, &good).unwrap();
    let mark = fs::read(folder.path().join("mark")).unwrap();
    fs::write(folder.path().join("mark"), b"?").unwrap();
    refused("mark is unreadable");
    fs::remove_file(folder.path().join("mark")).unwrap();
    refused("mark is missing");
    fs::write(folder.path().join("mark"), mark).unwrap();
    assert_eq!(positions(&open_ok(folder.path()).database).await.len(), 499);
}

/// Keeps out the advice to empty a directory that only needs the version which wrote it.
/// Shows V2.
#[tokio::test]
async fn a_newer_format_is_called_newer_and_left_untouched() {
    let check = |folder: &Folder, what: &str| {
        let before = files(folder.path());
        let text = error_of(folder.path()).to_string();
        assert!(text.contains(&format!("{what} has format 7, which is newer")), "{text}");
        assert!(!text.contains("damaged") && !text.contains("empty"), "{text}");
        assert!(before == files(folder.path()), "{what}: a file has changed");
    };
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..50)).await.unwrap();
    let mark = fs::read_to_string(folder.path().join("mark")).unwrap();
    let killed = cut_power(folder.path());
    fs::write(killed.path().join("mark"), format!("{}{{\"format\":7}}\n", &mark[..512])).unwrap();
    check(&killed, "mark file");
    database.close();
    drop(database);
    let newer = rusqlite::Connection::open(folder.path().join("raft.sqlite")).unwrap();
    let migration = "PRAGMA locking_mode = EXCLUSIVE; DROP TABLE logs; \
                     UPDATE node_state SET value = '7' WHERE key IN ('layout', 'checksum')";
    newer.execute_batch(migration).unwrap();
    // The number is still in the write-ahead log, and then in the database.
    check(&cut_power(folder.path()), "raft.sqlite");
    drop(newer);
    check(&folder, "raft.sqlite");
}

/// Keeps out the same advice for a file that cannot be opened or created. Links stand in for permissions, which do not bind root.
/// Shows V2.
#[test]
fn a_file_that_cannot_be_opened_is_not_called_damaged() {
    let sound = Folder::new();
    open_ok(sound.path()).database.close();
    let cannot_be_opened = ["raft.sqlite", "raft.sqlite-wal", "mark"].map(|file| (file, file));
    for (file, target) in cannot_be_opened.into_iter().chain([("raft.sqlite-wal", "cannot/be/created")]) {
        let folder = cut_power(sound.path());
        let _ = fs::remove_file(folder.path().join(file));
        std::os::unix::fs::symlink(target, folder.path().join(file)).unwrap();
        let error = error_of(folder.path());
        assert!(matches!(error, OpenError::Folder { .. }), "{file}: {error}");
        assert!(error.to_string().contains("permissions") && error.to_string().contains("inodes"), "{error}");
    }
}

#[test]
fn a_start_that_was_cut_off_is_begun_again() {
    let folder = Folder::new();
    fs::write(folder.path().join("raft.sqlite"), b"").unwrap();
    drop(open_ok(folder.path()));
    fs::remove_file(folder.path().join("mark")).unwrap();
    assert_eq!(open_ok(folder.path()).identity.storage_id, 42);
}

/// Shows R4.
#[test]
fn a_folder_is_for_one_process_and_must_be_writable() {
    let folder = Folder::new();
    let opened = open_ok(folder.path());
    let error = error_of(folder.path());
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    drop(opened);
    drop(open_ok(folder.path()));

    let mut permissions = fs::metadata(folder.path()).unwrap().permissions();
    let writable = permissions.clone();
    permissions.set_readonly(true);
    fs::set_permissions(folder.path(), permissions).unwrap();
    let error = error_of(folder.path());
    fs::set_permissions(folder.path(), writable).unwrap();
    assert!(matches!(error, OpenError::ReadOnly { .. }), "{error}");

    let file = folder.path().join("file");
    fs::write(&file, b"").unwrap();
    std::assert_matches!(error_of(&file.join("below")), OpenError::Folder { .. });
}

/// Shows R4.
#[tokio::test]
async fn a_full_disk_stops_everything_and_says_where() {
    let folder = Folder::new();
    let Opened { database, .. } = open::open_with_pages(folder.path(), 20).unwrap();
    append(&database, rows(1, 1..10)).await.unwrap();
    let large = RawValue::from_string(format!("[\"{}\"]", "x".repeat(200_000))).unwrap();
    let large = LogRow { position: LogPosition { term: 1, index: 10 }, command: large.into() };
    assert!(append(&database, vec![large]).await.is_err());
    let reason = database.failed().await;
    assert!(reason.contains("full") && reason.contains(&*folder.path().to_string_lossy()), "{reason}");
    // Even what would fit is refused from now on, and nothing of it is written.
    assert!(append(&database, rows(1, 10..11)).await.is_err());
    assert!(database.save_vote(vote(9, false)).await.is_err());
    assert!(database.read(0..9, usize::MAX).await.is_err());
    database.close();
    drop(database);
    let Opened { database, facts, .. } = open_ok(folder.path());
    assert_eq!((positions(&database).await.len(), facts.vote), (9, None));
}

/// The node waited for its database for ever.
#[tokio::test]
async fn a_panic_of_the_thread_is_a_failure() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..2)).await.unwrap();
    // This violates R1, because entry 2 is missing.
    database.append(rows(1, 3..4), Box::new(|_| {}));
    assert_eq!(database.failed().await, "the database's thread has panicked");
}

#[tokio::test]
async fn purged_rows_go_little_by_little_and_are_never_seen() {
    let folder = Folder::new();
    let Opened { database, .. } = open_ok(folder.path());
    append(&database, rows(1, 1..1001)).await.unwrap();
    database.purge(LogPosition { term: 1, index: 900 });
    assert_eq!(positions(&database).await.len(), 100);
    database.purge(LogPosition { term: 1, index: 5 });
    assert_eq!(positions(&database).await.len(), 100, "a purge never goes back");
    database.close();
    drop(database);
    let Opened { database, facts, .. } = open_ok(folder.path());
    assert_eq!(facts.purged, Some(LogPosition { term: 1, index: 900 }));
    assert_eq!(positions(&database).await[0].index, 901);
    // Beyond the last entry: a snapshot from another node covers more than this log.
    database.purge(LogPosition { term: 4, index: 5000 });
    append(&database, rows(4, 5001..5002)).await.unwrap();
    assert_eq!(positions(&database).await, [LogPosition { term: 4, index: 5001 }]);
    database.close();
    drop(database);
    let facts = open_ok(folder.path()).facts;
    assert_eq!(facts.last, Some(LogPosition { term: 4, index: 5001 }));
}

/// Shows R20.
#[tokio::test(start_paused = true)]
async fn a_simulated_crash_loses_what_was_not_written() {
    let folder = Folder::new();
    let (latency, tasks) = (Duration::from_millis(50), Tasks::new());
    let disk = SimulatedDisk { latency: Arc::new(move || latency), tasks: tasks.clone() };
    let disk = Disk::Simulated(disk);
    let Opened { database, .. } =
        open(folder.path(), 42, Synchronous::Full, &disk).unwrap_or_else(|error| panic!("{error}"));
    let begun = Instant::now();
    append(&database, rows(1, 1..10)).await.unwrap();
    assert_eq!((begun.elapsed(), positions(&database).await.len()), (latency, 9));
    let (done, answer) = oneshot::channel();
    database.append(rows(1, 10..20), Box::new(move |result| done.send(result).unwrap()));
    sleep(latency / 2).await;
    tasks.cancel();
    assert!(tasks.join(latency).await);
    assert!(answer.await.is_err(), "nobody is told of what was lost");
    assert!(disk.work(|| Ok(())).await.is_err(), "a dead node writes nothing");
    assert!(append(&database, rows(1, 10..20)).await.is_err());
    let Opened { database, facts, .. } = open_ok(folder.path());
    assert_eq!((positions(&database).await.len(), facts.last.unwrap().index), (9, 9));
}
