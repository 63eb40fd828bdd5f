//! Asks the other members for their member lists.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::Cluster;
use oarlock_transport::{QUERY_MEMBERS, QueryError, TcpOptions, query_with};

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::welcome";

/// Queries the member list at each of these lists of URLs, and returns the clusters in the same order. `None` if a
/// member does not answer, or does not know any members yet.
///
/// All are queried at the same time, so this blocks for at most about `patience`.
#[must_use]
pub fn ask_members(members: &[Vec<String>], patience: Duration) -> Vec<Option<Cluster>> {
    ask_members_with(&TcpOptions::new(), members, patience)
}

/// As [`ask_members`], with the certificates in these options for URLs that begin with `https`.
#[must_use]
pub fn ask_members_with(
    options: &TcpOptions,
    members: &[Vec<String>],
    patience: Duration,
) -> Vec<Option<Cluster>> {
    ask_all(members, |urls| query_with(options, urls, QUERY_MEMBERS, Bytes::new(), patience))
}

/// Asks all members at the same time, each on a new thread.
pub fn ask_all<T: Sync>(
    members: &[T],
    ask: impl Fn(&T) -> Result<Bytes, QueryError> + Sync,
) -> Vec<Option<Cluster>> {
    in_parallel(members, |member| members_in(ask(member)))
}

/// Asks each member on a thread of its own, or on this one if none can be started.
pub(crate) fn in_parallel<M: Sync, A: Send>(members: &[M], ask: impl Fn(&M) -> A + Sync) -> Vec<A> {
    let ask = &ask;
    thread::scope(|scope| {
        let named = || thread::Builder::new().name("oarlock-ask".into());
        let asking: Vec<_> =
            members.iter().map(|member| named().spawn_scoped(scope, move || ask(member))).collect();
        let answers = asking.into_iter().map(|asking| asking.ok()?.join().ok());
        answers.zip(members).map(|(answer, member)| answer.unwrap_or_else(|| ask(member))).collect()
    })
}

pub(crate) fn members_in(answer: Result<Bytes, QueryError>) -> Option<Cluster> {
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
