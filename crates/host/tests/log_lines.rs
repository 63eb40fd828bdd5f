//! The log lines of hosts. This test has its own process, because it installs the logger.

#[expect(dead_code, reason = "the other tests use the rest")]
#[path = "host/support.rs"]
mod support;

use log::{Level, LevelFilter, Log, Metadata, Record};
use oarlock_host::raftnode::membership::Change;
use parking_lot::Mutex;
use support::{Quirk, Sites, WAIT_TIMEOUT, append, wait_until};

#[derive(Debug)]
struct Line {
    level: Level,
    target: String,
    text: String,
    /// The fields `host` and `group`.
    fields: [Option<u64>; 2],
}

struct Lines(Mutex<Vec<Line>>);

static LINES: Lines = Lines(Mutex::new(Vec::new()));

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let fields = ["host", "group"].map(|key| record.key_values().get(key.into())?.to_u64());
        let (target, text) = (record.target().to_owned(), record.args().to_string());
        self.0.lock().push(Line { level: record.level(), target, text, fields });
    }

    fn flush(&self) {}
}

#[track_caller]
fn expect_line(host: u64, group: u64, words: &str) {
    let prefix = match group {
        0 => format!("host {host}: "),
        _ => format!("host {host}, group {group}: "),
    };
    let fields = [Some(host), Some(group).filter(|it| *it != 0)];
    let fits = |it: &Line| it.text.starts_with(&prefix) && it.fields == fields;
    wait_until(&format!("a line begins with {prefix:?}, and has {words:?}"), || {
        LINES.0.lock().iter().any(|it| fits(it) && it.text.contains(words))
    });
}

#[test]
fn each_line_of_a_hosted_node_names_its_host_and_its_group() {
    log::set_logger(&LINES).expect("the first");
    log::set_max_level(LevelFilter::Debug);
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(11..=15, |it| it);
    for group in 11..=15 {
        _ = append(&hosts[0], group, 1);
    }
    let node = |host: usize, group| hosts[host - 1].group(group).expect("it runs");
    expect_line(2, 11, "became follower"); // raft-rs

    wait_until("the core refuses a change", || {
        let _ = node(1, 12).change_members(Change::Remove(99)).wait();
        LINES.0.lock().iter().any(|it| it.text.contains("was refused"))
    });
    expect_line(3, 12, "was refused");

    sites.lists(2).set(13, Quirk::PanicsInApply, true);
    append(&hosts[0], 13, 2);
    expect_line(2, 13, "has failed");
    sites.lists(2).set(13, Quirk::FailsToOpen, true);
    wait_until("it is down", || {
        matches!(hosts[1].restart(13), Err(oarlock_host::Error::Down { .. }))
    });
    expect_line(2, 13, "is down");

    sites.lists(1).set(14, Quirk::FailsToWriteSnapshot, true);
    drop(node(1, 14).snapshot_now(WAIT_TIMEOUT));
    expect_line(1, 14, "the view is gone"); // in a job

    sites.lists(3).set(15, Quirk::FailsToDestroy, true);
    hosts[2].remove(15).expect("it exists");
    expect_line(3, 15, "cannot remove");

    drop(hosts.pop());
    expect_line(1, 0, "host 3 has not answered");

    drop(hosts);
    for line in LINES.0.lock().iter() {
        if line.target.starts_with("oarlock_raftnode") || line.target == "raft" {
            assert!(line.level > Level::Warn || line.fields[1].is_some(), "{line:?}");
        } else if line.target.starts_with("oarlock_host") {
            assert!(line.text.contains("host "), "{line:?}");
        }
    }
}
