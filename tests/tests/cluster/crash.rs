//! `cargo xtask prove crashes`, short. `tests/smoke` runs it with three members.

use crate::util::{SOON, cut_off, partitionable};
use oarlock_tests::{Failure, Sharers, scenario, short_crash_loop};
use std::thread;
use std::time::Duration;

#[test]
fn kill_9_of_one_member_loses_nothing() {
    scenario("crash-1", |scratch| short_crash_loop(scratch, 1, 6));
}

/// The loop would notice a server that answers reads from its own state: here the clients ask for just that, and
/// one member's state is stale, because it is cut off.
#[test]
fn reads_without_a_round_are_found_out() {
    scenario("stale-reads", |scratch| {
        let (cluster, network) = partitionable(scratch, &[])?;
        let leader = cluster.leader(SOON)?;
        cut_off(&cluster, &network, (leader + 1) % 3)?;
        let mut rng = fastrand::Rng::new();
        for round in 1..=20 {
            let sharers = Sharers::start(&cluster, 6, round, true, &mut rng);
            thread::sleep(Duration::from_millis(500));
            let (judged, wrong) = sharers.judge(&cluster.client(leader)?)?;
            if let Some(wrong) = wrong {
                eprintln!("round {round}, {judged} answers: {wrong}");
                return Ok(());
            }
        }
        Err(Failure::new("no stale read was found"))
    });
}
