//! The questions of a member that does not run yet, and the name by which it tells its application from others (M17).

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::Cluster;
use oarlock_transport::{QueryError, Refusal, TcpOptions, query_with};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::SetupError;

pub(super) const QUERY_APPLICATION: &str = "oarlock.application";

/// How long a peer may take for an answer that needs no majority.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The application of a program.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Application {
    /// Its name.
    pub name: String,
    /// The highest machine level of the program, whatever its configuration allows.
    pub level: u32,
}

/// Sends a member's queries.
#[derive(Clone, Debug)]
pub struct Asker {
    /// The certificates and timeouts of its connections.
    pub options: TcpOptions,
    /// Its application, if that has a name.
    pub application: Option<Application>,
}

impl Asker {
    /// Fails if one of the peers runs another application.
    ///
    /// # Errors
    /// [`SetupError::OtherApplication`].
    pub fn check_applications(&self, peers: &[String]) -> Result<(), SetupError> {
        self.ask_fellows(peers, |_| Ok(())).map(drop)
    }

    pub(super) fn query(&self, url: &str, kind: &str, payload: Bytes) -> Result<Bytes, QueryError> {
        query_with(&self.options, &[url.to_owned()], kind, payload, ANSWER_TIMEOUT)
    }

    /// `None` if the peer runs and has no answer, as an earlier release has none for a later query.
    fn ask(&self, url: &str, kind: &str) -> Result<Option<Bytes>, QueryError> {
        match self.query(url, kind, Bytes::new()) {
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }

    pub(super) fn json<T: DeserializeOwned>(
        &self,
        url: &str,
        kind: &str,
    ) -> Result<Option<T>, QueryError> {
        Ok(self.ask(url, kind)?.and_then(|answer| serde_json::from_slice(&answer).ok()))
    }

    pub(super) fn cluster(&self, url: &str, kind: &str) -> Result<Option<Cluster>, QueryError> {
        Ok(self.ask(url, kind)?.and_then(|answer| Cluster::decode(&answer).ok()))
    }

    /// Calls `ask` for all peers at the same time, and fails if one of them runs another application. A peer whose
    /// name could not be asked for counts as silent.
    pub(super) fn ask_fellows<T: Send>(
        &self,
        peers: &[String],
        ask: impl Fn(&str) -> Result<T, QueryError> + Sync,
    ) -> Result<Vec<Result<T, QueryError>>, SetupError> {
        let ask = |url: &str| Ok((ask(url)?, self.check_application(url)?));
        let checked = in_parallel(peers, ask).into_iter().map(|answer| match answer {
            Ok((answer, fits)) => fits.map(|()| Ok(answer)),
            Err(silence) => Ok(Err(silence)),
        });
        checked.collect()
    }

    fn check_application(&self, url: &str) -> Result<Result<(), SetupError>, QueryError> {
        let Some(ours) = &self.application else { return Ok(Ok(())) };
        Ok(match self.json::<Application>(url, QUERY_APPLICATION)? {
            // A new version may have a new name.
            Some(theirs) if theirs.level == ours.level && theirs.name != ours.name => {
                let (url, ours, theirs) = (url.to_owned(), ours.name.clone(), theirs.name);
                Err(SetupError::OtherApplication { url, ours, theirs })
            }
            _ => Ok(()),
        })
    }
}

/// Asks each peer on a thread of its own, or on this one if none can be started.
pub(super) fn in_parallel<T: Send>(peers: &[String], ask: impl Fn(&str) -> T + Sync) -> Vec<T> {
    let ask = &ask;
    thread::scope(|scope| {
        let named = || thread::Builder::new().name("oarlock-ask".into());
        let asking: Vec<_> =
            peers.iter().map(|url| named().spawn_scoped(scope, move || ask(url))).collect();
        let answers = asking.into_iter().map(|asking| asking.ok()?.join().ok());
        answers.zip(peers).map(|(answer, url)| answer.unwrap_or_else(|| ask(url))).collect()
    })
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
