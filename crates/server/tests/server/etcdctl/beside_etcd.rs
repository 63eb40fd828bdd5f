//! Leases, locks and elections on an `oarlock` and on a real etcd: `etcdctl` prints the same with both, errors too.

use oarlock_tests::Process;

use super::*;

/// `LEASE` is the lease that was granted last, with the key `a`.
const COMMANDS: &[&str] = &[
    "lease list",
    "lease list -w json",
    "lease list -w fields",
    "lease list -w table",
    "lease grant 60",
    "put a v --lease=LEASE",
    "lease list",
    "lease list -w json",
    "lease timetolive LEASE",
    "lease timetolive LEASE --keys",
    "lease timetolive LEASE --keys -w json",
    "lease timetolive LEASE --keys -w fields",
    "lease keep-alive LEASE --once",
    "lease keep-alive LEASE --once -w json",
    "lease keep-alive LEASE --once -w fields",
    "get a -w json",
    "put a w --ignore-lease",
    "put a --ignore-value --lease=LEASE",
    "put a w --ignore-lease --lease=LEASE",
    "put b w --ignore-lease",
    "put a w --lease=123",
    "put a w --lease=-1",
    "put a w --lease=zz",
    "lease revoke LEASE -w json",
    "get a -w json",
    "lease revoke LEASE",
    "lease keep-alive LEASE",
    "lease keep-alive LEASE --once",
    "lease timetolive LEASE",
    "lease timetolive LEASE --keys -w json",
    "lease timetolive 0 -w fields",
    "lease timetolive zz",
    "lease revoke 0",
    "lease revoke -- -1",
    "lease revoke 8000000000000000",
    "lease grant 100 -w json",
    "lease grant 100 -w fields",
    "lease grant 0",
    "lease grant 1",
    "lease grant -- -1",
    "lease grant 9000000000",
    "lease grant 9000000001",
    "lease grant 9223372036854775808",
    "lease grant 1.5",
    "lock l /bin/echo held",
    "lock l /bin/false",
    "lock l no-such-program",
    "lock --ttl=0 l /bin/true",
    "lock --ttl=9000000001 l /bin/true",
    "lock a/b/ /usr/bin/printenv ETCD_LOCK_KEY",
    "lock",
    "elect e",
    "elect -l e value",
    "get --prefix l",
];

/// The output without the client's log, and without ids and remaining times, which differ between runs.
pub(super) fn normalized(printed: &str) -> String {
    let mut text = String::new();
    for line in printed.lines().filter(|line| !line.starts_with(r#"{"level""#)) {
        for word in line.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
            let digits = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
            let is_id = digits.len() > 11 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            let is_left = digits.starts_with('5') && digits.trim_end_matches('s').len() == 2;
            text += if is_id {
                "ID"
            } else if is_left {
                "5_"
            } else {
                digits
            };
            text += &word[digits.len()..];
        }
        text.push('\n');
    }
    text
}

/// Runs all commands. Returns each with what it printed.
fn answers(ctl: &Ctl) -> Vec<(&'static str, String)> {
    let mut lease = String::new();
    let answer = |&command: &&'static str| {
        let args = command.replace("LEASE", &lease);
        let printed = ctl.run(&args.split(' ').collect::<Vec<_>>());
        if let ("lease grant 60", Ok(printed)) = (command, &printed) {
            lease = printed.split(' ').nth(1).unwrap_or_default().to_owned();
        }
        (command, normalized(&printed.unwrap_or_else(|failure| failure.to_string())))
    };
    COMMANDS.iter().map(answer).collect()
}

/// An `etcdctl` in the background, which prints to a file of its own.
fn begin(scratch: &Scratch, ctl: &Ctl, name: &str, args: &[&str]) -> Outcome<Process> {
    let mut command = Command::new(&ctl.program);
    command.env("ETCDCTL_API", "3").args(["--endpoints", &ctl.endpoints]).args(args);
    let port = ctl.endpoints.rsplit(':').next().unwrap_or_default();
    Process::spawn(name, &mut command, &scratch.path().join(format!("{name}-{port}.out")))
}

/// Waits until this many keys begin with `prefix`, and returns them in their order.
fn queue(ctl: &Ctl, prefix: &str, count: usize) -> Outcome<Vec<String>> {
    let get = ["get", "--prefix", "--keys-only", prefix];
    eventually(&format!("{count} keys below {prefix}"), BOUND, || {
        let keys: Vec<_> = ctl.run(&get).ok()?.split_whitespace().map(str::to_owned).collect();
        (keys.len() == count).then_some(keys)
    })
}

/// Revokes the lease of a lock's or a candidate's key, as if its time were over.
fn end_lease_of(ctl: &Ctl, key: &str) -> Outcome {
    ctl.run(&["lease", "revoke", key.rsplit('/').next().unwrap_or_default()]).map(drop)
}

/// Several clients want a lock, and then an election. Returns what each has printed, and how it ended.
fn contend(scratch: &Scratch, ctl: &Ctl) -> Outcome<Vec<(&'static str, String)>> {
    let mut story = Vec::new();
    let mut ends = |who: &'static str, mut process: Process| -> Outcome {
        let end = process.wait(BOUND)?;
        story.push((who, format!("{}{end}", normalized(&process.log_text()))));
        Ok(())
    };
    let start = |name: &str, args: &[&str]| begin(scratch, ctl, name, args);

    let mut holder = start("holder", &["lock", "l"])?;
    holder.wait_for_log("l/", BOUND)?;
    let second = start("second", &["lock", "l", "echo", "second"])?;
    let waiting = queue(ctl, "l/", 2)?;
    let mut third = start("third", &["lock", "l"])?;
    let all = queue(ctl, "l/", 3)?;
    assert_eq!(all[..2], waiting, "keys are listed in their turn");
    third.signal("INT")?;
    ends("a waiter that gives up", third)?;
    assert_eq!(queue(ctl, "l/", 2)?, waiting, "it leaves nothing behind");
    holder.signal("INT")?;
    ends("a holder that is interrupted", holder)?;
    ends("the next", second)?;

    let mut killed = start("killed", &["lock", "--ttl=2", "l"])?;
    killed.wait_for_log("l/", BOUND)?;
    killed.kill();
    ends("one after a killed holder", start("after", &["lock", "l", "echo", "after"])?)?;

    let mut ended = start("ended", &["lock", "l"])?;
    ended.wait_for_log("l/", BOUND)?;
    end_lease_of(ctl, &queue(ctl, "l/", 1)?[0])?;
    ends("a holder whose lease is over", ended)?;

    let mut leader = start("leader", &["elect", "e", "one"])?;
    leader.wait_for_log("one", BOUND)?;
    let mut listener = start("listener", &["elect", "-l", "e"])?;
    listener.wait_for_log("one", BOUND)?;
    let mut next = start("candidate", &["elect", "e", "two"])?;
    let candidates = queue(ctl, "e/", 2)?;
    leader.kill();
    end_lease_of(ctl, &candidates[0])?;
    for process in [&mut next, &mut listener] {
        process.wait_for_log("two", BOUND)?;
    }
    next.signal("INT")?;
    ends("the leader after a killed one", next)?;
    queue(ctl, "e/", 0)?;
    listener.signal("INT")?;
    ends("a listener", listener)?;
    Ok(story)
}

#[test]
fn etcdctl_prints_the_same_with_an_etcd() {
    let (Some(program), Some(etcd)) = (require("etcdctl"), require("etcd")) else { return };
    scenario("etcdctl beside etcd", |scratch| {
        let (_member, ctl) = one(scratch, program.clone())?;
        let flags = Flags::new(scratch.path(), "etcd")?;
        let beside = Ctl { program, endpoints: flags.client_url() };
        let mut etcd = Member::with_binary(scratch.path(), flags, etcd);
        etcd.start()?;
        let run = |ctl: &Ctl| -> Outcome<_> { Ok([answers(ctl), contend(scratch, ctl)?].concat()) };
        let (here, there) = std::thread::scope(|scope| {
            let there = scope.spawn(|| run(&beside).map_err(|failure| failure.to_string()));
            (run(&ctl), there.join().expect("no panic"))
        });
        for ((what, here), (_, there)) in here?.into_iter().zip(there.map_err(Failure::new)?) {
            assert_eq!(here, there, "here and with etcd: {what}");
        }
        Ok(())
    });
}
