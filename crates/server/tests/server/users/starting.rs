//! The table of rights against a member that is joining, restoring a snapshot, or restarting (U10).
//!
//! Such a member has, or passes through, a state from before users were enabled.

use std::{
    io::{self, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use super::{table::refusals_without_a_login, *};

/// With these flags, a member that has missed the filler needs a snapshot.
const SHORT_LOG: &[&str] = &["--snapshot-count=20", "--snapshot-catchup-entries=5"];

/// The texts with which a member says that it cannot answer now.
const UNAVAILABLE: [&str; 4] =
    ["no leader", "leader changed", "request timed out", "has not reached a leader"];

/// Three members without users, whose keys are public so far.
fn open_cluster(scratch: &Scratch, extra: &[&str]) -> Outcome<Cluster> {
    let cluster = Cluster::start_with(scratch, 3, &[&[CHEAP_HASHES], extra].concat())?;
    cluster.members.iter().try_for_each(await_level)?;
    Client::of(&cluster.members[2])?.must("Put", json!({"key": "k/a", "value": "private"}))?;
    Ok(cluster)
}

/// Writes so much that a member needs a while to get past it.
fn fill(member: &Member) -> Outcome {
    let (client, filler) =
        (Client::of(member)?, json!({"key": "filler", "value": "x".repeat(30_000)}));
    (0..100).try_for_each(|_| {
        eventually("a put", BOUND, || client.call("Put", filler.clone()).ok().map(drop))
    })
}

/// Starts `member`, and makes every call of the table without a login, from the first moment until `wait` returns.
/// Each call must get its refusal, or hear that the member cannot answer.
fn start_under_calls(member: &mut Member, wait: impl FnOnce(&mut Member) -> Outcome) -> Outcome {
    let (port, peer_url) = (member.flags.client_port, member.flags.peer_url());
    let is_over = &AtomicBool::new(false);
    member.spawn()?;

    thread::scope(|scope| {
        let calls =
            refusals_without_a_login(&peer_url).into_iter().zip(Via::ALL.into_iter().cycle());
        let caller = |((method, request, refusal), via): ((&'static str, Value, String), Via)| {
            scope.spawn(move || {
                let client =
                    eventually("a connection", BOUND, || Client::at_port(port).ok())?.via(via);
                loop {
                    let answer = client.call(method, request.clone());
                    let is_right = |error: &String| {
                        *error == refusal || UNAVAILABLE.iter().any(|text| error.contains(text))
                    };
                    if !answer.as_ref().is_err_and(is_right) {
                        return Err(Failure::new(format!("U10: {method} {request}: {answer:?}")));
                    }
                    if is_over.load(Ordering::Relaxed) {
                        return Ok(());
                    }
                    thread::sleep(Duration::from_millis(100));
                }
            })
        };

        let callers: Vec<_> = calls.map(caller).collect();
        let waited = wait(member);
        is_over.store(true, Ordering::Relaxed);
        callers.into_iter().try_for_each(|caller| caller.join().expect("no panic")).and(waited)
    })
}

fn healthy(member: &mut Member) -> Outcome {
    member.wait_healthy(3 * BOUND)
}

fn join(scratch: &Scratch, extra: &[&str]) -> Outcome<Member> {
    let cluster = open_cluster(scratch, extra)?;
    let first = &cluster.members[0];
    fill(first)?;
    let (root, mut flags) = (enable(first)?, Flags::new(scratch.path(), "m4")?);
    let add = json!({"peerURLs": [flags.peer_url()]});
    eventually("a member", BOUND, || root.call("MemberAdd", add.clone()).ok())?;
    flags.initial_cluster = format!("{},{}", first.flags.initial_cluster, flags.as_initial());
    (flags.initial_cluster_state, flags.extra) = ("existing", first.flags.extra.clone());
    let mut joiner = Member::new(scratch, flags)?;
    start_under_calls(&mut joiner, healthy)?;
    Ok(joiner)
}

#[test]
fn a_member_that_joins_serves_nobody_without_the_right() {
    scenario("rights while joining", |scratch| join(scratch, &[]).map(drop));
}

/// Member 3 knows `root`, and is down while users are enabled.
fn miss_the_enabling(scratch: &Scratch, extra: &[&str]) -> Outcome<Cluster> {
    let mut cluster = open_cluster(scratch, extra)?;
    let anybody = Client::of(&cluster.members[2])?;
    anybody.must("UserAdd", json!({"name": "root", "password": password("root")}))?;
    anybody.must("UserGrantRole", json!({"user": "root", "role": "root"}))?;
    cluster.members[2].stop(BOUND)?;
    fill(&cluster.members[0])?;
    Client::of(&cluster.members[0])?.must("AuthEnable", json!({}))?;
    Ok(cluster)
}

#[test]
fn a_member_that_restarts_serves_nobody_without_the_right() {
    scenario("rights while restarting", |scratch| {
        start_under_calls(&mut miss_the_enabling(scratch, &[])?.members[2], healthy)
    });
}

#[test]
fn a_member_that_restores_a_snapshot_serves_nobody_without_the_right() {
    scenario("rights while restoring", |scratch| {
        let mut cluster = miss_the_enabling(scratch, SHORT_LOG)?;
        start_under_calls(&mut cluster.members[2], healthy)?;
        assert!(cluster.members[2].metric("oarlock_snapshots_installed_total")? > 0.0);
        Ok(())
    });
}

#[test]
fn a_member_without_users_that_returns_alone_stays_closed_unless_it_is_told() {
    scenario("returning alone", |scratch| {
        let mut cluster = open_cluster(scratch, &[])?;
        cluster.members[2].stop(BOUND)?;
        for member in &mut cluster.members[..2] {
            member.kill();
        }
        let last = &mut cluster.members[2];
        last.flags.extra.push("--strict-auth-check=false".into());
        last.spawn()?;
        let read = json!({"key": "k/a", "serializable": true});
        let answer = eventually("a read", BOUND, || {
            Client::of(last).ok()?.call("Range", read.clone()).ok()
        })?;
        assert_eq!(answer["count"], 1);

        last.kill();
        last.flags.extra.pop();
        start_under_calls(last, |it| it.process()?.wait_for_log("may be out of date", 3 * BOUND))?;
        assert!(!status_page(last, None)?.contains("digest"), "U11");
        Ok(())
    });
}

fn status_page(member: &Member, caller: Option<&Client>) -> Outcome<String> {
    let mut socket = TcpStream::connect(("127.0.0.1", member.flags.client_port))?;
    socket.set_read_timeout(Some(BOUND))?;
    let token = caller.map(|caller| format!("Authorization: {}\r\n", caller.token()));
    write!(socket, "GET /debug/raft/status HTTP/1.0\r\n{}\r\n", token.unwrap_or_default())?;
    let page = io::read_to_string(socket)?;
    assert!(page.contains("\"revision\""), "{page}");
    Ok(page)
}

#[test]
fn with_users_only_root_sees_the_digests_of_the_state() {
    scenario("digests", |scratch| {
        let member = start(scratch, &[])?;
        eventually("digests without users", BOUND, || {
            status_page(&member, None).ok()?.contains("state_digest").then_some(())
        })?;

        let root = enable(&member)?;
        let ann = root.add_user("ann", &[("READ", "a", "z")])?;
        assert!(status_page(&member, Some(&root))?.contains("state_digest"));
        for caller in [None, Some(&ann), Some(&root.with_token(Some("invented")))] {
            assert!(!status_page(&member, caller)?.contains("digest"), "U11");
        }
        Ok(())
    });
}

#[test]
fn the_log_names_each_change_once_with_its_maker_and_the_cause_of_a_refused_token() {
    scenario("the log of users", |scratch| {
        let mut member = start(scratch, &[])?;
        let root = enable(&member)?;
        root.add_user("ann", &[("READ", "a", "b")])?;

        member.kill();
        member.flags.extra.push("--max-levels=7.1".into());
        member.start()?;
        assert_refused(root.at(&member)?.put("a"), BAD_TOKEN);

        let log = member.log_text();
        for words in [
            ["a client without a login changed the users", "enable users"],
            ["user \"root\" changed the users", "add user \"ann\""],
            ["user \"root\" changed the users", "grant Read on \"a\" to \"b\" to role \"ann\""],
            ["invalid auth token", "from before the member's start"],
            ["--max-levels=7.1", "cannot be honoured"],
        ] {
            let lines = log.lines().filter(|line| words.iter().all(|word| line.contains(word)));
            assert_eq!(lines.count(), 1, "{words:?} in {log}");
        }
        Ok(())
    });
}
