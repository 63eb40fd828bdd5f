//! Users write through all members, while root revokes and grants their rights, and members get `kill -9`.

use crate::util::SOON;
use oarlock_tests::UserChange::{
    AddRole, AddUser, DeleteRole, DeleteUser, GrantPermission, GrantRole, RevokePermission,
    RevokeRole,
};
use oarlock_tests::{
    Administrator, Client, Cluster, Credentials, Failure, KeyRange, KeyValue, Member, Outcome,
    eventually, is_denial, scenario,
};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;
use tonic::Code;

const FLAGS: &[&str] = &[
    "--snapshot-count=100",
    "--snapshot-catchup-entries=10",
    "--heartbeat-interval=50",
    "--election-timeout=500",
    "--corrupt-check-time=1s",
    "--bcrypt-cost=4",
];

/// The users who write, each below the prefix that is the user's name.
const WRITERS: [&str; 2] = ["bow", "stern"];

/// The user who has the right to another key in each round.
const PROBE: &str = "probe";

/// The four ways to lose a right.
const WAYS: u64 = 4;

/// The state that all threads share.
#[derive(Default)]
struct Progress {
    has_ended: AtomicBool,
    /// For each of `WRITERS`.
    acked: [AtomicU64; 2],
    denied: [AtomicU64; 2],
    revocations: AtomicU64,
}

impl Progress {
    /// Waits until `counter` has risen by `more`, or the test has ended.
    fn wait_for(&self, what: &str, counter: &AtomicU64, more: u64) -> Outcome {
        let goal = counter.load(Relaxed) + more;
        let is_over = || counter.load(Relaxed) >= goal || self.has_ended.load(Relaxed);
        eventually(what, 2 * SOON, || is_over().then_some(()))
    }
}

/// Ends the test when any thread ends, also by a panic.
struct EndOnDrop<'a>(&'a Progress);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Relaxed);
    }
}

/// The definite answers to writes, by key: the revision, or `None` for a denial. Each key is written once.
type Answers = BTreeMap<String, Option<i64>>;

/// The revisions at which a user had no right.
#[derive(Debug)]
struct Ban {
    user: &'static str,
    revisions: RangeInclusive<i64>,
}

#[test]
fn no_write_follows_its_revocation_under_kill_9() {
    scenario("revocations", |scratch| {
        let rounds = if std::env::var_os("OARLOCK_LONG").is_some() { 30 } else { 3 };
        let mut cluster = Cluster::start_with(scratch, 3, FLAGS)?;
        let [bow, stern] = WRITERS.map(|user| [KeyRange::prefix(user)]);
        let users = [(WRITERS[0], &bow[..]), (WRITERS[1], &stern), (PROBE, &[probed(0)])];
        let mut root = Administrator::enable(&mut cluster, &users)?;
        let (progress, revoker) = (&Progress::default(), Administrator::new(&cluster)?);
        let (answers, bans) = thread::scope(|scope| {
            let end = EndOnDrop(progress);
            let mut writers = Vec::new();
            for (at, member) in cluster.members.iter().enumerate() {
                for (user, name) in WRITERS.into_iter().enumerate() {
                    let client = client_of(name, member)?;
                    writers.push(scope.spawn(move || write(&client, user, at, progress)));
                }
            }
            let revoker = scope.spawn(move || revoke(revoker, progress));
            let killed =
                (1..=rounds).try_for_each(|round| kill(&mut cluster, &mut root, round, progress));
            drop(end);
            let bans = revoker.join().expect("no panic")?;
            killed?;
            let answers = writers.into_iter().flat_map(|writer| writer.join().expect("no panic"));
            Ok::<_, Failure>((answers.collect::<Answers>(), bans))
        })?;

        for member in &cluster.members {
            let client = member.client()?;
            let stored = eventually("all keys", SOON, || client.prefix("").ok())?.kvs;
            let wrong = judge(&stored, &answers, &bans);
            assert!(wrong.is_empty(), "{}:\n{}", member.flags.name, wrong.join("\n"));
        }
        expect_equal_states(&cluster)?;
        let acked = answers.values().flatten().count();
        eprintln!("revocations {}, acked {acked}, denied {}", bans.len(), answers.len() - acked);
        Ok(())
    });
}

fn client_of(user: &str, member: &Member) -> Outcome<Client> {
    Ok(member.client()?.with_credentials(Some(Credentials::of(user))))
}

/// Writes new keys as one of `WRITERS`, through one member.
fn write(client: &Client, user: usize, member: usize, progress: &Progress) -> Answers {
    let mut answers = Answers::new();
    for number in (0_u64..).take_while(|_| !progress.has_ended.load(Relaxed)) {
        let key = format!("{}/{member}/{number:07}", WRITERS[user]);
        match client.put(&key, "") {
            Ok(revision) => {
                progress.acked[user].fetch_add(1, Relaxed);
                answers.insert(key, Some(revision));
            }
            Err(status) => {
                if is_denial(&status) {
                    progress.denied[user].fetch_add(1, Relaxed);
                    answers.insert(key, None);
                }
                thread::sleep(Duration::from_millis(5)); // spares the cores
            }
        }
    }
    answers
}

/// Takes the right of one user after the other, in each way, and gives it back.
fn revoke(mut root: Administrator, progress: &Progress) -> Outcome<Vec<Ban>> {
    let _end = EndOnDrop(progress);
    let mut bans = Vec::new();
    for turn in (0_u64..).take_while(|_| !progress.has_ended.load(Relaxed)) {
        let at = usize::from(turn % (2 * WAYS) >= WAYS);
        let (user, keys) = (WRITERS[at], &KeyRange::prefix(WRITERS[at]));
        // The changes in between give no right yet.
        let (revocation, between, grant) = match turn % WAYS {
            0 => (RevokePermission(user, keys), vec![], GrantPermission(user, keys)),
            1 => (RevokeRole(user), vec![], GrantRole(user)),
            2 => (
                DeleteRole(user),
                vec![AddRole(user), GrantPermission(user, keys)],
                GrantRole(user),
            ),
            _ => (DeleteUser(user), vec![AddUser(user)], GrantRole(user)),
        };

        progress.wait_for("writes with the right", &progress.acked[at], 6)?;
        // The revision in the answer also shows writes that slip in between the revocation and the fence.
        let first = (root.change(revocation)? + 1).min(root.fence()?);
        for change in between {
            root.change(change)?;
        }

        progress.wait_for("denials without the right", &progress.denied[at], 3)?;
        bans.push(Ban { user, revisions: first..=root.fence()? });

        root.change(grant)?;
        progress.revocations.fetch_add(1, Relaxed);
    }
    Ok(bans)
}

/// The key of `PROBE` in a round.
fn probed(round: u32) -> KeyRange {
    KeyRange { key: format!("{PROBE}/{round}"), end: String::new() }
}

/// Kills a follower until it needs a snapshot, or the leader, or all members. Then all must judge `PROBE` alike.
fn kill(
    cluster: &mut Cluster,
    root: &mut Administrator,
    round: u32,
    progress: &Progress,
) -> Outcome {
    let (old, new) = (probed(round - 1), probed(round));
    let mut move_right = || {
        root.change(RevokePermission(PROBE, &old))?;
        root.change(GrantPermission(PROBE, &new))
    };

    progress.wait_for("revocations", &progress.revocations, WAYS + 1)?;
    let leader = cluster.leader(SOON)?;
    match round % 3 {
        1 => {
            let away = (leader + 1) % 3;
            cluster.members[away].kill();
            move_right()?;
            let taken = |at: usize| cluster.members[at].metric("oarlock_snapshots_taken_total");
            let others = [leader, (leader + 2) % 3];
            for (at, before) in others.into_iter().zip([taken(others[0])?, taken(others[1])?]) {
                let has_two = || (taken(at).ok()? >= before + 2.0).then_some(());
                eventually("two more snapshots", SOON, has_two)?;
            }

            let member = &mut cluster.members[away];
            member.start()?;
            eventually("a snapshot to be installed", SOON, || {
                (member.metric("oarlock_snapshots_installed_total").ok()? >= 1.0).then_some(())
            })?;
        }
        2 => {
            cluster.members[leader].kill();
            move_right()?;
            cluster.members[leader].start()?;
        }
        _ => {
            move_right()?;
            for member in &mut cluster.members {
                member.kill();
            }
            cluster.start_all()?;
        }
    }

    for member in &cluster.members {
        let client = client_of(PROBE, member)?;
        for (KeyRange { key, .. }, has_right) in [(&new, true), (&old, false)] {
            // A member judges a serializable read by its own state alone.
            let verdicts = eventually("a verdict on a write and a read", SOON, || {
                let answers =
                    [client.put(key, "").map(drop), client.get_serializable(key).map(drop)];
                let verdicts = answers.into_iter().map(|answer| match answer {
                    Ok(()) => Some(true),
                    Err(status) => (status.code() == Code::PermissionDenied).then_some(false),
                });
                verdicts.collect::<Option<Vec<_>>>()
            })?;
            assert_eq!(verdicts, [has_right; 2], "round {round}: {key} at {}", member.flags.name);
        }
    }

    progress.wait_for("revocations", &progress.revocations, 2)
}

/// A line for each key that contradicts an answer or a ban.
fn judge(stored: &[KeyValue], answers: &Answers, bans: &[Ban]) -> Vec<String> {
    let mut wrong = Vec::new();
    for kv in stored {
        let forbids =
            |ban: &&Ban| kv.key.starts_with(ban.user) && ban.revisions.contains(&kv.mod_revision);
        if let Some(ban) = bans.iter().find(forbids) {
            wrong.push(format!("{kv:?} was written after its revocation: {ban:?}"));
        }
    }
    let stored: BTreeMap<_, _> = stored.iter().map(|kv| (&kv.key, kv)).collect();
    for (key, answer) in answers {
        let found = stored.get(key).map(|kv| (kv.mod_revision, kv.version));
        if found != answer.map(|revision| (revision, 1)) {
            wrong.push(format!("{key} was answered with {answer:?}, and is at {found:?}"));
        }
    }
    wrong
}

/// Waits for a comparison of the members' digests that covers all entries so far. A difference raises an alarm.
fn expect_equal_states(cluster: &Cluster) -> Outcome {
    let client = cluster.client(cluster.leader(SOON)?)?;
    let applied = f64::from(u32::try_from(client.status()?.applied)?);
    for member in &cluster.members {
        eventually("a comparison of the states", SOON, || {
            (member.metric("oarlock_states_compared_index").ok()? > applied).then_some(())
        })?;
        member.metric("oarlock_state_differs").expect_err("no member is named");
    }
    assert_eq!(eventually("the alarms", SOON, || client.corrupt().ok())?, [0_u64; 0]);
    Ok(())
}

#[test]
fn a_late_a_lost_and_a_denied_write_are_found_out() {
    let stored = |key: &str, mod_revision| {
        [KeyValue { key: key.to_owned(), value: String::new(), mod_revision, version: 1 }]
    };
    let bans = [Ban { user: "bow", revisions: 5..=7 }];
    let answer = |revision| Answers::from([("bow/1".to_owned(), revision)]);
    for (stored, answers, mistakes) in [
        (stored("bow/1", 4), answer(Some(4)), 0),
        (stored("stern/1", 5), answer(None), 0),
        (stored("bow/1", 5), Answers::new(), 1),
        (stored("stern/1", 4), answer(Some(4)), 1),
        (stored("bow/1", 8), answer(None), 1),
    ] {
        assert_eq!(judge(&stored, &answers, &bans).len(), mistakes, "{stored:?}, {answers:?}");
    }
}
