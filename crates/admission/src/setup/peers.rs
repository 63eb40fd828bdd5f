//! Sends the queries of a starting member, and checks that its peers run the same application (M17).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StartError;
use oarlock_membership::Levels;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::spelling::Respell;
use super::{Application, Intent, SetupError, Watcher};
use crate::ask::{Asker, Reply};
use crate::network::PeerPort;
use crate::rounds::{Peer, Rounds};

pub(super) const QUERY_APPLICATION: &str = "oarlock.application";

/// The default timeout of the checks for which several members have to start.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// A member that does not run yet. Its methods are the checks of a start.
pub(super) struct StartingMember<'a> {
    pub(super) intent: Intent,
    pub(super) asker: Asker<'a>,
    pub(super) port: &'a dyn PeerPort,
    /// Whether it has asked to replace the member that has run at its URL.
    pub(super) is_replacement: Cell<bool>,
    /// How the program compares URLs by address, if it does.
    pub(super) respell: Option<Respell>,
    /// When the first of the lookups began that have failed in a row.
    pub(super) lookup_fails_since: Cell<Option<Duration>>,
    pub(super) watcher: Option<&'a dyn Watcher>,
}

impl Asker<'_> {
    /// An asker for queries whose answers need a majority.
    pub(super) fn with_majority_timeout(self) -> Self {
        Self { timeout: 2 * self.timeout, ..self }
    }

    pub(super) async fn ask(self, url: &str, kind: &'static str, payload: Bytes) -> Reply {
        self.ask_each(&[url.to_owned()], kind, payload).await.pop().unwrap_or(Ok(None))
    }
}

impl StartingMember<'_> {
    /// Rounds of queries to the listed members, which take `default` unless the program has set a timeout.
    pub(super) fn rounds(&self, default: Duration) -> Rounds<'_> {
        let mut rounds = Rounds::new(self.asker, self.port, self.intent.timeout.unwrap_or(default));
        rounds.urls = self.intent.others();
        if let Some(application) = &self.intent.application {
            rounds.answers.push((QUERY_APPLICATION, json(application)));
        }
        rounds
    }

    /// Checks that the program reads data of these levels.
    pub(super) fn check_reads(&self, needed: Levels) -> Result<(), SetupError> {
        let reads = self.intent.reads;
        if reads.covers(needed) { Ok(()) } else { Err(StartError::Level { needed, reads }.into()) }
    }

    /// Fails if a peer runs another application. A peer whose name cannot be asked for counts as silent afterwards.
    pub(super) async fn check_applications(&self, peers: &mut [Peer]) -> Result<(), SetupError> {
        let Some(ours) = &self.intent.application else { return Ok(()) };
        let answering = peers.iter().map(|peer| (&peer.url, peer.answer.is_ok()));
        let names = self.asker.follow_up(answering, QUERY_APPLICATION).await;
        for (Peer { url, answer, .. }, name) in peers.iter_mut().zip(names) {
            match as_json::<Application>(name) {
                // A new version may have a new name.
                Ok(Some(theirs)) if theirs.level == ours.level && theirs.name != ours.name => {
                    return Err(SetupError::OtherApplication {
                        url: url.clone(),
                        ours: ours.name.clone(),
                        theirs: theirs.name,
                    });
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
