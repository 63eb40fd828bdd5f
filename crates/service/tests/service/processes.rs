//! Members as processes under load, which `kill -9` ends. `OARLOCK_LONG` runs ten times the rounds.

mod cluster;
mod ledger;
mod member;

use std::thread;
use std::time::Duration;

use cluster::Cluster;
use ledger::Fate;
use member::Begin;

const ALL: [usize; 3] = [0, 1, 2];

fn rounds(short: usize) -> usize {
    if std::env::var_os("OARLOCK_LONG").is_some() { 10 * short } else { short }
}

fn others(site: usize) -> [usize; 2] {
    [(site + 1) % 3, (site + 2) % 3]
}

/// A command takes effect at most once, and once if it is answered (V1).
#[test]
fn each_acknowledged_command_counts_once_while_leaders_are_killed() {
    member::run_if_child();
    let mut cluster = Cluster::new();
    cluster.start_all(0);

    for round in 0..rounds(8) {
        let leader = cluster.leader();
        let killed = match round % 4 {
            2 => vec![leader, others(leader)[cluster.rng.usize(..2)]],
            3 => ALL.to_vec(),
            _ => vec![leader],
        };
        cluster.kill(&killed);

        // In the other rounds, the old leader is back before the election.
        if round % 4 == 0 {
            cluster.progress(&others(leader));
        }
        for &site in killed.iter() {
            cluster.start(site, 0, Begin::Found);
        }
        cluster.progress(&ALL);
    }
    cluster.check();
    cluster.summarize(rounds(8));
}

/// A command takes effect at most once, and once if it is answered (V1).
#[test]
fn a_member_that_is_killed_in_its_first_start_or_its_join_starts_again() {
    member::run_if_child();
    let mut cluster = Cluster::new();
    for round in 0..rounds(4) {
        cluster.wipe();
        let joins = round % 2 == 1;
        for site in ALL {
            let begin = match site {
                _ if !joins => Begin::Found,
                0 => Begin::FoundAlone,
                _ => Begin::Join,
            };
            if begin == Begin::Join {
                cluster.ask(0, &format!("invite {site}"));
            }

            // Each start lives longer, so kills fall before, into and after its writes, on a machine of any speed.
            let (mut life, mut complete) = (Duration::from_micros(cluster.rng.u64(200..400)), 0);
            while complete < 2 {
                cluster.start(site, 0, begin);
                thread::sleep(life);
                cluster.kill(&[site]);
                complete += usize::from(cluster.has_started(site));
                life = life.mul_f64(1.4);
            }
            cluster.start(site, 0, begin);
        }

        cluster.progress(&ALL);
        cluster.check();
    }

    cluster.summarize(rounds(4));
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_new_version_is_rolled_out_member_by_member_under_load() {
    member::run_if_child();
    let mut cluster = Cluster::new();
    for round in 0..rounds(2) {
        cluster.wipe();
        cluster.start_all(0);
        // The first leader's turn is first, last or second.
        let (leader, mut waiting) = (cluster.leader(), Vec::<String>::new());
        for (turn, site) in ALL.map(|turn| (leader + round + turn) % 3).into_iter().enumerate() {
            if (round + turn) % 2 == 0 {
                cluster.ask(site, "stop");
            }
            cluster.kill(&[site]);
            cluster.progress(&others(site));
            for id in &waiting {
                assert_eq!(
                    cluster.fate(id),
                    Fate::Unknown,
                    "V2: {id} ended before the last upgrade"
                );
            }
            cluster.start(site, 1, Begin::Found);
            waiting.push(cluster.ask(site, "mark"));
            cluster.progress(&ALL);
        }
        for id in waiting.iter() {
            cluster.until_acknowledged(id);
        }
        assert_eq!(cluster.check(), waiting.len(), "V2: the effects of the new command");

        let site = cluster.rng.usize(..3);
        cluster.kill(&[site]);
        let refusal = cluster.refusal(site, 0);
        let expected = "the service is at version 1, and this member has only version 0";
        assert!(refusal.contains(expected), "V2: {refusal}");
        cluster.start(site, 1, Begin::Found);
        cluster.progress(&[site]);
        assert_eq!(cluster.check(), waiting.len());
    }
    cluster.summarize(rounds(2));
}
