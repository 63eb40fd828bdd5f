//! Three members, and clients that share a lock while leaders are killed, stopped, cut off and replaced.

use crate::util::{SOON, cut_off, partitionable};
use oarlock_tests::{Cluster, LockUsers, Network, Outcome, eventually, scenario};
use std::thread;
use std::time::Duration;

/// Longer than the clients' leases, which have the shortest length that the server grants: 2 s.
const PAUSE: Duration = Duration::from_millis(3500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// `kill -9`, and a start.
    Killed,
    /// SIGSTOP until its leases are over by its own clock, then SIGCONT.
    Paused,
    /// Clients reach it and other members do not, until its leases are over by its own clock.
    CutOff,
    /// It hands over to another member.
    Replaced,
}

/// No two clients can rely on the lock at the same time, and no lease ends before its length is over.
#[test]
fn a_lock_has_one_holder_whatever_happens_to_the_leader() {
    scenario("locks", |scratch| {
        let (mut cluster, network) = partitionable(scratch, &[])?;
        eventually("machine level 1", SOON, || {
            let is_upgraded = |metric: f64| metric >= 1.0;
            let mut levels = cluster.members.iter().map(|it| it.metric("oarlock_machine_level"));
            levels.all(|level| level.is_ok_and(is_upgraded)).then_some(())
        })?;

        let mut rng = fastrand::Rng::with_seed(7);
        let users = LockUsers::start(&cluster, 4, &mut rng);
        for fault in [Fault::Paused, Fault::Killed, Fault::CutOff, Fault::Replaced].repeat(2) {
            inject_into_leader(&mut cluster, &network, fault)?;
            let before = users.holds();
            eventually(&format!("the lock changes hands after {fault:?}"), SOON, || {
                (users.holds() >= before + 5).then_some(())
            })?;
        }

        let (holds, abandoned, contradictions) = users.judge();
        assert!(contradictions.is_empty(), "T6: {contradictions:#?}");
        assert!(abandoned > 0 && holds.len() >= 30, "{abandoned} of {}", holds.len());
        Ok(())
    });
}

fn inject_into_leader(cluster: &mut Cluster, network: &Network, fault: Fault) -> Outcome {
    let leader = cluster.leader(SOON)?;
    match fault {
        Fault::Killed => {
            cluster.members[leader].kill();
            thread::sleep(Duration::from_secs(1));
            cluster.members[leader].start()?;
        }
        Fault::Paused => {
            let process = cluster.members[leader].process()?;
            process.signal("STOP")?;
            thread::sleep(PAUSE);
            process.signal("CONT")?;
        }
        Fault::CutOff => {
            cut_off(cluster, network, leader)?;
            thread::sleep(PAUSE);
            network.heal();
            cluster.members[leader].wait_healthy(SOON)?;
        }
        Fault::Replaced => {
            let next = cluster.client((leader + 1) % 3)?.status()?.id;
            cluster.client(leader)?.move_leader(next)?;
        }
    }
    Ok(())
}
