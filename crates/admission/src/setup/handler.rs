//! A running member's answers to those that start.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::{Role, Status};
use oarlock_logstore::LogReader;
use oarlock_membership::{Change, ChangeRequest, Cluster, Levels, Member, same_url};
use oarlock_transport::{QueryError, Refusal};
use oarlock_wire::levels::LEARNER_LIMITS;
use parking_lot::Mutex;

use super::join::{JoinAnswer, JoinRequest, QUERY_ACKNOWLEDGED, QUERY_JOIN};
use super::peers::{QUERY_APPLICATION, json};
use super::repair::{Committed, QUERY_HOLDS};
use super::rescue::{LogEnd, QUERY_LOG_END};
use super::{Asker, LOG_TARGET};
use crate::survey::QUERY_PLAN;

/// How long a member waits for a read, and then for the addition. The joiner repeats its request.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The node through which a [`JoinHandler`] admits members. An error is a reason for the joiner to ask again.
#[expect(clippy::missing_errors_doc, reason = "the trait's documentation covers all methods")]
pub trait Sponsor: Send + Sync {
    /// The node's status.
    fn status(&self) -> Result<Status, String>;
    /// The applied members.
    fn cluster(&self) -> Result<Arc<Cluster>, String>;
    /// The limit of learners that the node puts into its changes, if it has one of its own.
    fn max_learners(&self) -> Result<Option<u64>, String>;
    /// Waits until the node has applied all that was committed before the call.
    fn read_index(&self, timeout: Duration) -> Result<(), String>;
    /// Changes the members, and returns them.
    fn change(&self, request: ChangeRequest, timeout: Duration) -> Result<Arc<Cluster>, String>;
}

/// Says why no member may be added or replaced by its own request at present.
type Veto = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// Which joiners a member admits without an invitation.
#[derive(Clone, Default)]
pub struct JoinRules {
    /// Whether every URL counts as invited.
    pub is_open: bool,
    /// The URLs that count as invited.
    pub listed: Vec<String>,
    /// Whether a joiner may replace the member at its URL.
    pub replaces: bool,
    /// Whether this member repairs damaged data. Its node then ends when it finds that it has lost entries.
    pub repairs: bool,
    /// Whether only holders of a trusted certificate can ask.
    pub has_tls: bool,
    /// Asked after a read index, before each change of the members.
    pub veto: Option<Veto>,
}

impl fmt::Debug for JoinRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRules").field("listed", &self.listed).finish_non_exhaustive()
    }
}

/// Answers joiners and survivors, on the transport's threads.
pub struct JoinHandler {
    node: OnceLock<Box<dyn Sponsor>>,
    /// Which joiners it admits.
    pub rules: JoinRules,
    asker: Asker,
    cluster_id: u64,
    id: u64,
    log: Arc<dyn LogReader>,
    replacing: Mutex<()>,
}

impl fmt::Debug for JoinHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinHandler").field("rules", &self.rules).finish_non_exhaustive()
    }
}

impl JoinHandler {
    /// The handler of the member that starts from `recovered` and this `log`.
    #[must_use]
    pub fn new(
        rules: JoinRules,
        asker: Asker,
        recovered: &Recovered,
        log: Arc<dyn LogReader>,
    ) -> Self {
        let (cluster_id, id) = (recovered.cluster.id(), recovered.id);
        Self { node: OnceLock::new(), rules, asker, cluster_id, id, log, replacing: Mutex::new(()) }
    }

    /// Admits members through `node` from now on. The node owns the handler, so `node` must not keep it running.
    pub fn serve(&self, node: Box<dyn Sponsor>) {
        self.node.get_or_init(|| node);
    }

    /// The answer to a query; `None` if it is of another kind, or has no answer here.
    #[must_use]
    pub fn answer(&self, kind: &str, payload: &[u8]) -> Option<Bytes> {
        match kind {
            QUERY_JOIN => {
                let request = serde_json::from_slice(payload).ok()?;
                Some(json(&self.admit(&request).unwrap_or_else(JoinAnswer::Later)))
            }
            QUERY_ACKNOWLEDGED => {
                Some(json(&self.remembers(serde_json::from_slice(payload).ok()?)))
            }
            QUERY_HOLDS => {
                let entry: Committed = serde_json::from_slice(payload).ok()?;
                self.node().ok()?.read_index(STEP_TIMEOUT).ok()?;
                Some(json(&entry.is_in(&*self.log)?))
            }
            QUERY_APPLICATION => self.asker.application.as_ref().map(json),
            QUERY_LOG_END => Some(json(&LogEnd::of(self.cluster_id, self.id, &*self.log)?)),
            _ => None,
        }
    }

    fn node(&self) -> Result<&dyn Sponsor, String> {
        self.node.get().map(Box::as_ref).ok_or_else(|| "it does not run".into())
    }

    /// Whether the member `id` has acknowledged anything; `None` unless this member leads, and a majority confirms
    /// that.
    fn remembers(&self, id: u64) -> Option<bool> {
        let node = self.node().ok()?;
        let lead = || node.status().ok().filter(|status| status.role == Role::Leader);
        lead()?;
        node.read_index(STEP_TIMEOUT).ok()?;
        Some(lead()?.peers.iter().any(|peer| peer.id == id && peer.matched > 0))
    }

    /// Whether the member at `url` has run; `None` if there is none. A learner acknowledges its snapshot long before it
    /// publishes its name, and the leader would refuse an empty directory under its id.
    fn has_run(&self, url: &str, leader: u64) -> Result<Option<bool>, String> {
        let cluster = self.node()?.cluster()?;
        let Some(member) = cluster.member_by_peer_url(url) else { return Ok(None) };
        if member.is_started() || !member.is_learner {
            return Ok(Some(member.is_started()));
        }
        let ask = |url: &String| match self.asker.query(url, QUERY_ACKNOWLEDGED, json(&member.id)) {
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Some(false), // an earlier release
            answer => serde_json::from_slice(&answer.ok()?).ok(),
        };
        let is_remembered = match leader == self.id {
            true => self.remembers(member.id),
            false => {
                cluster.member(leader).and_then(|leader| leader.peer_urls.iter().find_map(ask))
            }
        };
        Ok(Some(is_remembered.ok_or("no leader confirms that this member has never run")?))
    }

    fn admit(&self, request: &JoinRequest) -> Result<JoinAnswer, String> {
        let node = self.node()?;
        // A refusal must not rest on an outdated list. A listed member needs no leader: that may take its vote.
        // But in the middle of a replay, the list may have a member that has run or been removed since.
        let status = node.status()?;
        let (mut cluster, mut has_run) =
            (node.cluster()?, self.has_run(&request.url, status.leader)?);
        if status.applied < status.commit || has_run != Some(false) {
            node.read_index(STEP_TIMEOUT)?;
            cluster = node.cluster()?; // first: a replacement names these members, and fails if they have changed since
            has_run = self.has_run(&request.url, status.leader)?;
        }
        let needed = node.status()?.levels.in_log;
        let urls = [std::slice::from_ref(&request.url), &request.other_urls].concat();
        let JoinRules { is_open, listed, replaces, has_tls, .. } = &self.rules;
        let is_listed = urls.iter().all(|url| listed.iter().any(|it| same_url(it, url)));
        let may_replace = *replaces && request.replace && (is_listed || *is_open && *has_tls);
        match has_run {
            None if !(*is_open || is_listed) => Ok(JoinAnswer::NotInvited), // M10
            Some(true) if !may_replace => Ok(JoinAnswer::Started),
            _ if !Levels::new(request.reads.0, request.reads.1).covers(needed) => {
                Ok(JoinAnswer::Needs(needed.library, needed.machine))
            }
            Some(false) => Ok(JoinAnswer::Listed),
            Some(true) => {
                let _one = self.replacing.try_lock().ok_or("another member is being replaced")?;
                self.replace(&urls, &cluster)
            }
            None => self.add(&urls, &cluster),
        }
    }

    fn change(&self, request: ChangeRequest) -> Result<Arc<Cluster>, String> {
        match self.rules.veto.as_ref().and_then(|veto| veto()) {
            Some(reason) => Err(reason),
            None => self.node()?.change(request, STEP_TIMEOUT),
        }
    }

    fn add(&self, urls: &[String], cluster: &Cluster) -> Result<JoinAnswer, String> {
        self.change(ChangeRequest::add_future_voter(new_member(urls, cluster)))
            .map(|_| JoinAnswer::Listed)
    }

    /// Replaces the member that has run at the first of `urls` (M16). A majority has just confirmed `cluster`.
    fn replace(&self, urls: &[String], cluster: &Cluster) -> Result<JoinAnswer, String> {
        let (url, links) = (&urls[0], self.node()?.status()?.links);
        let runs = |member: &Member| {
            let mut connected = links.iter().filter(|link| link.connected_ms.is_some());
            member.id == self.id || connected.any(|link| link.id == member.id)
        };
        // Only a process without a member answers this query. With TLS, its certificate has to fit the URL.
        let is_waiting = matches!(self.asker.cluster(url, QUERY_PLAN), Ok(Some(_)));
        let limit = self.node()?.max_learners()?.unwrap_or(cluster.max_learners());
        let Replacement { old, is_voter, rest } =
            Replacement::plan(cluster, url, is_waiting, runs, limit)?;
        let removal = Change::Remove(old);
        let changed = match is_voter {
            true => self.change(ChangeRequest::new(removal).expecting(cluster))?, // M5
            false => {
                // In one change, because after the removal alone, a repeated request would add a voter.
                let both = vec![removal, Change::AddLearner(new_member(urls, &rest))];
                self.change(ChangeRequest::joint(both).expecting(cluster))?
            }
        };
        log::warn!(target: LOG_TARGET, "member {old:x} has lost its data, and is replaced by a new member at {url}");
        if is_voter { self.add(urls, &changed) } else { Ok(JoinAnswer::Listed) }
    }
}

/// The removal of a member that has lost its data, in favour of a new one at its URL.
#[derive(Debug)]
pub struct Replacement {
    /// The id of the member to remove.
    pub old: u64,
    /// Whether the new member is to become a voter.
    pub is_voter: bool,
    /// The members without the old one.
    pub rest: Cluster,
}

impl Replacement {
    /// Decides whether the member at `url` may be replaced now. `is_waiting` says whether a process without a
    /// member answers there, and `runs` whether a member is connected. `limit` is that of learners.
    ///
    /// # Errors
    /// Why the joiner has to wait.
    pub fn plan(
        cluster: &Cluster,
        url: &str,
        is_waiting: bool,
        runs: impl Fn(&Member) -> bool,
        limit: u64,
    ) -> Result<Self, String> {
        let old = cluster.member_by_peer_url(url).ok_or("the members have changed")?;
        if runs(old) || !is_waiting {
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
        let mut rest = cluster.clone();
        rest.apply(&Change::Remove(old.id)).map_err(|error| error.to_string())?;
        check_room(&rest, limit)?;
        Ok(Self { old: old.id, is_voter: old.is_voter() || cluster.awaits_promotion(old.id), rest })
    }
}

/// Checks that a member with this `limit` can add a learner to `cluster`, as which every new member begins.
fn check_room(cluster: &Cluster, limit: u64) -> Result<(), String> {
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

fn new_member(urls: &[String], cluster: &Cluster) -> Member {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    cluster.new_member(urls, now.as_secs())
}
