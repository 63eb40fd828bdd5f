//! Sends the queries of a starting member, and checks that its peers run the same application (M17).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StartError;
use oarlock_membership::{Cluster, Levels};
use oarlock_transport::{QueryError, Refusal};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Application, Intent, SetupError};
use crate::network::{Network, PeerPort, Query};

pub(super) const QUERY_APPLICATION: &str = "oarlock.application";

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The result of a query. It is `Ok(None)` if the peer runs and has no answer, as an earlier release has none for a
/// later query.
pub(super) type Reply<T = Bytes> = Result<Option<T>, QueryError>;

/// A member that does not run yet. Its methods are the questions of a start.
pub(super) struct StartingMember<'a> {
    pub(super) intent: Intent,
    pub(super) asker: Asker<'a>,
    pub(super) port: &'a dyn PeerPort,
    /// Whether it has asked to replace the member that has run at its URL.
    pub(super) is_replacement: Cell<bool>,
}

/// Sends queries, each with the same timeout.
#[derive(Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) network: &'a dyn Network,
    pub(super) timeout: Duration,
}

impl Asker<'_> {
    /// An asker for queries whose answers need a majority.
    pub(super) fn with_majority_timeout(self) -> Self {
        Self { timeout: 2 * self.timeout, ..self }
    }

    /// Asks at all URLs at the same time.
    pub(super) async fn ask_each(
        self,
        urls: &[String],
        kind: &'static str,
        payload: Bytes,
    ) -> Vec<Reply> {
        let query = |url: &String| Query {
            urls: vec![url.clone()],
            kind,
            payload: payload.clone(),
            timeout: self.timeout,
        };
        let answers = self.network.ask(urls.iter().map(query).collect()).await;
        let reply = |answer: Result<Bytes, QueryError>| match answer {
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Ok(None),
            answer => answer.map(Some),
        };
        answers.into_iter().map(reply).collect()
    }

    pub(super) async fn ask(self, url: &str, kind: &'static str, payload: Bytes) -> Reply {
        self.ask_each(&[url.to_owned()], kind, payload).await.pop().unwrap_or(Ok(None))
    }

    /// Asks at the URLs whose `earlier` reply `calls_for` it, so that a silent peer costs one timeout only. The result
    /// has `Ok(None)` for the other URLs.
    pub(super) async fn follow_up<T>(
        self,
        urls: &[String],
        earlier: &[T],
        calls_for: impl Fn(&T) -> bool,
        kind: &'static str,
    ) -> Vec<Reply> {
        let chosen = urls.iter().zip(earlier).filter(|(_, reply)| calls_for(reply));
        let chosen: Vec<_> = chosen.map(|(url, _)| url.clone()).collect();
        let mut replies = self.ask_each(&chosen, kind, Bytes::new()).await.into_iter();
        let reply_after = |earlier| if calls_for(earlier) { replies.next() } else { None };
        earlier.iter().map(reply_after).map(|reply| reply.unwrap_or(Ok(None))).collect()
    }

    /// Waits between two rounds of questions.
    pub(super) async fn pause(self) {
        self.network.sleep(RETRY_PAUSE).await;
    }
}

impl StartingMember<'_> {
    /// The time at which a question ends that may take `default`.
    pub(super) fn deadline(&self, default: Duration) -> Duration {
        self.asker.network.after(self.intent.timeout.unwrap_or(default))
    }

    pub(super) fn has_passed(&self, deadline: Duration) -> bool {
        self.asker.network.now() >= deadline
    }

    /// Checks that the program reads data of these levels.
    pub(super) fn check_reads(&self, needed: Levels) -> Result<(), SetupError> {
        let reads = self.intent.reads;
        if reads.covers(needed) { Ok(()) } else { Err(StartError::Level { needed, reads }.into()) }
    }

    /// Fails if one of the peers that have given these `answers` runs another application. A peer whose name cannot be
    /// asked for counts as silent afterwards.
    pub(super) async fn check_applications<T>(
        &self,
        peers: &[String],
        answers: &mut [Result<T, QueryError>],
    ) -> Result<(), SetupError> {
        let Some(ours) = &self.intent.application else { return Ok(()) };
        let names = self.asker.follow_up(peers, answers, Result::is_ok, QUERY_APPLICATION).await;
        for ((url, answer), name) in peers.iter().zip(answers).zip(names) {
            match as_json::<Application>(name) {
                // A new version may have a new name.
                Ok(Some(theirs)) if theirs.level == ours.level && theirs.name != ours.name => {
                    let (url, ours, theirs) = (url.clone(), ours.name.clone(), theirs.name);
                    return Err(SetupError::OtherApplication { url, ours, theirs });
                }
                Ok(_) => {}
                Err(silence) => *answer = Err(silence),
            }
        }
        Ok(())
    }
}

/// Decodes a reply. One that cannot be read counts as no answer.
pub(super) fn as_json<T: DeserializeOwned>(reply: Reply) -> Reply<T> {
    Ok(reply?.and_then(|answer| serde_json::from_slice(&answer).ok()))
}

/// As [`as_json`], for a list of members.
pub(super) fn as_cluster(reply: Reply) -> Reply<Cluster> {
    Ok(reply?.and_then(|answer| Cluster::decode(&answer).ok()))
}

pub(super) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("strings and numbers are always JSON").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_application_keeps_its_bytes() {
        let application = Application { name: "Notes".into(), level: 2 };
        assert_eq!(json(&application), r#"{"name":"Notes","level":2}"#);
    }
}
