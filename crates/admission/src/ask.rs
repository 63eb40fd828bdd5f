//! Sends a query to several members at the same time.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::Cluster;
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal, TcpOptions, query};

use crate::log;
use crate::network::{Network, Query};

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::welcome";

/// Queries the member list at each of these lists of URLs, and returns the clusters in the same order. `None` if a
/// member does not answer, or does not know any members yet.
///
/// All are queried at the same time, so this blocks for at most about `max_wait`. `options` has the certificates
/// for URLs that begin with `https`.
#[must_use]
pub fn ask_members_with(
    options: &TcpOptions,
    members: &[Vec<String>],
    max_wait: Duration,
) -> Vec<Option<Cluster>> {
    ask_all(members, |urls| query(options, urls, QUERY_MEMBERS, Bytes::new(), max_wait))
}

/// Asks all members at the same time, each on a new thread.
pub fn ask_all<T: Sync>(
    members: &[T],
    ask: impl Fn(&T) -> Result<Bytes, QueryError> + Sync,
) -> Vec<Option<Cluster>> {
    in_parallel(members, |member| members_in(ask(member)))
}

/// Asks each member on a thread of its own, or on this one if none can be started.
pub fn in_parallel<M: Sync, A: Send>(members: &[M], ask: impl Fn(&M) -> A + Sync) -> Vec<A> {
    let ask = &ask;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for member in members {
            let builder = thread::Builder::new().name("oarlock-ask".into());
            threads.push(builder.spawn_scoped(scope, move || ask(member)));
        }

        let answers = threads.into_iter().map(|thread| thread.ok()?.join().ok());
        answers.zip(members).map(|(answer, member)| answer.unwrap_or_else(|| ask(member))).collect()
    })
}

fn members_in(answer: Result<Bytes, QueryError>) -> Option<Cluster> {
    let answer = answer
        .map_err(|error| log::debug!(target: LOG_TARGET, "a member does not answer: {error}"))
        .ok()?;
    let cluster = Cluster::decode(&answer)
        .map_err(
            |error| log::warn!(target: LOG_TARGET, "a member's answer cannot be read: {error}"),
        )
        .ok()?;
    let has_any = cluster.members().len() > 0;
    has_any.then_some(cluster)
}

/// The result of a query. It is `Ok(None)` if the peer runs and has no answer, as a starting member has none to most.
pub(crate) type Reply<T = Bytes> = Result<Option<T>, QueryError>;

/// Sends queries, each with the same timeout.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) network: &'a dyn Network,
    pub(crate) timeout: Duration,
}

impl Asker<'_> {
    /// How long to wait for a peer that only has to finish its start, or for an election.
    pub(crate) fn silence_timeout(self) -> Duration {
        5 * self.timeout
    }

    /// Asks at all URLs at the same time.
    pub(crate) async fn ask_each(
        self,
        urls: &[String],
        kind: &'static str,
        payload: Bytes,
    ) -> Vec<Reply> {
        let queries = urls.iter().map(|url| Query {
            urls: vec![url.clone()],
            kind,
            payload: payload.clone(),
            timeout: self.timeout,
        });
        let answers = self.network.ask(queries.collect()).await;
        answers.into_iter().map(into_reply).collect()
    }

    /// Asks at the URLs that come with `true`, so that a silent peer costs one timeout only. The result has `Ok(None)`
    /// for the other URLs.
    pub(crate) async fn follow_up<'u>(
        self,
        urls: impl Iterator<Item = (&'u String, bool)> + Clone,
        kind: &'static str,
    ) -> Vec<Reply> {
        let chosen = urls.clone().filter(|(_, is_chosen)| *is_chosen);
        let chosen: Vec<_> = chosen.map(|(url, _)| url.clone()).collect();
        let mut replies = self.ask_each(&chosen, kind, Bytes::new()).await.into_iter();
        let aligned = urls.map(|(_, is_chosen)| if is_chosen { replies.next() } else { None });
        aligned.map(|reply| reply.unwrap_or(Ok(None))).collect()
    }
}

fn into_reply(answer: Result<Bytes, QueryError>) -> Reply {
    match answer {
        Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Decodes a list of members. One that cannot be read counts as no answer.
pub(crate) fn as_cluster(reply: Reply) -> Reply<Cluster> {
    Ok(reply?.and_then(|answer| Cluster::decode(&answer).ok()))
}
