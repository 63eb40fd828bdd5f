//! Both sides of a join: a query with JSON in question and answer, followed by the query for the members.

use std::fmt::Display;
use std::ops::Not;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use oarlock_core::bootstrap::Boot;
use oarlock_core::driver::after;
use oarlock_membership::{Change, ChangeRequest, Cluster, Levels, Member, same_url};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal, TcpOptions, query_with};
use oarlock_wire::levels::LEARNER_LIMITS;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::SetupError;
use super::peers::{Asker, RETRY_PAUSE, json};
use crate::driver::WeakHandle;
use crate::survey::QUERY_PLAN;
use crate::{ChangeMembersError, NodeHandle, Pending};

pub(super) const QUERY: &str = "oarlock.join";

/// How long a member waits for a read, and then for the addition. The joiner repeats its request.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a joiner waits for one member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first start of a joiner waits for its promotion.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    url: String,
    /// The library level and the machine level that the joiner reads.
    reads: (u32, u32),
    /// Whether the joiner is to replace a member that has run at its URL.
    #[serde(default, skip_serializing_if = "Not::not")]
    replace: bool,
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
        let reads = (reads.library, reads.machine);
        Self { url: url.to_owned(), reads, replace: false }
    }

    const fn reads(&self) -> Levels {
        Levels::new(self.reads.0, self.reads.1)
    }

    /// Asks the members in turn until one lists this URL, one refuses it for good, or `timeout` has passed.
    pub(super) fn send(
        &self,
        members: &[String],
        asker: &Asker,
        timeout: Duration,
    ) -> Result<Boot, SetupError> {
        let deadline = after(timeout);
        loop {
            let mut failure = SetupError::NoMembers;
            for (member, checked) in members.iter().zip(asker.ask_fellows(members, |_| Ok(()))?) {
                let checked = checked.map_err(SetupError::Unreachable);
                match checked.and_then(|()| self.ask(member, &asker.options)) {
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
        self.follow(self.answer_of(member, options)?, member, options)
    }

    /// As `ask`, for a member that may be a late founder, or is to replace its predecessor.
    pub(super) fn ask_as_peer(
        &self,
        member: &str,
        options: &TcpOptions,
        replace: bool,
    ) -> Result<Boot, SetupError> {
        let answer = self.answer_of(member, options)?;
        if answer != JoinAnswer::Started {
            return self.follow(answer, member, options);
        }
        // A founder counts as started from the beginning. That answer follows a read index, so the member now knows
        // every directory id that was published (M15).
        let cluster = members_of(member, options)?;
        let never_ran =
            |own: &&Member| cluster.birth(own.id).is_none() && own.client_urls.is_empty();
        let (needed, reads) = (cluster.levels(), self.reads());
        match cluster.member_by_peer_url(&self.url).filter(never_ran) {
            Some(_) if !reads.covers(needed) => Err(SetupError::Level { needed, reads }),
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
            None => Self { replace, ..Self::new(&self.url, reads) }.ask(member, options),
        }
    }

    fn answer_of(&self, member: &str, options: &TcpOptions) -> Result<JoinAnswer, SetupError> {
        match query_with(options, &[member.to_owned()], QUERY, json(self), ANSWER_TIMEOUT) {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|it| later(member, &it)),
            // A member that was started by a `NodeBuilder` only lists the members.
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Ok(JoinAnswer::Listed),
            Err(error) => Err(SetupError::Unreachable(error)),
        }
    }

    fn follow(
        &self,
        answer: JoinAnswer,
        member: &str,
        options: &TcpOptions,
    ) -> Result<Boot, SetupError> {
        let url = self.url.clone();
        match answer {
            JoinAnswer::Listed => {}
            JoinAnswer::NotInvited => return Err(SetupError::NotInvited { url }),
            JoinAnswer::Started => return Err(SetupError::InUse { url }),
            JoinAnswer::Needs(library, machine) => {
                let needed = Levels::new(library, machine);
                return Err(SetupError::Level { needed, reads: self.reads() });
            }
            JoinAnswer::Later(reason) => return Err(later(member, &reason)),
        }
        let cluster = members_of(member, options)?;
        match cluster.member_by_peer_url(&url) {
            None => Err(SetupError::NotInvited { url }),
            Some(own) if own.is_started() => Err(SetupError::InUse { url }), // M1
            Some(own) if cluster.birth(own.id).is_some() => {
                Err(later(member, &"it has not applied its log yet"))
            }
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
        }
    }
}

fn members_of(member: &str, options: &TcpOptions) -> Result<Cluster, SetupError> {
    let urls = [member.to_owned()];
    let listed = query_with(options, &urls, QUERY_MEMBERS, Bytes::new(), ANSWER_TIMEOUT);
    Cluster::decode(&listed.map_err(SetupError::Unreachable)?).map_err(|it| later(member, &it))
}

fn later(member: &str, reason: &dyn Display) -> SetupError {
    SetupError::NotAdmitted { url: member.to_owned(), reason: reason.to_string() }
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

/// Which joiners a member admits without an invitation.
#[derive(Clone, Default)]
pub(super) struct JoinRules {
    pub(super) is_open: bool,
    /// The URLs that count as invited.
    pub(super) listed: Vec<String>,
    /// Whether a joiner may replace the member at its URL.
    pub(super) replaces: bool,
}

/// Answers joiners, on the transport's threads.
pub(super) struct JoinHandler<R> {
    /// Weak, because the node owns this value.
    node: OnceLock<WeakHandle<R>>,
    rules: JoinRules,
    asker: Asker,
    /// Whether only holders of a trusted certificate can ask.
    has_tls: bool,
    replacing: Mutex<()>,
}

impl<R: Send + 'static> JoinHandler<R> {
    pub(super) const fn new(rules: JoinRules, asker: Asker, has_tls: bool) -> Self {
        Self { node: OnceLock::new(), rules, asker, has_tls, replacing: Mutex::new(()) }
    }

    pub(super) fn serve(&self, node: &NodeHandle<R>) {
        self.node.get_or_init(|| node.downgrade());
    }

    pub(super) fn answer(&self, request: &[u8]) -> Option<Bytes> {
        let request = serde_json::from_slice(request).ok()?;
        Some(json(&self.admit(&request).unwrap_or_else(JoinAnswer::Later)))
    }

    /// No handle is kept during a wait, so that the owner's last one stops the node when it is dropped.
    fn node(&self) -> Result<NodeHandle<R>, String> {
        self.node.get().and_then(WeakHandle::upgrade).ok_or_else(|| "it does not run".into())
    }

    fn admit(&self, request: &JoinRequest) -> Result<JoinAnswer, String> {
        let has_run =
            |cluster: &Cluster| Some(cluster.member_by_peer_url(&request.url)?.is_started());
        // A refusal must not rest on an outdated list. A listed member needs no leader: that may take its vote.
        // But in the middle of a replay, the list may have a member that has run or been removed since.
        let vitals = self.node()?.vitals();
        if vitals.applied < vitals.commit || has_run(&self.node()?.cluster()) != Some(false) {
            let read = self.node()?.read_index_by(after(STEP_TIMEOUT));
            read.wait().map_err(|error| error.to_string())?;
        }
        let cluster = self.node()?.cluster();
        let needed = self.node()?.level_status().in_log;
        let JoinRules { is_open, listed, replaces } = &self.rules;
        let is_listed = listed.iter().any(|url| same_url(url, &request.url));
        let may_replace = *replaces && request.replace && (is_listed || *is_open && self.has_tls);
        match has_run(&cluster) {
            None if !(*is_open || is_listed) => Ok(JoinAnswer::NotInvited), // M10
            Some(true) if !may_replace => Ok(JoinAnswer::Started),
            _ if !request.reads().covers(needed) => {
                Ok(JoinAnswer::Needs(needed.library, needed.machine))
            }
            Some(false) => Ok(JoinAnswer::Listed),
            Some(true) => {
                let _one = self.replacing.try_lock().ok_or("another member is being replaced")?;
                self.replace(&request.url, &cluster)
            }
            None => self.add(&request.url, &cluster),
        }
    }

    fn add(&self, url: &str, cluster: &Cluster) -> Result<JoinAnswer, String> {
        let added = self.node()?.add_voter(new_member(url, cluster));
        changed(added).map(|_| JoinAnswer::Listed)
    }

    /// Replaces the member that has run at `url` (M16). A majority has just confirmed `cluster`.
    fn replace(&self, url: &str, cluster: &Cluster) -> Result<JoinAnswer, String> {
        let old = cluster.member_by_peer_url(url).ok_or("the members have changed")?;
        let (own, links) = self.node().map(|node| (node.id(), node.status().links))?;
        let runs = |member: &Member| {
            let mut connected = links.iter().filter(|link| link.connected_ms.is_some());
            member.id == own || connected.any(|link| link.id == member.id)
        };
        // Only a process without a member answers this query. With TLS, its certificate has to fit the URL.
        if runs(old) || !matches!(self.asker.cluster(url, QUERY_PLAN), Ok(Some(_))) {
            return Err(format!("the earlier member at {url} runs, or the URL does not lead here"));
        }
        // A learner does not wait, or two that are lost would wait for each other.
        if let Some(joiner) = cluster.learners().find(|it| cluster.awaits_promotion(it.id))
            && old.is_voter()
        {
            let urls = joiner.peer_urls.join(", ");
            return Err(format!("the member at {urls} has to catch up first, or be removed"));
        }
        let ready = cluster.ready_to_remove(old.id, runs);
        ready.map_err(|error| format!("the earlier member cannot be removed: {error}"))?;
        let (removal, mut rest) = (Change::Remove(old.id), cluster.clone());
        rest.apply(&removal).map_err(|error| error.to_string())?;
        self.check_room(&rest)?;
        if old.is_voter() || cluster.awaits_promotion(old.id) {
            let removed =
                self.node()?.request_change(ChangeRequest::new(removal).expecting(cluster)); // M5
            return self.add(url, &*changed(removed)?);
        }
        // In one change, because after the removal alone, a repeated request would add a voter.
        let both = ChangeRequest::joint(vec![removal, Change::AddLearner(new_member(url, &rest))]);
        let replaced = self.node()?.request_change(both.expecting(cluster));
        changed(replaced).map(|_| JoinAnswer::Listed)
    }

    /// Checks that this member can add a learner to `cluster`, as which every new member begins.
    fn check_room(&self, cluster: &Cluster) -> Result<(), String> {
        let limit = self.node()?.config().max_learners.unwrap_or(cluster.max_learners());
        if cluster.learners().count() as u64 >= limit {
            return Err(format!(
                "the limit of learners, {limit}, is reached: raise `max_learners`, or promote or remove a learner"
            ));
        }
        if limit != cluster.max_learners() && cluster.levels().library < LEARNER_LIMITS {
            return Err(format!("its `max_learners` needs library level {LEARNER_LIMITS}"));
        }
        Ok(())
    }
}

fn new_member(url: &str, cluster: &Cluster) -> Member {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    cluster.new_member([url], now.as_secs())
}

fn changed(change: Pending<Arc<Cluster>, ChangeMembersError>) -> Result<Arc<Cluster>, String> {
    let result = change.wait_timeout(STEP_TIMEOUT).map_err(|_| "a change of members is pending")?;
    result.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_keep_their_bytes() {
        let request = JoinRequest::new("http://a:1", Levels::new(4, 2));
        assert_eq!(json(&request), r#"{"url":"http://a:1","reads":[4,2]}"#);
        assert_eq!(serde_json::from_slice(&json(&request)).ok().as_ref(), Some(&request));
        assert_eq!(
            json(&JoinRequest { replace: true, ..request }),
            r#"{"url":"http://a:1","reads":[4,2],"replace":true}"#
        );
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
