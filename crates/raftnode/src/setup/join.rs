//! Both sides of a join: a query with JSON in question and answer, followed by the query for the members.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use oarlock_core::bootstrap::Boot;
use oarlock_core::driver::after;
use oarlock_membership::{Cluster, Levels};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal, TcpOptions, query_with};
use serde::{Deserialize, Serialize};

use super::SetupError;
use crate::NodeHandle;
use crate::driver::WeakHandle;

pub(super) const QUERY: &str = "oarlock.join";

/// How long a member waits for a read, and then for the addition. The joiner repeats its request.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a joiner waits for one member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first start of a joiner waits for its promotion.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    url: String,
    /// The library level and the machine level that the joiner reads.
    reads: (u32, u32),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum JoinAnswer {
    /// The URL is that of a member that has never run.
    Listed,
    NotInvited,
    /// The URL is that of a member that has run.
    Started,
    /// The cluster's levels, which the joiner does not read.
    Needs(u32, u32),
    Later(String),
}

impl JoinRequest {
    pub(super) fn new(url: &str, reads: Levels) -> Self {
        Self { url: url.to_owned(), reads: (reads.library, reads.machine) }
    }

    const fn reads(&self) -> Levels {
        Levels::new(self.reads.0, self.reads.1)
    }

    /// Asks the members in turn until one lists this URL, one refuses it for good, or `timeout` has passed.
    pub(super) fn send(
        &self,
        members: &[String],
        options: &TcpOptions,
        timeout: Duration,
    ) -> Result<Boot, SetupError> {
        let deadline = after(timeout);
        loop {
            let mut failure = SetupError::NoMembers;
            for member in members {
                match self.ask(member, options) {
                    Ok(how) => return Ok(how),
                    Err(error @ (SetupError::InUse { .. } | SetupError::Level { .. })) => {
                        return Err(error);
                    }
                    // An answer says more than a member that is down.
                    Err(SetupError::Unreachable(_))
                        if !matches!(failure, SetupError::NoMembers) => {}
                    Err(error) => failure = error,
                }
            }
            if members.is_empty() || Instant::now() >= deadline {
                return Err(failure);
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn ask(&self, member: &str, options: &TcpOptions) -> Result<Boot, SetupError> {
        let urls = [member.to_owned()];
        let query = |kind, payload| query_with(options, &urls, kind, payload, ANSWER_TIMEOUT);
        let later = |reason: String| SetupError::NotAdmitted { url: member.to_owned(), reason };
        let answer = match query(QUERY, json(self)) {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|it| later(it.to_string()))?,
            // A member that was started by a `NodeBuilder` only lists the members.
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => JoinAnswer::Listed,
            Err(error) => return Err(SetupError::Unreachable(error)),
        };
        let url = self.url.clone();
        match answer {
            JoinAnswer::Listed => {}
            JoinAnswer::NotInvited => return Err(SetupError::NotInvited { url }),
            JoinAnswer::Started => return Err(SetupError::InUse { url }),
            JoinAnswer::Needs(library, machine) => {
                let needed = Levels::new(library, machine);
                return Err(SetupError::Level { needed, reads: self.reads() });
            }
            JoinAnswer::Later(reason) => return Err(later(reason)),
        }
        let listed = query(QUERY_MEMBERS, Bytes::new()).map_err(SetupError::Unreachable)?;
        let cluster = Cluster::decode(&listed).map_err(|error| later(error.to_string()))?;
        match cluster.member_by_peer_url(&url) {
            None => Err(SetupError::NotInvited { url }),
            Some(own) if own.is_started() => Err(SetupError::InUse { url }), // M1
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
        }
    }
}

/// Waits until a new member has the role that it is to have, or a while. Fails with the reason if it hears no leader.
pub(super) fn catch_up<R: Send + 'static>(node: &NodeHandle<R>) -> Result<(), String> {
    let deadline = after(CATCH_UP_TIMEOUT);
    let is_done = |cluster: &Cluster| {
        cluster.member(node.id()).is_some() && !cluster.awaits_promotion(node.id())
    };
    let mut events = node.subscribe();
    while !is_done(&node.cluster()) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || events.wait(left).is_err() {
            break;
        }
    }
    if let Some(end) = node.end() {
        return Err(format!("the node has ended: {end}"));
    }
    if node.vitals().commit > 0 || node.leader() != 0 {
        return Ok(());
    }
    let refusal = node.status().links.into_iter().find_map(|link| link.refused);
    Err(refusal.map_or_else(
        || "check that the URL leads here, and that a majority runs".into(),
        |it| it.reason,
    ))
}

/// Answers joiners, on the transport's threads.
pub(super) struct JoinHandler<R> {
    /// Weak, because the node owns this value.
    node: OnceLock<WeakHandle<R>>,
    is_open: bool,
}

impl<R: Send + 'static> JoinHandler<R> {
    pub(super) const fn new(is_open: bool) -> Self {
        Self { node: OnceLock::new(), is_open }
    }

    pub(super) fn serve(&self, node: &NodeHandle<R>) {
        self.node.get_or_init(|| node.downgrade());
    }

    pub(super) fn answer(&self, request: &[u8]) -> Option<Bytes> {
        let request = serde_json::from_slice(request).ok()?;
        Some(json(&self.admit(&request).unwrap_or_else(JoinAnswer::Later)))
    }

    /// No handle is kept during a wait, so that the owner's last one stops the node when it is dropped.
    fn admit(&self, request: &JoinRequest) -> Result<JoinAnswer, String> {
        let node = || self.node.get().and_then(WeakHandle::upgrade).ok_or("it does not run");
        let has_run =
            |cluster: &Cluster| Some(cluster.member_by_peer_url(&request.url)?.is_started());
        // A refusal must not rest on an outdated list. A listed member needs no leader: that may take its vote.
        if has_run(&node()?.cluster()) != Some(false) {
            let read = node()?.read_index_by(after(STEP_TIMEOUT));
            read.wait().map_err(|error| error.to_string())?;
        }
        let cluster = node()?.cluster();
        let needed = node()?.level_status().in_log;
        match has_run(&cluster) {
            None if !self.is_open => Ok(JoinAnswer::NotInvited), // M10
            Some(true) => Ok(JoinAnswer::Started),
            _ if !request.reads().covers(needed) => {
                Ok(JoinAnswer::Needs(needed.library, needed.machine))
            }
            Some(false) => Ok(JoinAnswer::Listed),
            None => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let added = node()?.add_voter(cluster.new_member([&request.url], now.as_secs()));
                let added =
                    added.wait_timeout(STEP_TIMEOUT).map_err(|_| "the addition is pending")?;
                added.map(|_| JoinAnswer::Listed).map_err(|error| error.to_string())
            }
        }
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("strings and numbers are always JSON").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_keep_their_bytes() {
        let request = JoinRequest::new("http://a:1", Levels::new(4, 2));
        assert_eq!(json(&request), r#"{"url":"http://a:1","reads":[4,2]}"#);
        for (answer, text) in [
            (JoinAnswer::Listed, r#""listed""#),
            (JoinAnswer::NotInvited, r#""not_invited""#),
            (JoinAnswer::Started, r#""started""#),
            (JoinAnswer::Needs(4, 3), r#"{"needs":[4,3]}"#),
            (JoinAnswer::Later("no leader".into()), r#"{"later":"no leader"}"#),
        ] {
            assert_eq!(json(&answer), text);
        }
    }
}
