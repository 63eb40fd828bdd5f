//! `kill -9` of a process that writes and sweeps real files.

use std::{
    env,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use oarlock_grouplog::{GroupStore, LogStore, Options, wal};

use crate::{all, compact, entry, model::seeds, push};

const GROUPS: u64 = 1000;
/// This variable makes the test run as the child process that is killed, and names its directory.
const WRITER: &str = "OARLOCK_GROUPLOG_WRITER";

fn options() -> Options {
    Options::new().wal(wal::Options::new().segment_size(256 << 10)).sweep_bytes(0)
}

/// Gives each group an entry in each round, and prints the round when it is durable. Group 1 never compacts.
fn write(dir: &str) {
    let log = options().open(dir).expect("it opens");
    let mut stores: Vec<GroupStore> =
        (1..=GROUPS).map(|id| log.open_group(id).expect("there")).collect();
    let deadline = Instant::now() + Duration::from_mins(2);
    for round in (stores[0].reader().last_index()..).take_while(|_| Instant::now() < deadline) {
        for store in stores.iter_mut().filter(|store| store.reader().last_index() < round) {
            push(store, 100).expect("no fault");
            if store.group() > 1 && (round + store.group()).is_multiple_of(4) {
                compact(store).expect("no fault");
            }
        }
        log.sync().expect("no fault");
        writeln!(std::io::stdout(), "\ndurable {round} {}", log.stats().swept_bytes).expect("read");
    }
}

#[test]
fn a_killed_process_has_lost_nothing_of_a_thousand_groups() {
    if let Ok(dir) = env::var(WRITER) {
        return write(&dir);
    }

    let dir = tempfile::tempdir().expect("a directory");
    let log = options().create(dir.path()).expect("empty");
    for group in 1..=GROUPS {
        drop(log.create_group(group, 1).expect("new"));
    }
    log.close().expect("no fault");

    for seed in seeds(5) {
        let mut writer = Command::new(env::current_exe().expect("this program"));
        writer.args(["--exact", "kill::a_killed_process_has_lost_nothing_of_a_thousand_groups"]);
        let mut writer =
            writer.env(WRITER, dir.path()).stdout(Stdio::piped()).spawn().expect("starts");

        let mut kill_at = None;
        let mut durable = 0;
        for line in
            BufReader::new(writer.stdout.take().expect("piped")).lines().map_while(Result::ok)
        {
            let Some((round, swept)) =
                line.strip_prefix("durable ").and_then(|it| it.split_once(' '))
            else {
                continue;
            };
            durable = round.parse().expect("a number");
            // Kill the process during a sweep, or soon after one.
            if swept != "0" && *kill_at.get_or_insert(durable + seed % 7) == durable {
                writer.kill().expect("it runs");
            }
        }

        let status = writer.wait().expect("it has ended");
        assert!(status.code().is_none(), "seed {seed}: it was not killed: {status}");

        let log = options().threads(false).open(dir.path()).expect("G1: it opens");
        for group in 1..=GROUPS {
            let store = log.open_group(group).expect("G1: it is there");
            let (first, last) = (store.reader().first_index(), store.reader().last_index());
            assert!(last >= durable && (group > 1 || first == 1), "G1: seed {seed}, group {group}");
            let expected: Vec<_> =
                (first..=last).map(|index| entry(group, index, 1, 100)).collect();
            assert_eq!(all(&store).expect("readable"), expected, "G1: seed {seed}");
        }
    }
}
