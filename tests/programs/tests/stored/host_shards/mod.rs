//! A sharded store on host processes: writes through kill -9, a fourth host, moves, splits and a dropped group.

mod serve;
mod store;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use oarlock_tests::Process;

use crate::{Outcome, Reservation, arguments, check_archives, check_new_data, is_long, spawn};
use serve::{GROUPS, PEER_PORTS, ask, ask_any, client_address, retry};
use store::WIDTH;

/// The groups and their hosts after `write`. Group 6 is dropped; 101 has split from 1, and 102 from 2.
const PLACES: [(u64, [u32; 3]); 7] = [
    (1, [1, 2, 3]),
    (2, [2, 3, 4]),
    (3, [1, 3, 4]),
    (4, [1, 2, 3]),
    (5, [1, 2, 3]),
    (101, [1, 2, 4]),
    (102, [2, 3, 4]),
];

/// Dropping a process is kill -9.
struct Hosts {
    dir: PathBuf,
    running: BTreeMap<u32, Process>,
}

impl Hosts {
    fn new(dir: &Path) -> Self {
        Self { dir: dir.into(), running: BTreeMap::new() }
    }

    /// Starts the host `id`, which knows the hosts up to `known`.
    fn start(&mut self, id: u32, known: u32) -> Outcome {
        let arguments = [&*id.to_string(), &known.to_string(), client_address(id)];
        self.running
            .insert(id, spawn("host_shards::new_data_holds_the_same", &self.dir, &arguments)?);
        retry(|| ask(id, "groups")).map(drop)
    }

    fn kill(&mut self, id: u32) {
        self.running.remove(&id);
    }
}

fn expect(host: u32, request: &str, wanted: String) -> Outcome {
    retry(|| match ask(host, request)? {
        got if got == wanted => Ok(()),
        got => Err(format!("host {host}: {request}: {got}, and not {wanted}").into()),
    })
}

/// Every host has just its groups, and their members have just the acknowledged writes.
fn verify(acknowledged: &str) -> Outcome {
    for host in 1..=4 {
        let groups: Vec<_> =
            PLACES.iter().filter(|place| place.1.contains(&host)).map(|place| place.0).collect();
        expect(host, "groups", format!("{groups:?}"))?;
    }

    let mut wanted: Vec<_> = acknowledged.lines().collect();
    wanted.sort_unstable();
    for replica in 0..3 {
        let mut text = String::new();
        for (group, hosts) in PLACES {
            text += &retry(|| ask(hosts[replica], &format!("scan {group}")))?;
            expect(hosts[replica], &format!("voters {group}"), format!("{hosts:?}"))?;
        }
        let mut found: Vec<_> = text.lines().collect();
        found.sort_unstable();
        if found != wanted {
            let lost = wanted.iter().find(|line| found.binary_search(line).is_err());
            return Err(format!(
                "{} writes found, {} acknowledged; first lost: {lost:?}",
                found.len(),
                wanted.len()
            )
            .into());
        }
    }
    Ok(())
}

fn split(key: u64, child: u64) -> Outcome {
    retry(|| {
        ask(2, &format!("split {key} {child}")).or_else(|_| ask(2, &format!("voters {child}")))
    })
    .map(drop)
}

/// Leaves the hosts' directories and the list of acknowledged writes in `dir`.
fn write(dir: &Path) -> Outcome {
    let mut hosts = Hosts::new(dir);
    (1..=3).try_for_each(|id| hosts.start(id, 3))?;
    ask_any(0, &format!("put {} dropped", GROUPS * WIDTH))?;

    let (acknowledged, done) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
    let writers = [0, 1, 2, 3, 4, 5, 6, 7].map(|writer| {
        let (acknowledged, done) = (acknowledged.clone(), done.clone());
        thread::spawn(move || -> Outcome {
            for n in (writer..).step_by(8).take_while(|_| !done.load(Relaxed)) {
                let pair = format!("{} {n:-<200}", WIDTH + n * 1_234_567 % (5 * WIDTH));
                ask_any(n / 3, &format!("put {pair}"))?;
                acknowledged.lock().unwrap().push(pair + "\n");
                thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        })
    });

    let after = |step: &str, writes| {
        let count = || acknowledged.lock().unwrap().len();
        let (before, start) = (count(), Instant::now());
        let goal = || before + if start.elapsed().as_secs() < 3 { writes } else { 10 }; // a busy machine writes less
        retry(|| {
            if count() >= goal() {
                Ok(())
            } else {
                Err(format!("writes stand still after: {step}").into())
            }
        })
    };
    after("three hosts run", 200)?;

    hosts.kill(3);
    split(WIDTH * 3 / 2, 101)?;
    after("host 3 is killed, and misses a split", 700)?;

    (1..=2).try_for_each(|id| retry(|| ask(id, "compact 1")).map(drop))?;
    hosts.start(3, 3)?;
    hosts.start(4, 4)?;
    (1..=3).try_for_each(|id| ask(id, "meet 4").map(drop))?;
    retry(|| ask(1, "move 101 3 4"))?;

    let mover = thread::spawn(|| ask(1, "move 2 1 4"));
    retry(|| ask(4, "voters 2"))?;
    hosts.kill(1);
    let _ = mover.join();
    expect(2, "voters 2", "[2, 3, 4]".into())?;
    after("a move has outlived its caller", 100)?;

    hosts.start(1, 4)?;
    for request in ["move 3 2 4", "move 4 3 4", "move 4 4 3"] {
        retry(|| ask(1, request))?;
    }
    (1..=3).try_for_each(|id| ask(id, "drop 6").map(drop))?;
    after("members have moved there and back, and a group is dropped", 100)?;

    hosts.running.clear();
    (1..=4).try_for_each(|id| hosts.start(id, 4))?;
    after("all were killed", 200)?;

    split(WIDTH * 5 / 2, 102)?;
    after("a group that has moved has split", 20)?;

    done.store(true, Relaxed);
    writers.into_iter().try_for_each(|writer| writer.join().map_err(|_| "a writer panicked")?)?;
    let acknowledged = acknowledged.lock().unwrap().concat();
    verify(&acknowledged)?;
    ask(1, "stop")?; // one log is closed, and three are left as after a crash
    Ok(fs::write(dir.join("acknowledged"), acknowledged)?)
}

/// Reads every write from every member, and goes on writing.
fn check(dir: &Path) -> Outcome {
    let mut acknowledged = fs::read_to_string(dir.join("acknowledged"))?;
    let mut hosts = Hosts::new(dir);
    (1..=4).try_for_each(|id| hosts.start(id, 4))?; // which try to create group 6 again
    verify(&acknowledged)?;

    for half in 2..12 {
        let key = (half * WIDTH / 2..)
            .find(|key| !acknowledged.contains(&format!("{key} ")))
            .ok_or("no key is free")?;
        ask_any(half, &format!("put {key} later"))?;
        acknowledged += &format!("{key} later\n");
    }

    for request in ["move 101 4 3", "move 101 3 4"] {
        retry(|| ask(1, request))?;
    }
    verify(&acknowledged)
}

/// Four hosts after moves, splits and a dropped group. One was stopped, and three were killed.
#[test]
fn hosts_of_releases_keep_every_acknowledged_write() {
    let Some(_reservation) = Reservation::new("host-shards", &PEER_PORTS) else { return };
    let archives = [
        "host-6f79430",
        "host-4c74778",
        "host-4d61b38",
        "host-6b65bdc",
        "host-a41a732",
        "host-db32de9",
        "host-4602a06",
        "host-114788d",
    ];
    check_archives(&archives, check);
}

#[test]
fn new_data_holds_the_same() {
    if let Some(arguments) = arguments() {
        host(&arguments).expect("the process of a host");
    } else if is_long() {
        let Some(_reservation) = Reservation::new("host-shards", &PEER_PORTS) else { return };
        check_new_data("host", write, check);
    }
}

fn host([dir, id, known, client_address]: &[String; 4]) -> Outcome {
    let dir = Path::new(dir).join(format!("host-{id}"));
    serve::serve(id.parse()?, &dir, known.parse()?, client_address)
}
