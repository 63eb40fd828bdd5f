//! Snapshots while writes go on, a log that does not grow, and members that were away too long.

use crate::util::{SOON, accepted, files, has_applied, put_eventually, segments};
use oarlock_tests::{Cluster, Failure, Flags, Member, Outcome, eventually, scenario};

const FLAGS: &[&str] = &["--snapshot-count", "1000", "--snapshot-catchup-entries", "500"];

/// The bytes of a value: 5,000 values fill the log's first segments.
const VALUE_BYTES: usize = 2048;

/// Writes `count` keys through several connections.
fn write_many(cluster: &Cluster, through: &[usize], count: usize) -> Outcome {
    const WRITERS: usize = 8;
    let value = "x".repeat(VALUE_BYTES);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (value, at) = (&value, through[writer % through.len()]);
                scope.spawn(move || -> Outcome {
                    let client = cluster.client(at)?;
                    for number in (writer..count).step_by(WRITERS) {
                        // A stalled disk may cost a leader its role meanwhile, and a client its answer (O12).
                        put_eventually(&client, &format!("bulk/{number:05}"), value, SOON)?;
                    }
                    Ok(())
                })
            })
            .collect();
        for thread in threads {
            thread.join().map_err(|_| Failure::new("a writer panicked"))??;
        }
        Ok(())
    })
}

#[test]
fn snapshots_are_taken_while_writes_go_on_and_old_segments_go() {
    scenario("snapshots", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, FLAGS)?;
        let first = segments(&cluster.members[0].flags.data_dir)?[0].clone();
        write_many(&cluster, &[0], 5000)?;

        let member = &cluster.members[0];
        let taken = member.metric("oarlock_snapshots_taken_total")?;
        assert!(taken >= 3.0, "{taken} snapshots in 5000 writes");
        eventually("the first segment to go", SOON, || (!first.exists()).then_some(()))?;
        let snapshots = files(&member.flags.data_dir)?
            .into_iter()
            .filter(|file| file.extension().is_some_and(|extension| extension == "snap"))
            .count();
        assert!((1..=3).contains(&snapshots), "{snapshots} snapshot files: old ones go too");

        // The remaining files are enough for a restart.
        cluster.members[0].kill();
        cluster.members[0].start()?;
        assert_eq!(cluster.client(0)?.count("bulk/")?, 5000);
        Ok(())
    });
}

#[test]
fn a_member_that_was_away_for_5000_writes_and_an_empty_new_one_catch_up_by_snapshot() {
    scenario("catch-up", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 3, FLAGS)?;
        let leader = cluster.leader(SOON)?;
        let away = (leader + 1) % 3;
        cluster.members[away].kill();
        write_many(&cluster, &[leader, (leader + 2) % 3], 5000)?;
        cluster.members[away].start()?;
        has_applied(&cluster.client(away)?, "bulk/04999", &"x".repeat(VALUE_BYTES))?;
        assert!(cluster.members[away].metric("oarlock_snapshots_installed_total")? >= 1.0);
        assert_eq!(cluster.client(away)?.count("bulk/")?, 5000);

        let mut flags = Flags::new(scratch.path(), "m4")?;
        flags.extra = FLAGS.iter().map(|&arg| arg.to_owned()).collect();
        flags.initial_cluster =
            format!("{},{}", cluster.members[0].flags.initial_cluster, flags.as_initial());
        flags.initial_cluster_state = "existing";
        let client = cluster.client(leader)?;
        accepted("the addition", || client.member_add(&flags.peer_url(), false))?;
        let mut fourth = Member::new(scratch, flags)?;
        fourth.start()?;
        has_applied(&fourth.client()?, "bulk/04999", &"x".repeat(VALUE_BYTES))?;
        assert!(fourth.metric("oarlock_snapshots_installed_total")? >= 1.0);
        // The received snapshot is durable: it survives a restart of all members.
        cluster.members.push(fourth);
        for member in &mut cluster.members {
            member.kill();
        }
        cluster.start_all()?;
        assert_eq!(cluster.client(3)?.count("bulk/")?, 5000);
        Ok(())
    });
}
