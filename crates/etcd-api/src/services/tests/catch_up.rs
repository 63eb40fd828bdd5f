//! When a member that has just started serves its own state (U10).

use std::pin::pin;

use oarlock_kv::{
    Level,
    auth::{self, Identity, ROOT},
    command::{Action, Entry},
};
use tokio::{
    sync::SetOnce,
    time::{sleep, timeout},
};

use super::*;
use crate::{tasks::catch_up::follow, users::UserAccess, validation::Caller};

/// Many election timeouts, and less than a request's. The clock is paused, so no test waits for it.
const LONG: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UsersAre {
    Absent,
    Added,
    Enabled,
}

/// What a member finds at its start.
#[derive(Clone, Copy, Debug)]
struct Start {
    users: UsersAre,
    has_served: bool,
    hears_leader: bool,
    is_strict: bool,
}

const ALONE: Start =
    Start { users: UsersAre::Absent, has_served: true, hears_leader: false, is_strict: false };

async fn member(start: Start) -> Fake {
    let fake = Fake::new();
    fake.kv().raise(Level::Users);
    let changes = [
        auth::Change::AddUser { user: ROOT.into(), password: None },
        auth::Change::GrantRole { user: ROOT.into(), role: ROOT.into() },
        auth::Change::Enable,
    ];
    for change in changes.into_iter().take([0, 1, 3][start.users as usize]) {
        let entry = Entry { caller: Identity::Server, action: Action::Users(change) };
        fake.propose(entry.encode().expect("a change")).await.expect("it is valid");
    }
    if !start.has_served {
        fake.change(|it| it.update_attributes(MEMBER_ID, "one", &[])).expect("a member");
    }
    fake.0.vitals.lock().leader = if start.hears_leader { 2 } else { 0 };
    fake
}

#[tokio::test(start_paused = true)]
async fn only_a_leader_ends_the_wait_of_a_member_whose_users_may_be_out_of_date() {
    for (start, waits) in [
        (ALONE, false),
        (Start { users: UsersAre::Enabled, ..ALONE }, false),
        (Start { users: UsersAre::Enabled, hears_leader: true, ..ALONE }, false),
        (Start { users: UsersAre::Added, ..ALONE }, true),
        (Start { hears_leader: true, ..ALONE }, true),
        (Start { has_served: false, ..ALONE }, true),
        (Start { has_served: false, users: UsersAre::Enabled, ..ALONE }, true),
        (Start { is_strict: true, ..ALONE }, true),
        (Start { is_strict: true, users: UsersAre::Enabled, ..ALONE }, true),
    ] {
        let (fake, caught_up) = (member(start).await, Arc::new(SetOnce::new()));
        let no_round_ends = fake.0.reading.lock().await;
        tokio::spawn(follow(
            fake.clone(),
            Arc::clone(&caught_up),
            start.is_strict,
            ELECTION_TIMEOUT,
        ));
        sleep(ELECTION_TIMEOUT / 2).await;
        let is_guarded = start.users == UsersAre::Enabled && !waits;
        assert_eq!(caught_up.initialized(), is_guarded, "U10, at once: {start:?}");

        sleep(LONG).await;
        assert_eq!(caught_up.initialized(), !waits, "U10: {start:?}");
        drop(no_round_ends);
        timeout(LONG, caught_up.wait()).await.expect("the leader has confirmed the state");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_for_the_own_state_wait_and_are_judged_by_the_new_users() {
    let (fake, caught_up) =
        (member(Start { users: UsersAre::Enabled, ..ALONE }).await, Arc::new(SetOnce::new()));
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let access = UserAccess { caught_up: Arc::clone(&caught_up), ..fake.user_access() };
    let api = Api::new(fake.clone(), LIMITS, shutdown, Backups::new("unused".into()), access);
    let (caller, read) = (Caller::default(), || RangeRequest { serializable: true, ..get("a") });
    assert_eq!(api.validate(&caller, read()).await.err(), Some(Error::NoLeader), "U10");
    let members = api.validate(&caller, MemberListRequest::default()).await;
    assert_eq!(members.err(), Some(Error::NoLeader), "U10");

    let mut waiting = pin!(api.validate(&caller, read()));
    assert!(timeout(LONG, &mut waiting).await.is_err(), "U10");
    caught_up.set(()).expect("once");
    assert_eq!(waiting.await.err(), Some(auth::AuthError::UserEmpty.into()));
}
