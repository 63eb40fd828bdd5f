//! Every numeric setting at the edges of its range: a member starts with what `check-config` accepts.

use std::time::Duration;

use oarlock_tests::{Flags, Member, Outcome, Scratch, scenario};

use super::{oarlock, printed, run};
use crate::sysexits::EX_USAGE;

/// The slowest timeouts need several ticks of 10 s.
const START_BOUND: Duration = Duration::from_mins(2);

const U64_MAX: &str = "18446744073709551615";
const I64_MAX: &str = "9223372036854775807";
const LONGEST: &str = "18000000000000000000s";

/// Each flag, with its lowest and its highest value.
const EDGES: [(&str, [&str; 2]); 17] = [
    ("heartbeat-interval", ["1", "10000"]),
    ("election-timeout", ["5", "50000"]),
    ("founding-delay", ["0", "1ns"]), // a founder would wait for the longest one
    ("snapshot-count", ["1", U64_MAX]),
    ("snapshot-catchup-entries", ["0", U64_MAX]),
    ("quota-backend-bytes", ["-9223372036854775808", I64_MAX]),
    ("auto-compaction-retention", ["1ns", LONGEST]),
    ("corrupt-check-time", ["1ns", LONGEST]),
    ("max-request-bytes", ["1", U64_MAX]),
    ("max-txn-ops", ["0", U64_MAX]),
    ("max-concurrent-streams", ["1", "4294967295"]),
    ("max-learners", ["0", U64_MAX]),
    ("warning-unary-request-duration", ["1ns", LONGEST]),
    ("watch-progress-notify-interval", ["1ns", LONGEST]),
    ("auth-token-ttl", ["0", U64_MAX]),
    ("bcrypt-cost", ["0", U64_MAX]),
    ("self-signed-cert-validity", ["1", "100"]),
];

/// Checks the `settings`, and starts a member with them.
fn started(scratch: &Scratch, settings: Vec<String>) -> Outcome<Member> {
    let line = format!("check-config {}", settings.join(" "));
    let (code, _, log) = run(&mut oarlock(scratch.path(), &line))?;
    assert_eq!(code, Some(0), "{log}");

    let flags =
        Flags { extra: settings, has_founding_delay: true, ..Flags::new(scratch.path(), "m1")? };
    let mut member = Member::new(scratch, flags)?;
    member.spawn()?.wait_for_log("ready to serve", START_BOUND)?;
    Ok(member)
}

fn settings_at(edge: usize) -> Vec<String> {
    let settings = EDGES.iter().map(|(flag, values)| format!("--{flag}={}", values[edge]));
    settings.chain(["--auto-tls".to_owned()]).collect()
}

#[test]
fn every_numeric_flag_is_listed_here() {
    let numeric = ["<N>", "<MS>", "<BYTES>", "<TIME>", "<TIME|N>", "<SECONDS>", "<YEARS>"];
    let help = printed("--help");
    let words: Vec<_> = help.split_whitespace().collect();
    let flags = words.windows(2).filter(|pair| numeric.contains(&pair[1]));

    let mut flags: Vec<_> = flags.map(|pair| pair[0].trim_start_matches('-')).collect();
    let mut listed = EDGES.map(|(flag, _)| flag).to_vec();
    listed.push("bump-revision"); // only a rescue takes it
    flags.sort_unstable();
    listed.sort_unstable();
    assert_eq!(flags, listed);
}

#[test]
fn a_member_starts_with_the_lowest_values() {
    scenario("lowest values", |scratch| {
        let member = started(scratch, settings_at(0))?;
        member.client()?.status()?;
        assert!(!member.log_text().contains("panicked"), "{}", member.log_text());
        Ok(())
    });
}

#[test]
fn a_member_starts_with_the_highest_values_and_warns_of_its_request_limit() {
    scenario("highest values", |scratch| {
        let member = started(scratch, settings_at(1))?;
        member.client()?.put("key", &"v".repeat(2 << 20))?;

        let log = member.log_text();
        assert!(log.contains("so the limit is 67043328") && !log.contains("panicked"), "{log}");
        let shown = printed("check-config --max-request-bytes=104857600");
        assert!(shown.contains("--max-request-bytes=67043328 "), "{shown}");
        Ok(())
    });
}

#[test]
fn values_beyond_the_edges_are_refused_by_the_check_and_by_the_start() {
    scenario("beyond the edges", |scratch| {
        for settings in [
            "--heartbeat-interval=0",
            "--heartbeat-interval=10001 --election-timeout=50000",
            "--heartbeat-interval=1 --election-timeout=4",
            "--election-timeout=50001",
            "--snapshot-count=0",
            "--max-request-bytes=0",
            "--max-concurrent-streams=4294967296",
            "--quota-backend-bytes=9223372036854775808",
            "--auto-tls --self-signed-cert-validity=0",
            "--auto-tls --self-signed-cert-validity=101",
        ] {
            for tool in ["check-config", ""] {
                let line = format!("{tool} {settings}");
                let (code, _, log) = run(&mut oarlock(scratch.path(), &line))?;
                assert_eq!(code, Some(EX_USAGE), "{line}: {log}");
            }
        }

        Ok(())
    });
}
