//! `cargo xtask crash`, short.

use crate::util::{SOON, cut_off, partitionable};
use oarlock_tests::{
    CrashOptions, Failure, Outcome, Scratch, Sharers, crash_loop, scenario, server_binary,
};
use std::thread;
use std::time::Duration;

fn short(scratch: &Scratch, members: usize, rounds: u32) -> Outcome {
    let seed = fastrand::u64(..);
    let again = format!(
        "cargo xtask crash --members {members} --rounds {rounds} --writers 8 --seed {seed}"
    );
    let options = CrashOptions { server: server_binary()?, rounds, members, writers: 8, seed };
    let report = crash_loop(scratch.path(), &options, &mut |line| eprintln!("{line}"))
        .map_err(|failure| Failure::new(format!("{again}: {failure}")))?;
    assert!(report.lost.is_empty(), "{again}\n{}", report.lost.join("\n"));
    assert!(report.wrong.is_empty(), "{again}\n{}", report.wrong.join("\n"));
    assert!(report.missed.is_empty(), "{again}\n{}", report.missed.join("\n"));
    assert!(report.watched.events > report.acked, "{again}: {:?}", report.watched);
    assert!(report.acked > 0, "{again}: nothing was acknowledged");
    let (acked, unknown, judged) = (report.acked, report.unknown, report.judged);
    eprintln!("acked {acked}, unknown {unknown}, lost 0, judged {judged}, wrong 0");
    Ok(())
}

#[test]
fn kill_9_of_one_member_loses_nothing() {
    scenario("crash-1", |scratch| short(scratch, 1, 6));
}

#[test]
fn kill_9_of_one_or_all_of_three_loses_nothing() {
    scenario("crash-3", |scratch| short(scratch, 3, 4));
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
