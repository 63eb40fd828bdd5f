//! A running member's answers to those that start.

use std::fmt;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::{Role, Status};
use oarlock_logstore::LogReader;
use oarlock_membership::{Change, ChangeRequest, Cluster, Levels, Member, same_url};

use super::join::{JoinAnswer, JoinRequest, QUERY_ACKNOWLEDGED, QUERY_JOIN};
use super::log_end::{Exclusion, LogEnd};
use super::peers::{QUERY_APPLICATION, as_json, json};
use super::repair::{EntryId, QUERY_HOLDS};
use super::{Application, Intent, LOG_TARGET};
use crate::ask::{Asker, as_cluster};
use crate::log;
use crate::network::{BoxFuture, Network};
use crate::rounds::{QUERY_LOG_END, QUERY_PLAN};

/// The node through which a [`JoinHandler`] admits members. An error is a reason for the joiner to ask again.
#[expect(clippy::missing_errors_doc, reason = "the trait's documentation covers all methods")]
pub trait AdmittingNode {
    /// The node's status.
    fn status(&self) -> Result<Status, String>;
    /// The ids of the members to which it is connected.
    fn connected(&self) -> Result<Vec<u64>, String>;
    /// The applied members.
    fn cluster(&self) -> Result<Arc<Cluster>, String>;
    /// The limit of learners that the node puts into its changes, if it has one of its own.
    fn max_learners(&self) -> Result<Option<u64>, String>;
    /// Waits until the node has applied all that was committed before the call.
    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), String>>;
    /// Changes the members, and returns them.
    fn change(
        &self,
        request: ChangeRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Arc<Cluster>, String>>;
}

/// Says why no member may be added or replaced by its own request at present.
type Veto = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// Says whether these URLs count as invited, or why that is not known at present.
type Invites = Arc<dyn Fn(&[String]) -> Result<bool, String> + Send + Sync>;

/// Which joiners a member admits without an invitation.
#[derive(Clone, Default)]
pub struct JoinRules {
    /// Whether every URL counts as invited.
    pub is_open: bool,
    /// The URLs that count as invited.
    pub listed: Vec<String>,
    /// Asked about URLs that are not `listed`, if the answer matters.
    pub invites: Option<Invites>,
    /// Whether a joiner may replace the member at its URL.
    pub replaces: bool,
    /// Whether this member repairs damaged data. Its node then ends when it finds that it has lost entries.
    pub repairs: bool,
    /// Whether only holders of a trusted certificate can ask.
    pub has_tls: bool,
    /// Asked after a read index, before each change of the members.
    pub veto: Option<Veto>,
}

impl JoinRules {
    fn lists(&self, urls: &[String]) -> Result<bool, String> {
        if urls.iter().all(|url| self.listed.iter().any(|listed| same_url(listed, url))) {
            return Ok(true);
        }
        self.invites.as_ref().map_or(Ok(false), |invites| invites(urls))
    }
}

impl fmt::Debug for JoinRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRules").field("listed", &self.listed).finish_non_exhaustive()
    }
}

/// Answers joiners and survivors, on the transport's threads.
pub struct JoinHandler {
    /// Which joiners this member admits.
    pub rules: JoinRules,
    application: Option<Application>,
    answer_timeout: Duration,
    cluster_id: u64,
    id: u64,
    directory_id: u64,
    log: Arc<dyn LogReader>,
    is_replacing: AtomicBool,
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
        intent: &Intent,
        recovered: &Recovered,
        log: Arc<dyn LogReader>,
    ) -> Self {
        Self {
            rules,
            application: intent.application.clone(),
            answer_timeout: intent.answer_timeout,
            cluster_id: recovered.cluster.id(),
            id: recovered.id,
            directory_id: recovered.directory_id,
            log,
            is_replacing: AtomicBool::new(false),
        }
    }

    /// The answer of `node` to a query; `None` if it is of another kind, or has no answer here.
    pub async fn answer(
        &self,
        node: &dyn AdmittingNode,
        network: &dyn Network,
        kind: &str,
        payload: &[u8],
    ) -> Option<Bytes> {
        let asker = Asker { network, timeout: self.answer_timeout };
        let call = Call { handler: self, node, asker };
        match kind {
            QUERY_JOIN => {
                let request = serde_json::from_slice(payload).ok()?;
                let answer = call.admit(&request).await.unwrap_or_else(JoinAnswer::Later);
                Some(json(&answer))
            }
            QUERY_ACKNOWLEDGED => {
                let id = serde_json::from_slice(payload).ok()?;
                Some(json(&call.remembers(id).await))
            }
            QUERY_HOLDS => {
                let entry: EntryId = serde_json::from_slice(payload).ok()?;
                node.read_index(call.step_timeout()).await.ok()?;
                Some(json(&entry.is_in(&*self.log)?))
            }
            QUERY_APPLICATION => self.application.as_ref().map(json),
            QUERY_LOG_END => self.log_end(node, payload).as_ref().map(json),
            _ => None,
        }
    }

    /// Tells a survivor where this member's log ends, and how it compares with the entries in `payload`.
    fn log_end(&self, node: &dyn AdmittingNode, payload: &[u8]) -> Option<LogEnd> {
        let status = node.status().ok();
        // Use the applied index: a committed entry may not be on disk yet.
        let applied = status.as_ref().map_or(0, |status| status.applied);

        let mut end = LogEnd::of(self.cluster_id, self.id, &*self.log, applied)?;
        end.directory_id = Some(self.directory_id);
        end.replays = status.as_ref().is_none_or(|status| applied < status.commit);
        let quarantine = status.and_then(|status| status.quarantined);
        end.out = quarantine.map(|quarantine| Exclusion::of(quarantine.verdict));
        Some(end.answer(payload, &*self.log, applied))
    }
}

/// The work for one query.
struct Call<'a> {
    handler: &'a JoinHandler,
    node: &'a dyn AdmittingNode,
    asker: Asker<'a>,
}

impl Call<'_> {
    /// How long a read or a change may take. A replacement has three of them, and the joiner waits for four.
    fn step_timeout(&self) -> Duration {
        self.asker.timeout / 2
    }

    /// Whether the member `id` has acknowledged anything; `None` unless this member leads, and a majority confirms
    /// that.
    async fn remembers(&self, id: u64) -> Option<bool> {
        self.status_as_leader()?;
        self.node.read_index(self.step_timeout()).await.ok()?;
        let status = self.status_as_leader()?;
        Some(status.peers.iter().any(|peer| peer.id == id && peer.matched > 0))
    }

    fn status_as_leader(&self) -> Option<Status> {
        self.node.status().ok().filter(|status| status.role == Role::Leader)
    }

    /// Whether the member at `url` has run; `None` if there is none. A learner acknowledges its snapshot long before it
    /// publishes its name, and the leader would refuse an empty directory under its id.
    async fn has_run(&self, url: &str, leader: u64) -> Result<Option<bool>, String> {
        let cluster = self.node.cluster()?;
        let Some(member) = cluster.member_by_peer_url(url) else { return Ok(None) };
        if member.is_started() || !member.is_learner {
            return Ok(Some(member.is_started()));
        }

        let is_remembered = if leader == self.handler.id {
            self.remembers(member.id).await
        } else {
            let urls = cluster.member(leader).map_or(&[][..], |leader| &leader.peer_urls);
            let replies = self.asker.ask_each(urls, QUERY_ACKNOWLEDGED, json(&member.id)).await;
            replies.into_iter().find_map(|reply| match reply {
                Ok(None) => Some(false), // a node that admits no joiners
                reply => as_json(reply).ok()?,
            })
        };
        Ok(Some(is_remembered.ok_or("no leader confirms that this member has never run")?))
    }

    async fn admit(&self, request: &JoinRequest) -> Result<JoinAnswer, String> {
        let node = self.node;
        // A refusal must not rest on an outdated list. A listed member is admitted without a leader, because an
        // election may need its vote. But in the middle of a replay, the list may have a member that has run or been
        // removed since.
        let status = node.status()?;
        let mut cluster = node.cluster()?;
        let mut has_run = self.has_run(&request.url, status.leader).await?;
        if status.applied < status.commit || has_run != Some(false) {
            node.read_index(self.step_timeout()).await?;
            cluster = node.cluster()?; // first: a replacement names these members, and fails if they have changed since
            has_run = self.has_run(&request.url, status.leader).await?;
        }

        let needed = node.status()?.levels.in_log;
        let reads = Levels::new(request.reads.0, request.reads.1);
        let urls = [std::slice::from_ref(&request.url), &request.other_urls].concat();
        let JoinRules { is_open, replaces, has_tls, .. } = &self.handler.rules;
        let asks_for_change = has_run.is_none_or(|has_run| has_run && request.replace);
        let is_listed = asks_for_change && self.handler.rules.lists(&urls)?;
        let is_trusted = *is_open && *has_tls;
        let is_entitled = is_listed || is_trusted;
        let may_replace = *replaces && request.replace && is_entitled;

        match has_run {
            None if !(*is_open || is_listed) => Ok(JoinAnswer::NotInvited), // only invited URLs join (M10)
            Some(true) if !may_replace => Ok(JoinAnswer::Started),
            _ if !reads.covers(needed) => Ok(JoinAnswer::Needs(needed.library, needed.machine)),
            Some(false) => Ok(JoinAnswer::Listed),
            Some(true) => {
                let is_replacing = &self.handler.is_replacing;
                if is_replacing.swap(true, Ordering::Acquire) {
                    return Err("another member is being replaced".into());
                }
                let _permit = DropGuard::new(is_replacing, |it| it.store(false, Ordering::Release));
                self.replace(&urls, &cluster).await
            }
            None if !has_tls && !self.is_waiting_at(&request.url).await => Err(format!(
                "no process waits to join at {}: make the new member reachable at that URL, or use TLS with a CA",
                request.url
            )),
            None => self.add(&urls, &cluster).await,
        }
    }

    async fn change(&self, request: ChangeRequest) -> Result<Arc<Cluster>, String> {
        if let Some(reason) = self.handler.rules.veto.as_ref().and_then(|veto| veto()) {
            return Err(reason);
        }
        self.node.change(request, self.step_timeout()).await
    }

    async fn add(&self, urls: &[String], cluster: &Cluster) -> Result<JoinAnswer, String> {
        self.change(ChangeRequest::add_future_voter(self.new_member(urls, cluster))).await?;
        Ok(JoinAnswer::Listed)
    }

    /// Whether a process without a member answers at `url`. With TLS, its certificate has to fit the URL.
    async fn is_waiting_at(&self, url: &str) -> bool {
        let plan = as_cluster(self.asker.ask(url, QUERY_PLAN, Bytes::new()).await);
        matches!(plan, Ok(Some(_)))
    }

    fn new_member(&self, urls: &[String], cluster: &Cluster) -> Member {
        cluster.new_member(urls, self.asker.network.unix_time().as_secs())
    }

    /// Replaces the member that has run at the first of `urls` (M16). A majority has just confirmed `cluster`.
    async fn replace(&self, urls: &[String], cluster: &Cluster) -> Result<JoinAnswer, String> {
        let url = &urls[0];
        let connected = self.node.connected()?;
        let runs = |member: &Member| member.id == self.handler.id || connected.contains(&member.id);
        let is_waiting = self.is_waiting_at(url).await;
        let limit = self.node.max_learners()?.unwrap_or(cluster.max_learners());
        let Replacement { old, is_voter, rest } =
            Replacement::plan(cluster, url, is_waiting, runs, limit)?;

        let removal = Change::Remove(old);
        let request = if !is_voter {
            // In one change, because after the removal alone, a repeated request would add a voter.
            let both = vec![removal, Change::AddLearner(self.new_member(urls, &rest))];
            ChangeRequest::joint(both).expecting(cluster)
        } else {
            // The removal fails if the members have changed since (M5).
            ChangeRequest::new(removal).expecting(cluster)
        };
        let changed = self.change(request).await?;
        log::warn!(target: LOG_TARGET, "member {old:x} has lost its data, and is replaced by a new member at {url}");
        if is_voter { self.add(urls, &changed).await } else { Ok(JoinAnswer::Listed) }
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
    /// member answers there, and `runs` whether a member is connected. `limit` is the most learners that the cluster
    /// may have.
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
        let joiner = cluster.learners().find(|learner| cluster.awaits_promotion(learner.id));
        if let Some(joiner) = joiner
            && old.is_voter()
        {
            let urls = joiner.peer_urls.join(", ");
            return Err(format!("the member at {urls} has to catch up first, or be removed"));
        }

        // This member must be connected to a majority of the remaining voters, or the removal would stop the cluster.
        let ready = cluster.ready_to_remove(old.id, runs);
        ready.map_err(|error| format!("the earlier member cannot be removed: {error}"))?;
        let mut rest = cluster.clone();
        rest.apply(&Change::Remove(old.id)).map_err(|error| error.to_string())?;
        // The successor begins as a learner. Without room for it, the removal would only shrink the cluster.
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
    Ok(())
}
