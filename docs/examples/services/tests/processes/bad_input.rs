use std::net::Shutdown;

use oarlock_services::server::MAX_LINE_BYTES;

use crate::group::found;
use crate::process::{Process, expect};
use crate::{CLUSTER, JOBS, LOCKS};

#[test]
fn bad_lines_are_refused_without_effect() {
    let [a] = found(CLUSTER, ["a"]);
    for (line, reason) in [
        ("", "unknown command"),
        ("put key", "unknown command"),
        ("node compact -1", "bad number"),
        ("node set colour 1", "unknown setting"),
        ("node profile 1 zone", "NAME=VALUE"),
        (&format!("node profile 1 zone={}", "x".repeat(5000)), "labels"),
        ("member add-voter nonsense", "nonsense"),
        (&format!("member add-learner {}", a.url), &a.url),
        ("member demote nobody", "no member"),
        ("member promote a", "voter already"),
    ] {
        a.refuses(line, reason);
    }
    expect("refused", a.send(vec![b'x'; MAX_LINE_BYTES]).reply());
    let mut cut_off = a.send("put key val");
    cut_off.0.get_ref().shutdown(Shutdown::Write).unwrap();
    expect("refused", cut_off.reply());
    let mut not_text = a.send(b"put key \xff\nget key\n");
    expect("refused", not_text.reply());
    assert!(expect("ok", not_text.reply()).is_null());
}

#[test]
fn misused_sessions_are_refused() {
    for (program, command) in [(JOBS, "claim"), (LOCKS, "acquire door")] {
        let [a] = found(program, ["a"]);
        let session = a.ok("open");
        let session = session.as_str().unwrap();
        a.refuses(&format!("once nonsense 1 {command} 1"), "bad session");
        a.refuses(&format!("once {session} 0 {command} 1"), "begin at 1");
        a.refuses(&format!("once {session} 1 {command} {}", u64::MAX), "bad number");
        a.refuses(&format!("once {session} 1 expire 1"), "unknown command");
        a.ok(&format!("once {session} {} {command} {}", u64::MAX, u32::MAX));
        a.refuses(&format!("once {session} 1 {command} 1"), "finished");
        a.ok(&format!("close {session}"));
        expect("unknown", a.attempt(&format!("once {session} 2 {command} 1")).unwrap());
        a.ok("node set max_request_bytes 50");
        a.refuses(&format!("once {session} 3 {command} 1"), "50");
    }
}

#[test]
fn wrong_flags_end_the_process_with_advice() {
    let [a] = found(CLUSTER, ["a"]);
    let mut b = Process::new(CLUSTER, "b");
    for (args, advice) in [
        (&[][..], "needs --found or --join"),
        (&["--found", "b"], "expected NAME=URL"),
        (&["--found", &format!("a={}", a.url)], "must list --name"),
        (&["--join", &a.url], "as a new member first"),
    ] {
        b.start(args);
        assert!(!b.exit_status().success());
        assert!(b.log().contains(advice), "{advice}");
    }
}
