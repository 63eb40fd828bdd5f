//! Splits, moves and crashes of real processes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{env, thread};

use oarlock_ranges::protocol::{Connection, OK, RETRY, UNKNOWN};

use crate::Result;
use crate::cluster::{Cluster, Member, eventually, require};

/// For each key, the answers that a `get` may have.
type Allowed = BTreeMap<String, Vec<String>>;

#[derive(Default)]
struct Load {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    is_done: AtomicBool,
}

/// Writes keys of its own through any host, a third of them again, and reads each back through any host.
fn write(writer: u64, seed: u64, addresses: &[SocketAddr], load: &Load) -> Allowed {
    let mut rng = fastrand::Rng::with_seed(seed.wrapping_add(writer));
    let mut connections = BTreeMap::new();
    let mut call = |host: usize, request: String| {
        let address = addresses[host];
        let Some(mut open) = connections.remove(&host).or_else(|| Connection::open(address).ok())
        else {
            thread::sleep(Duration::from_millis(5));
            return RETRY.to_owned();
        };
        let Ok(answer) = open.call(&request) else { return UNKNOWN.to_owned() };
        connections.insert(host, open);
        answer
    };
    // First the last acknowledged value. Then all with an unknown outcome, which may take effect at any time.
    let (mut allowed, mut keys) = (Allowed::new(), Vec::<String>::new());
    for value in (0..).take_while(|_| !load.is_done.load(Relaxed)) {
        let old = rng.choice(&keys).filter(|_| rng.u8(..3) == 0).cloned();
        let key = old.unwrap_or_else(|| format!("{:08x}-{writer}", rng.u32(..)));
        let answer = call(rng.usize(..addresses.len()), format!("put {key} {value}"));
        if answer == RETRY {
            continue;
        }
        let answers = allowed.entry(key.clone()).or_insert_with(|| {
            keys.push(key.clone());
            vec!["none".into()]
        });
        if answer == OK {
            answers[0] = format!("value {value}");
            load.acknowledged.fetch_add(1, Relaxed);
        } else {
            assert_eq!(answer, UNKNOWN);
            answers.push(format!("value {value}"));
            load.unknown.fetch_add(1, Relaxed);
        }
        let read = call(rng.usize(..addresses.len()), format!("get {key}"));
        let is_allowed = answers.contains(&read) || read == RETRY || read == UNKNOWN;
        assert!(is_allowed, "{key} has {read}, and not one of {answers:?}");
    }
    allowed
}

#[test]
fn no_acknowledged_write_is_lost_in_splits_moves_and_crashes() -> Result {
    let seed = env::var("OARLOCK_SEED").map_or(Ok(fastrand::u64(..)), |seed| seed.parse())?;
    println!("OARLOCK_SEED={seed}");
    let rounds = if env::var_os("OARLOCK_LONG").is_some() { 20 } else { 2 };
    let mut cluster = Cluster::start(&[1, 2, 3], &["--max-keys", "25", "--log-entries", "10"])?;
    let load = Arc::new(Load::default());
    let writers = [0, 1, 2, 3].map(|writer| {
        let (addresses, load) = (Vec::from_iter(cluster.addresses.values().copied()), load.clone());
        thread::spawn(move || write(writer, seed, &addresses, &load))
    });
    let more_writes = || {
        let goal = load.acknowledged.load(Relaxed) + 40;
        eventually(|| require(load.acknowledged.load(Relaxed) >= goal, "writes do not go on"))
    };

    eventually(|| require(cluster.members(1)?.len() >= 4, "no splits under writes"))?;
    cluster.run(&[4])?;
    eventually(|| require(!cluster.members(4)?.is_empty(), "no move under writes"))?;
    let (mut rng, mut kills) = (fastrand::Rng::with_seed(seed), 0);
    for round in 0..rounds {
        let hosts = if round % 3 == 1 { vec![1, 2, 3, 4] } else { vec![rng.u32(1..=4)] };
        cluster.kill(&hosts)?;
        kills += hosts.len();
        if hosts.len() == 1 {
            more_writes()?;
        }
        cluster.run(&hosts)?;
        more_writes()?;
    }
    load.is_done.store(true, Relaxed);
    let allowed: Allowed = writers.into_iter().flat_map(|it| it.join().unwrap()).collect();

    cluster.settled()?;
    cluster.check(&allowed)?;
    let ranges = cluster.settled()?;
    let moved = ranges.iter().filter(|range| range.hosts.contains(&4)).count();
    let Load { acknowledged, unknown, .. } = &*load;
    println!("{acknowledged:?} writes acknowledged, {unknown:?} unknown, {} keys", allowed.len());
    println!("{} ranges, {moved} of them on host 4, {kills} kills", ranges.len());
    assert!(ranges.len() > 4 && moved > 0);
    cluster.kill(&[1, 2, 3, 4]) // none has ended by itself
}

/// Puts keys through host 1, and splits before `d`, `b`, `f` and `e`: both halves split again.
fn write_and_split(cluster: &Cluster, value: &str) -> Result<Allowed> {
    let mut allowed = Allowed::new();
    for (round, at) in ["d", "b", "f", "e"].into_iter().enumerate() {
        for key in ('a'..='g').map(|letter| format!("{letter}{round}")) {
            cluster.insist(1, &format!("put {key} {value}"))?;
            allowed.insert(key, vec![format!("value {value}")]);
        }
        cluster.insist(1, &format!("split {at}"))?;
    }
    Ok(allowed)
}

fn sum(cluster: &Cluster, hosts: &[u32], count: fn(&Member) -> u64) -> Result<u64> {
    hosts.iter().map(|host| Ok(cluster.members(*host)?.iter().map(count).sum::<u64>())).sum()
}

#[test]
fn a_split_sends_no_snapshot() -> Result {
    let cluster = Cluster::start(&[1, 2, 3], &[])?;
    let allowed = write_and_split(&cluster, "x")?;
    cluster.insist(2, "split d")?; // it changes nothing
    assert_eq!(cluster.settled()?.len(), 5);
    cluster.check(&allowed)?;
    assert_eq!(sum(&cluster, &[1, 2, 3], |it| it.snapshots_sent + it.snapshots_installed)?, 0);
    Ok(())
}

/// Returns the snapshots that host 3 has needed.
fn miss_splits(flags: &'static [&'static str]) -> Result<u64> {
    let mut cluster = Cluster::start(&[1, 2, 3], flags)?;
    for key in ["a0", "c0", "g0"] {
        cluster.insist(3, &format!("put {key} old"))?;
    }
    cluster.stop(3)?;
    let allowed = write_and_split(&cluster, "new")?;
    cluster.run(&[3])?;
    assert_eq!(cluster.settled()?.len(), 5);
    cluster.check(&allowed)?;
    sum(&cluster, &[3], |it| it.snapshots_installed)
}

#[test]
fn a_host_that_has_missed_splits_repeats_them_from_the_log() -> Result {
    assert_eq!(miss_splits(&[])?, 0);
    Ok(())
}

#[test]
fn a_host_that_has_missed_splits_and_their_log_gets_snapshots() -> Result {
    assert!(miss_splits(&["--log-entries", "2"])? >= 2);
    Ok(())
}

#[test]
fn a_founder_may_start_after_the_first_splits() -> Result {
    let mut cluster = Cluster::start(&[1, 2], &[])?;
    let allowed = write_and_split(&cluster, "x")?;
    cluster.run(&[3])?;
    assert_eq!(cluster.settled()?.len(), 5);
    cluster.check(&allowed)
}

/// Also the first range, whose log is still whole.
#[test]
fn idle_ranges_move_to_a_host_that_joins() -> Result {
    let mut cluster = Cluster::start(&[1, 2, 3], &[])?;
    let allowed = write_and_split(&cluster, "x")?;
    cluster.run(&[4])?;
    assert!(cluster.settled()?[0].hosts.contains(&4));
    cluster.check(&allowed)
}

#[test]
fn a_host_that_stops_hands_its_ranges_over() -> Result {
    let mut cluster = Cluster::start(&[1, 2, 3], &[])?;
    write_and_split(&cluster, "x")?;
    let leader = cluster.settled()?[0].leader;
    cluster.stop(leader)?;
    // Without the hand-over, the others would follow it until an election timeout has passed.
    let members = cluster.members(leader % 3 + 1)?;
    assert!(members.iter().all(|it| it.leader != leader), "{members:?}");
    Ok(())
}

#[test]
fn two_of_three_hosts_are_lost_for_good_and_the_ranges_are_rescued_and_grow_back() -> Result {
    let mut cluster = Cluster::start(&[1, 2, 3], &[])?;
    cluster.settled()?;
    cluster.kill(&[3])?; // so that every write reaches the survivor
    let mut allowed = write_and_split(&cluster, "old")?;
    assert!(cluster.call(1, "rescue 2 3")?.contains("host 2 is named as lost, and answers"));

    cluster.kill(&[2])?;
    for request in ["plan 2 3", "rescue 2 3"] {
        let answer = cluster.call(1, request)?;
        assert!(
            answer.starts_with(
                "lost hosts: [2, 3]; groups that go on from one survivor: 5, refused: 0"
            ),
            "{answer}"
        );
    }

    cluster.insist(1, "put z new")?;
    allowed.insert("z".into(), vec!["value new".into()]);
    cluster.kill(&[1])?;
    cluster.run(&[1, 4, 5])?;
    assert_eq!(cluster.settled()?.len(), 5);
    cluster.check(&allowed)
}
