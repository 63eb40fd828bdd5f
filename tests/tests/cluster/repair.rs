//! With `--self-repair`, a member whose directory is empty, damaged or an old copy replaces itself while the cluster
//! serves.

use crate::util::{FRAMES_OFFSET, put_eventually, segments};
use oarlock_tests::{
    Client, Cluster, Failure, Ledger, ListedMember, Member, Outcome, Scratch, Writers, eventually,
    scenario,
};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A generous bound for a repair, which waits for elections, and for the members to count as connected.
pub(crate) const BOUND: Duration = Duration::from_mins(2);

const REPAIRS: &str = "repairs itself";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Wipe,
    Damage,
    Revert,
}

/// The step of a repair after which the member is killed. It may have got further by then.
#[derive(Clone, Copy, Debug)]
enum Kill {
    Announced,
    Removed,
    Added,
}

/// The fault of a round, and the kill if it has one. Every second round has one, and 18 rounds try all pairs.
fn plan(round: usize) -> (Fault, Option<Kill>) {
    let fault = [Fault::Wipe, Fault::Damage, Fault::Revert][round % 3];
    let kill = [Kill::Removed, Kill::Added, Kill::Announced][(round / 2 + round / 6) % 3];
    (fault, (round % 2 == 1).then_some(kill))
}

pub(crate) fn start(scratch: &Scratch) -> Outcome<Cluster> {
    let cluster = Cluster::start_with(scratch, 3, &["--self-repair"])?;
    await_history(&cluster)?;
    Ok(cluster)
}

/// A loss is noticed only by members that know the history id, and the id of the directory.
pub(crate) fn await_history(cluster: &Cluster) -> Outcome {
    eventually("the history and all directories are known", BOUND, || {
        cluster.members.iter().all(Member::knows_history_and_voters).then_some(())
    })
}

pub(crate) fn set_aside(member: &Member) -> PathBuf {
    member.flags.data_dir.join("set-aside")
}

pub(crate) fn voters(members: &[ListedMember]) -> BTreeSet<u64> {
    members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

pub(crate) fn answer<T, E>(what: &str, mut call: impl FnMut() -> Result<T, E>) -> Outcome<T> {
    eventually(what, BOUND, || call().ok())
}

/// Writes through a member, which then holds these entries and has acknowledged them to the leader.
pub(crate) fn write_through(client: &Client) -> Outcome {
    (0..20).try_for_each(|n| put_eventually(client, &format!("own/{n}"), "x", BOUND).map(drop))
}

pub(crate) fn copy(from: &Path, to: &Path) -> Outcome {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    assert!(status.success(), "cp {}: {status}", from.display());
    Ok(())
}

pub(crate) fn put_back(copy: &Path, member: &mut Member) -> Outcome {
    member.kill();
    fs::remove_dir_all(&member.flags.data_dir)?;
    Ok(fs::rename(copy, &member.flags.data_dir)?)
}

/// Flips bytes in the middle of each segment's frames. The log must be closed, or they might pass for a torn write.
pub(crate) fn damage(member: &Member) -> Outcome {
    let mut is_damaged = false;
    for segment in segments(&member.flags.data_dir)? {
        let bytes = fs::read(&segment)?;
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { continue };
        if last > FRAMES_OFFSET {
            let middle = FRAMES_OFFSET.midpoint(last);
            let flipped: Vec<u8> = bytes[middle..=last].iter().take(8).map(|byte| !byte).collect();
            let file = fs::File::options().write(true).open(&segment)?;
            file.write_all_at(&flipped, u64::try_from(middle)?)?;
            is_damaged = true;
        }
    }
    assert!(is_damaged, "{} has no frames", member.flags.name);
    Ok(())
}

/// Waits until `holds`, and fails at once if the member exits.
fn await_running(member: &mut Member, what: &str, mut holds: impl FnMut(&str) -> bool) -> Outcome {
    let process = member.process()?;
    let reached = eventually(what, BOUND, || match process.ended() {
        Some(_) => Some(false),
        None => holds(&process.log_text()).then_some(true),
    });
    match reached {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(process.failure(&format!("did not reach this state: {what}"))),
    }
}

/// Lets `fault` happen to `member`, and waits until it votes again. `other` is a client of another member. Returns
/// whether the member has a new id.
fn suffer(
    member: &mut Member,
    other: &Client,
    (fault, kill): (Fault, Option<Kill>),
) -> Outcome<bool> {
    let own = member.client()?;
    let old_id = answer("the member's id", || own.status())?.id;
    let old_voters = voters(&answer("the voters", || other.members())?);
    let old_copy = member.flags.data_dir.with_extension("copy");
    if fault == Fault::Revert {
        member.stop(BOUND)?;
        copy(&member.flags.data_dir, &old_copy)?;
        member.spawn()?;
    }
    let term = answer("the term", || other.status())?.term;
    write_through(&own)?;
    match fault {
        Fault::Wipe => {
            member.kill();
            fs::remove_dir_all(&member.flags.data_dir)?;
        }
        Fault::Damage => {
            member.stop(BOUND)?;
            damage(member)?;
        }
        Fault::Revert => put_back(&old_copy, member)?,
    }
    // Both other members hold this write and all earlier ones, so the vote of an old copy cannot lose any.
    put_eventually(other, "without", "x", BOUND)?;
    member.spawn()?;

    // A new leader does not know what the member had acknowledged, and lets an old copy catch up.
    let has_caught_up = || {
        fault == Fault::Revert
            && other.status().is_ok_and(|status| status.term > term)
            && own.put("caught-up", "x").is_ok()
            && own.status().is_ok_and(|status| status.id == old_id)
    };
    let mut is_repairing = false;
    await_running(member, "the repair begins", |log| {
        is_repairing = log.contains(REPAIRS);
        is_repairing || has_caught_up()
    })?;
    let is_listed =
        |holds: &dyn Fn(&[ListedMember]) -> bool| other.members().is_ok_and(|it| holds(&it));
    if let Some(kill) = kill.filter(|_| is_repairing) {
        await_running(member, "the step of the kill", |_| match kill {
            Kill::Announced => true,
            Kill::Removed => is_listed(&|members| !voters(members).contains(&old_id)),
            Kill::Added => is_listed(&|all| all.iter().any(|it| !old_voters.contains(&it.id))),
        })?;
        member.kill();
        member.spawn()?;
    }
    await_running(member, "three voters, and the member serves", |_| {
        is_listed(&|members| {
            let now = voters(members);
            (members.len(), now.len()) == (3, 3) && now.contains(&old_id) != is_repairing
        }) && own.put("repaired", "x").is_ok()
    })?;

    let mut expected = old_voters;
    expected.remove(&old_id);
    expected.insert(answer("the member's id", || own.status())?.id);
    assert_eq!(voters(&answer("the voters", || other.members())?), expected);
    if is_repairing && kill.is_none() {
        let repairs = answer("the metric", || member.metric("oarlock_self_repairs_total"))?;
        assert!((repairs - 1.0).abs() < f64::EPSILON, "{repairs} repairs are counted");
    }
    if fault != Fault::Wipe {
        assert_eq!(set_aside(member).exists(), is_repairing, "the data is set aside by a repair");
    }
    Ok(is_repairing)
}

/// Checks that every member holds the acknowledged writes below `prefix`.
fn must_hold(cluster: &Cluster, ledger: &mut Ledger, prefix: &str) -> Outcome {
    for member in &cluster.members {
        let lost = ledger.read_back(&member.client()?, prefix)?;
        assert!(lost.is_empty(), "{} has lost writes: {lost:#?}", member.flags.name);
    }
    Ok(())
}

#[test]
fn a_wiped_damaged_or_reverted_member_repairs_itself_under_writes() {
    scenario("repair", |scratch| {
        let rounds = if std::env::var_os("OARLOCK_LONG").is_some() { 50 } else { 4 };
        let seed = fastrand::u64(..);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = start(scratch)?;
        let mut ledger = Ledger::default();
        for round in 0..rounds {
            let (fault, kill) = plan(usize::try_from(round)?);
            let leader = cluster.leader(BOUND)?;
            let at = rng.usize(0..3);
            eprintln!("seed {seed}, round {round}: {fault:?} of m{}, kill: {kill:?}", at + 1);

            let writers = Writers::start(&cluster, 3, round, Duration::from_secs(8), &mut rng);
            writers.wait_for(20, BOUND)?;
            let other = cluster.client(if at == leader { (at + 1) % 3 } else { leader })?;
            let member = &mut cluster.members[at];
            if !suffer(member, &other, (fault, kill))? {
                eprintln!("round {round}: the old copy has caught up under a new leader");
            }
            if set_aside(member).exists() {
                fs::remove_dir_all(set_aside(member))?;
            }
            writers.wait_for(20, BOUND)?;
            writers.collect(&mut ledger)?;
            await_history(&cluster)?;
            must_hold(&cluster, &mut ledger, &Writers::prefix(round))?;
        }
        (0..rounds).try_for_each(|round| must_hold(&cluster, &mut ledger, &Writers::prefix(round)))
    });
}

/// O22. The next leader does not know what the member had acknowledged.
#[test]
fn an_old_copy_of_a_leader_catches_up_and_writes() {
    scenario("old copy of a leader", |scratch| {
        let mut cluster = start(scratch)?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        let (own, others) = (c.client()?, [a.client()?, b.client()?]);
        let id = answer("the member's id", || own.status())?.id;
        let old_copy = c.flags.data_dir.with_extension("copy");
        c.stop(BOUND)?;
        copy(&c.flags.data_dir, &old_copy)?;
        c.start()?;
        c.stop(BOUND)?;
        c.start()?;
        put_eventually(&own, "earlier", "x", BOUND)?;
        eventually("the member leads", BOUND, || {
            for other in &others {
                let _ = other.move_leader(id); // only a leader does it
            }
            (own.status().ok()?.leader == id).then_some(())
        })?;
        put_back(&old_copy, c)?;
        put_eventually(&others[0], "without", "x", BOUND)?;

        c.spawn()?.wait_for_log("has raised its count of starts", BOUND)?;
        put_eventually(&own, "later", "x", BOUND)?;
        assert_eq!(answer("the member's id", || own.status())?.id, id, "it needs no repair");
        Ok(())
    });
}

#[test]
fn with_two_members_damaged_nothing_is_set_aside() {
    /// How long the members are watched. On a slow machine this proves less, but does not fail.
    const WATCHED: Duration = Duration::from_secs(8);

    scenario("repair-of-two", |scratch| {
        let mut cluster = start(scratch)?;
        let third = cluster.client(2)?;
        let old_voters = voters(&answer("the voters", || third.members())?);
        for member in &cluster.members {
            write_through(&member.client()?)?;
        }
        let damaged = &mut cluster.members[..2];
        for member in &mut *damaged {
            member.stop(BOUND)?;
        }
        for member in &mut *damaged {
            damage(member)?;
            member.spawn()?;
        }
        eventually("no leader", BOUND, || (third.status().ok()?.leader == 0).then_some(()))?;

        let has_acted = |member: &mut Member| {
            set_aside(member).exists() || member.process().is_ok_and(|it| it.ended().is_some())
        };
        if let Ok(at) = eventually("a step", WATCHED, || damaged.iter_mut().position(has_acted)) {
            return Err(Failure::new(format!("m{} has set its data aside, or exited", at + 1)));
        }
        let members = answer("the third member's list", || third.members_serializable())?;
        assert_eq!((members.len(), voters(&members)), (3, old_voters));
        Ok(())
    });
}

#[test]
fn with_users_and_without_tls_no_member_is_replaced() {
    let Some(ctl) = oarlock_tests::require("etcdctl") else { return };
    scenario("repair-with-users", |scratch| {
        let mut cluster = start(scratch)?;
        let endpoints = cluster.endpoints();
        for line in [["user", "add", "root:secret"].as_slice(), &["auth", "enable"]] {
            answer("users", || oarlock_tests::etcdctl(&ctl, &endpoints, line))?;
        }
        let member = &mut cluster.members[2];
        member.kill();
        fs::remove_dir_all(&member.flags.data_dir)?;
        member.spawn()?.wait_for_log("users are enabled, so a repair needs https", BOUND)
    });
}

#[test]
fn a_member_with_two_disks_repairs_the_loss_of_either() {
    scenario("repair-of-two-disks", |scratch| {
        let binary = oarlock_tests::server_binary()?;
        let mut cluster = Cluster::prepare(scratch.path(), 3, &["--self-repair"], &binary)?;
        let disks = [cluster.members[2].flags.data_dir.clone(), scratch.path().join("log")];
        cluster.members[2].flags.extra.push(format!("--wal-dir={}", disks[1].display()));
        cluster.start_all()?;

        for (lost, kept) in [(0, 1), (1, 0)] {
            await_history(&cluster)?;
            let member = &mut cluster.members[2];
            write_through(&member.client()?)?;

            member.kill();
            fs::remove_dir_all(&disks[lost])?;
            member.spawn()?;
            put_eventually(&member.client()?, "repaired", "x", BOUND)?;
            assert_ne!(fs::read_dir(disks[kept].join("set-aside"))?.count(), 0);
            disks.iter().try_for_each(|disk| fs::remove_dir_all(disk.join("set-aside")))?;
        }
        Ok(())
    });
}
