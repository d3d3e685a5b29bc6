//! A leader whose followers have disks.

use super::*;

/// Three followers with disks at W = 2, who have synced nothing.
fn with_disks(max_tail: u64) -> Arc<Leader> {
    let shared = serving(3, 2, max_tail);
    for link in 0..3 {
        shared.core.lock().progress[link].set_directory(Some(Incarnation(900 + link as u64)));
    }
    shared
}

fn hold(shared: &Leader, version: Version) {
    (0..3).for_each(|link| shared.acked(link, incarnation(link), &[version], None));
}

/// Shows Q22.
#[tokio::test(start_paused = true)]
async fn the_tail_counts_from_what_is_synced() {
    let shared = with_disks(2);
    for _ in 0..2 {
        hold(&shared, store(&shared, put("a", Some("1"))).0);
    }
    assert_eq!(try_store(&shared, put("a", Some("1")), 2).err(), Some("tail_full"));
    shared.synced(0, incarnation(0), Some(2), &[]);
    assert_eq!(try_store(&shared, put("a", Some("1")), 2).err(), Some("tail_full"), "one disk is not W");
    shared.synced(2, incarnation(2), Some(1), &[]);
    assert_eq!(store(&shared, put("a", Some("1"))).0, 3);
}

/// Shows Q21.
#[tokio::test(start_paused = true)]
async fn a_disk_write_and_a_disk_rejection_wait_for_the_syncs() {
    let shared = with_disks(100);
    let held_and_synced_by = async |links: &[usize]| {
        tokio::task::yield_now().await;
        let version = shared.core.lock().version;
        hold(&shared, version);
        confirm(&shared, &[0, 1, 2]).await;
        links.iter().for_each(|link| shared.synced(*link, incarnation(*link), Some(version), &[]));
    };
    let write =
        |write| shared.write(write, WriteOptions { durability: Durability::Disk, ..WriteOptions::OWN });
    let (unknown, ()) = tokio::join!(write(put("a", Some("1"))), held_and_synced_by(&[1]));
    assert_eq!(unknown, Err(WriteFailure::Unknown { version: 1, acks: 1, quorum: 2 }));
    let create = || write(Operation { if_version: Some(0), ..put("a", Some("2")) });
    let (unsettled, ()) = tokio::join!(create(), held_and_synced_by(&[]));
    std::assert_matches!(unsettled, Err(WriteFailure::Refused(why)) if why.reason == Reason::Unsettled);
    let (mismatch, ()) = tokio::join!(create(), held_and_synced_by(&[0]));
    assert_eq!(mismatch, Err(WriteFailure::VersionMismatch { version: 1 }));
    let (written, ()) = tokio::join!(write(put("b", Some("1"))), held_and_synced_by(&[0, 2]));
    assert_eq!(written.map(|written| (written.version, written.acks)), Ok((2, 2)));
}

/// Keeps out the advice to give up durability, from a compare-and-swap that fails while followers are down.
#[tokio::test(start_paused = true)]
async fn a_plain_outage_gets_no_advice_about_disks() {
    let shared: Arc<Leader> = with_disks(100);
    (1..3).for_each(|link| _ = shared.core.lock().progress[link].went_down());

    let on_disk: WriteOptions = WriteOptions { durability: Durability::Disk, ..WriteOptions::OWN };
    let swap: Operation = Operation { if_version: Some(7), ..put("a", Some("1")) };
    let Err(WriteFailure::Refused(why)) = shared.write(swap, on_disk).await else { panic!("not rejected") };
    assert!(why.message.starts_with("1 of 3 followers are up and in sync, 2 are needed"), "{why:?}");
}

/// Keeps out a `disk` write that waits for the delays of unrelated ones, and one that leaves an acknowledged
/// `memory` write unsaved.
/// Shows Q21.
#[tokio::test(start_paused = true)]
async fn a_disk_write_passes_a_gap_unless_a_client_was_told_of_what_is_missing() {
    let shared = with_disks(100);
    let write_above_gap = async || {
        let on_disk = WriteOptions { durability: Durability::Disk, ..WriteOptions::OWN };
        let sync_it_alone = async {
            tokio::task::yield_now().await;
            let version = shared.core.lock().version;
            hold(&shared, version);
            (0..2).for_each(|link| shared.synced(link, incarnation(link), Some(0), &[(version, version)]));
        };
        tokio::join!(shared.write(put("b", Some("1")), on_disk), sync_it_alone).0.map(|written| written.acks)
    };

    let missing = store(&shared, put("a", Some("1"))).0;
    shared.note_acknowledged(missing, Durability::Disk);
    assert_eq!(write_above_gap().await, Ok(2));
    assert_eq!(shared.kept(&shared.core.lock()), 0, "the tail counts from the gap");

    shared.note_acknowledged(missing, Durability::Memory);
    assert_eq!(write_above_gap().await, Err(WriteFailure::Unknown { version: 3, acks: 0, quorum: 2 }));
}
