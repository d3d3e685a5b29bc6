//! Power cuts of all six processes under load, on disks that forget what was not synced.

use std::time::Duration;

use crate::support::durable::Durable;
use crate::support::load::{Load, Oracle, Shape};
use crate::support::processes::{knob, say, until};
use crate::support::size;

/// Shows Q21.
#[test]
fn power_cuts_under_16_writers_lose_no_disk_write() {
    let (cuts, seed) =
        (knob("POWER_CUTS").unwrap_or(size(5, 12)), knob("POWER_SEED").unwrap_or_else(|| fastrand::u64(..)));
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut durable = Durable::new(5, 3, &[("DURABILITY", "disk"), ("SNAPSHOT_EVERY_BYTES", "64KiB")]);
    let (disks, oracle) = (durable.forgetful(), Oracle::default());
    let shape = Shape { writers: 16, padding: 300, ..Shape::default() };
    let judge = |durable: &Durable| oracle.judge(&until("the leader serves", || durable.leader().data()));
    for _ in 0..cuts {
        durable.cluster.restart(&[1, 2, 3, 4, 5, 0]);
        if rng.u8(..5) == 0 {
            // While the followers load, or the leader recovers.
            std::thread::sleep(Duration::from_millis(rng.u64(..300)));
            durable.kill_all();
        } else {
            judge(&durable);
            let load = Load::shaped(&durable.cluster, 0, &oracle, shape);
            oracle.wait_acknowledged(rng.usize(1..300));
            durable.kill_all();
            load.stop();
        }
        disks.iter().for_each(|disk| disk.cut_power(rng.bool().then(|| rng.fork()).as_mut()));
    }
    durable.start_all();
    judge(&durable);
    say(&format!("power cuts of quorum mode: seed {seed}: {cuts} cuts; {oracle}; none lost"));
    assert!(oracle.acknowledged() as u64 > cuts, "it hardly ever served");
}
