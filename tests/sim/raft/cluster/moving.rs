//! Members that move while they cannot reach each other.

use std::time::Duration;

use tokio::time::sleep;

use super::{CONVERGENCE, LONG_WRITE_TIMEOUT, Plan, Sim, address};
use crate::network::Way;
use crate::seeds;

/// Keeps out a member that is lost for good, because the greetings of a start were sent only until there was a leader.
/// Shows R38.
#[test]
fn a_member_that_was_cut_off_while_all_moved_is_found() {
    // Both the leader and a follower are cut off, and either of the next two has the only `PEERS` that names it.
    for (seed, [alone, informed, other]) in (0..).zip([[0, 1, 2], [0, 2, 1], [2, 0, 1], [2, 1, 0]]) {
        seeds::run(seed, async {
            let (way, write_timeout) = (Way::default(), LONG_WRITE_TIMEOUT);
            let sim = Sim::new(Plan { members: 3, way, write_timeout, ..Plan::from_seed(seed) });
            sim.form().await;
            sim.wait_for("all know the members", CONVERGENCE, || sim.is_whole_everywhere()).await;
            for nth in 0..3 {
                sim.kill(nth).await;
            }
            for nth in [informed, other] {
                sim.network.cut(&address(alone, 6000), &address(nth, 6000));
                sim.network.cut(&address(nth, 6000), &address(alone, 6000));
            }
            // A member's `PEERS` has the ports of the moment at which it starts.
            let ports_at_start =
                [(alone, [6000, 5000, 5000]), (other, [5000, 6000, 6000]), (informed, [6000; 3])];
            for (starting, ports) in ports_at_start {
                for (nth, port) in [alone, informed, other].into_iter().zip(ports) {
                    *sim.places[nth].url.lock() = address(nth, port);
                }
                sim.start(starting, false).await;
            }
            sim.wait_for("two go on", CONVERGENCE, || sim.leader().is_some_and(|nth| nth != alone)).await;
            sleep(Duration::from_secs(10)).await;
            assert!(!sim.addresses_are_right());

            sim.network.mend();
            sim.wait_for("all know where the others are", CONVERGENCE, || sim.addresses_are_right()).await;
            assert!(sim.write_everywhere_once().await, "{}", sim.describe());
            sim.stop().await;
        });
    }
}
