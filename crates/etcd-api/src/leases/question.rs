//! Questions about leases that only the leader can answer. `docs/internals/formats/protocol.md` describes the messages.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use oarlock_kv::{
    Shared,
    auth::{Access, Identity},
};
use prost::Message;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    task::coop::consume_budget,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{error::Error, node::Backend, replica::RenewalResult};

/// How long to wait before the next try, while the members elect a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// If an answer takes longer than this, the question is repeated once. Clients count a lease from the answer, and a
/// paused leader may have been replaced meanwhile. By default, no election is faster.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// How long another member waits for an answer at most.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the leader about leases.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LeaseQuestion {
    /// Give these leases their full length again.
    #[prost(int64, repeated, tag = "1")]
    pub(crate) renew: Vec<i64>,
    /// How much longer do these leases last?
    #[prost(int64, repeated, tag = "2")]
    pub(crate) left: Vec<i64>,
    /// Answer when no revocation of these leases is on its way, which would end new leases with the same ids.
    #[prost(int64, repeated, tag = "3")]
    pub(crate) settle: Vec<i64>,
    /// Who renews, as the [parts](Identity::parts) of an identity.
    #[prost(string, tag = "4")]
    pub(crate) user: String,
    #[prost(uint64, tag = "5")]
    pub(crate) users_revision: u64,
}

/// The seconds of a renewal whose caller may not write all keys of the lease.
pub(crate) const DENIED: i64 = -1;

impl LeaseQuestion {
    pub(crate) fn renewal(renew: Vec<i64>, caller: &Identity) -> Self {
        let (user, users_revision) = caller.parts();
        Self { renew, user: user.to_owned(), users_revision, ..Self::default() }
    }

    /// The leases to renew whose keys the caller may not all write, by this member's state. Each is checked once.
    async fn denied(&self, store: &Shared) -> BTreeSet<i64> {
        let caller = Identity::from_parts(&self.user, self.users_revision);
        let mut denied = BTreeSet::new();
        if self.renew.is_empty()
            || store.users().rights(&caller).is_ok_and(|rights| rights.is_root())
        {
            return denied;
        }

        for id in BTreeSet::from_iter(&self.renew) {
            if store.check_lease(&caller, *id, Access::Write).is_err() {
                denied.insert(*id);
            }
            consume_budget().await;
        }
        denied
    }
}

/// The leader's answer. If it lacks a number for some lease in the question, the member was not the leader: ask again.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LeaseAnswer {
    /// The seconds that each renewed lease has again; 0 if there is no such lease, or [`DENIED`].
    #[prost(int64, repeated, tag = "1")]
    pub(crate) renewed: Vec<i64>,
    /// Whole seconds that each lease lasts; -1 if there is no such lease.
    #[prost(int64, repeated, tag = "2")]
    pub(crate) left: Vec<i64>,
}

/// Asks the leader, which may be this member. Retries while there is no leader, for at most `max_wait`.
pub(crate) async fn ask(
    backend: &impl Backend,
    question: &LeaseQuestion,
    max_wait: Duration,
) -> Result<LeaseAnswer, Error> {
    let until = Instant::now() + max_wait;
    let mut was_late = false;
    loop {
        let begun = Instant::now();
        let error = match timeout_at(until, ask_once(backend, question)).await {
            Ok(Ok(answer)) if was_late || begun.elapsed() < STALE_AFTER => return Ok(answer),
            Ok(Ok(_)) => {
                was_late = true;
                continue;
            }
            Ok(Err(error)) => error,
            Err(_) => return Err(Error::TimedOut),
        };

        let is_transient =
            matches!(error, Error::NoLeader | Error::NotLeader | Error::LeaderChanged);
        if !is_transient || Instant::now() + RETRY_PAUSE >= until {
            return Err(if error == Error::NotLeader { Error::LeaderChanged } else { error });
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn ask_once(backend: &impl Backend, question: &LeaseQuestion) -> Result<LeaseAnswer, Error> {
    if backend.vitals().is_leader() {
        return answer(backend, question).await;
    }

    let answer = backend.ask_leader(question.encode_to_vec().into()).await?;
    let answer = LeaseAnswer::decode(answer).unwrap_or_default();
    let is_complete =
        answer.renewed.len() == question.renew.len() && answer.left.len() == question.left.len();
    if is_complete { Ok(answer) } else { Err(Error::LeaderChanged) }
}

/// Answers other members until the node has ended.
pub(crate) async fn answer_members(
    backend: impl Backend,
    mut questions: UnboundedReceiver<oarlock_raftnode::requests::Question>,
) {
    while let Some(question) = questions.recv().await {
        let backend = backend.clone();
        tokio::spawn(async move {
            // A question without an answer is reported to the member that asked.
            if let Ok(answer) =
                timeout(ANSWER_TIMEOUT, answer_member(&backend, question.data)).await
            {
                question.reply.answer(answer);
            }
        });
    }
}

/// Answers another member. The answer is empty if this member cannot decode or answer the question.
pub(crate) async fn answer_member(backend: &impl Backend, question: Bytes) -> Bytes {
    let Ok(question) = LeaseQuestion::decode(question) else { return Bytes::new() };
    answer(backend, &question).await.unwrap_or_default().encode_to_vec().into()
}

/// Answers if this member leads.
async fn answer(backend: &impl Backend, question: &LeaseQuestion) -> Result<LeaseAnswer, Error> {
    let leases = backend.leases();
    let denied = question.denied(backend.kv()).await;
    let allowed: Vec<_> =
        question.renew.iter().copied().filter(|id| !denied.contains(id)).collect();
    // The round below may wait for a slow apply, and the leases must not expire meanwhile (T7).
    leases.prolong(&allowed);

    let mut renewed = vec![None; question.renew.len()];
    loop {
        // One round serves all leases. It begins after the question arrived, so no other leader has ended these leases
        // (T3).
        let term = backend.confirm_leadership().await?;
        if !leases.begin(term, backend.kv()) {
            return Err(Error::LeaderChanged);
        }

        // The state is current now, unlike that of the member that validated the renewals (U3).
        let denied = question.denied(backend.kv()).await;
        for (id, renewed) in question.renew.iter().zip(&mut renewed) {
            *renewed = renewed.or(denied.contains(id).then_some(DENIED));
        }

        let mut ending = Vec::new();
        for (id, renewed) in question.renew.iter().zip(&mut renewed) {
            if renewed.is_some() {
                continue;
            }
            match leases.renew(term, *id).ok_or(Error::LeaderChanged)? {
                RenewalResult::For(ttl) => *renewed = Some(ttl),
                RenewalResult::Pending(outcome) => ending.push(outcome),
            }
        }

        let left = question.left.iter().map(|id| leases.seconds_left(term, *id));
        let left = left.collect::<Option<_>>().ok_or(Error::LeaderChanged)?;
        // This must follow the computation of `left`: no revocation begins for a lease that was gone by then.
        ending.extend(question.settle.iter().filter_map(|id| leases.revocation(term, *id)));
        if ending.is_empty() {
            return Ok(LeaseAnswer { renewed: renewed.into_iter().flatten().collect(), left });
        }

        for outcome in ending {
            let _ = outcome.await; // the sender is dropped when the outcome is known (T4, T8)
        }
    }
}
