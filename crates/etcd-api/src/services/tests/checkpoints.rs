//! The leader's tasks for lease checkpoints, on a paused clock.

use oarlock_kv::{
    Level,
    pb::{Grant, Revoke, command},
};
use tokio::time::{self, sleep, timeout};

use super::*;
use crate::{
    leases::{LeaseQuestion, ask, record_checkpoints},
    replica::{KvMachine, LeaseDeadlines, RenewalResult, own_command},
};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: i64 = 7;

fn clock() -> Duration {
    thread_local!(static BEGUN: time::Instant = time::Instant::now());
    BEGUN.with(time::Instant::elapsed)
}

/// A leader with the flag, and a lease of ten minutes that was granted 100 s ago.
async fn aged(level: Level) -> Fake {
    let fake = start(level);
    tokio::spawn(record_checkpoints(fake.clone()));
    let grant = own_command(command::Op::Grant(Grant { id: LEASE, ttl: 600 }));
    fake.propose(grant.expect("not nested")).await.expect("a new lease");
    sleep(SECOND * 100).await;
    fake
}

fn start(level: Level) -> Fake {
    let fake = Fake::with(Arc::new(KvMachine::with_leases(LeaseDeadlines::with_clock(clock))));
    fake.kv().raise(level);
    tokio::spawn(revoke_when_due(fake.clone(), usize::MAX));
    fake
}

async fn left(fake: &Fake) -> i64 {
    let question = LeaseQuestion { left: vec![LEASE], ..LeaseQuestion::default() };
    ask(fake, &question, SECOND).await.expect("it leads").left[0]
}

async fn renew(fake: &Fake) -> Result<i64, Error> {
    let question = LeaseQuestion { renew: vec![LEASE], ..LeaseQuestion::default() };
    Ok(ask(fake, &question, SECOND * 60).await?.renewed[0])
}

#[tokio::test(start_paused = true)]
async fn a_lease_ends_although_leaders_change() {
    let fake = aged(Level::LeaseCheckpoints).await;
    for term in TERM + 1..TERM + 10 {
        let before = left(&fake).await;
        fake.lead(term);
        let after = left(&fake).await;
        assert!((before..=before + 30).contains(&after), "T8: {before} s, then {after} s");
        sleep(SECOND * 45).await;
    }
    sleep(SECOND * 200).await;
    assert_eq!(left(&fake).await, -1);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_waits_until_its_checkpoint_is_cleared() {
    let fake = aged(Level::LeaseCheckpoints).await;
    let held = fake.0.revocations.lock().await;
    let mut renewal = std::pin::pin!(renew(&fake));
    let early = timeout(SECOND * 5, &mut renewal).await;
    assert!(early.is_err(), "T8: answered before the checkpoint was cleared: {early:?}");
    fake.fail(Error::NoLeader); // the log refuses the entry once
    drop(held);
    assert_eq!(renewal.await, Ok(600));
    fake.lead(TERM + 1);
    assert_eq!(left(&fake).await, 600, "T8: the renewal is lost");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_the_flag_honours_and_clears_checkpoints() {
    let (mut image, former) = (Vec::new(), aged(Level::LeaseCheckpoints).await);
    former.kv().image(0).write_to(&mut image).expect("memory");
    let fake = start(Level::LeaseCheckpoints);
    fake.kv().replace(Store::read_image(&mut &image[..]).expect("whole").0);
    assert!((500..=530).contains(&left(&fake).await));
    sleep(SECOND * 100).await;
    let asked = clock();
    assert_eq!(renew(&fake).await, Ok(600));
    assert_eq!(clock(), asked, "the renewal waited for a timer");
    sleep(SECOND * 100).await;
    assert_eq!(fake.proposals(), 1);
    fake.lead(TERM + 1);
    assert_eq!(left(&fake).await, 600);
}

#[tokio::test(start_paused = true)]
async fn checkpoints_wait_for_their_level() {
    let fake = aged(Level::Users).await;
    assert_eq!(fake.0.revoking.load(Ordering::Relaxed), 0);
    assert_eq!(fake.proposals(), 1, "an earlier version would stop at a checkpoint");
    fake.kv().raise(Level::LeaseCheckpoints);
    sleep(SECOND * 2).await;
    fake.lead(TERM + 1);
    assert!((498..=500).contains(&left(&fake).await));
}

#[tokio::test(start_paused = true)]
async fn a_renewal_that_waits_for_a_checkpoint_is_woken_by_the_end_of_its_lease() {
    let fake = aged(Level::LeaseCheckpoints).await;
    let Some(RenewalResult::Pending(mut woken)) = fake.leases().renew(TERM, LEASE) else {
        panic!("the lease is recorded")
    };
    fake.leases().applied(&command::Op::Revoke(Revoke { id: LEASE }));
    assert_eq!(woken.try_recv(), Err(tokio::sync::oneshot::error::TryRecvError::Closed));
}
