//! All members, and the witness that observes each of their steps.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Role;
use oarlock_core::bootstrap::{Boot, Recovered, boot};
use oarlock_logstore::{LogStore, SnapshotStore, convert};
use oarlock_membership::{self as membership, Change, ChangeError, Levels};
use oarlock_wire::Payload;
use raft::eraftpb::EntryType;

use super::model::LogModel;
use super::{Context, Error, Node, Options, Process};
use crate::witness::{Seen, Witness};

pub struct Cluster<P: Process> {
    /// All members that ever ran.
    pub members: BTreeMap<u64, Member<P>>,
    pub witness: Witness,
}

pub struct Member<P: Process> {
    /// `None` while the member is down. The front end takes the node away to end it.
    pub node: Option<Node<P>>,
    pub host: P::Host,
    pub model: LogModel,
    /// The loss of synced data that the front end has caused, if any.
    pub loss: Option<Loss>,
    /// Whether each start has found all that was synced. The witness observes only such members, because the others
    /// take no part.
    pub is_intact: bool,
}

/// How a disk has lost synced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Synced sectors have changed.
    Rot,
    /// The disk is an earlier copy.
    Older,
    /// The disk is a new one.
    Disk,
}

pub fn new_member(id: u64) -> membership::Member {
    membership::Member { id, peer_urls: vec![format!("http://n{id}:1")], ..Default::default() }
}

/// A new cluster of these voters.
pub fn founders(
    cluster_id: u64,
    ids: impl IntoIterator<Item = u64>,
) -> Result<membership::Cluster, ChangeError> {
    let mut cluster = membership::Cluster::new(cluster_id);
    for id in ids {
        cluster.apply(&Change::AddVoter(new_member(id)))?;
    }
    Ok(cluster)
}

impl<P: Process> Member<P> {
    pub fn new(host: P::Host) -> Self {
        Self { node: None, host, model: LogModel::default(), loss: None, is_intact: true }
    }
}

impl<P: Process> Default for Cluster<P> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), witness: Witness::default() }
    }
}

impl<P: Process> Cluster<P> {
    /// Tells the witness the entries with which the founders begin.
    pub fn bootstrap(&mut self, founders: &membership::Cluster) {
        let mut entries: Vec<_> =
            founders.bootstrap_entries().iter().map(convert::planned_entry).collect();
        if founders.levels() != Levels::ZERO {
            let index = entries.len() as u64 + 1;
            let data = Payload::Levels(founders.levels()).encode();
            entries.push(convert::entry(index, 1, EntryType::EntryNormal, data));
        }
        self.witness.bootstrap(membership::Cluster::new(founders.id()), entries);
    }

    /// The first half of a start: checks what the last process has left in the log, and boots.
    pub fn boot(
        &mut self,
        id: u64,
        store: &mut P::Store,
        snapshots: &dyn SnapshotStore,
        how: &Boot,
    ) -> Result<Recovered, Error> {
        let member = self.members.get_mut(&id).ok_or_else(|| unknown(id))?;
        member.node = None;

        // A rescue that was cut short may have replaced the end of the log already.
        let is_rescue = matches!(how, Boot::Standalone(_));
        let is_explained = member.model.explains(store)?;
        let is_excused = member.model.is_half_booted && is_rescue;
        if !is_explained && !is_excused {
            if member.loss.is_some() {
                member.is_intact = false;
            } else {
                let is = store.state()?;
                let was = member.model.durable.state()?;
                self.witness.violation(format!(
                    "{id}: after a crash the log is not a prefix of what was written (W1, W2): {:?} {}..{}, synced \
                     were {:?} {}..{}",
                    is.hard_state, is.first_index, is.last_index, was.hard_state, was.first_index, was.last_index
                ));
            }
        }

        Ok(boot(store, snapshots, how)?)
    }

    /// The second half of a start. The node's first step is a [poll](Node::poll).
    pub fn start(
        &mut self,
        recovered: &Recovered,
        options: Options<P>,
        env: &mut P::Env,
    ) -> Result<(), Error> {
        let member = self.members.get_mut(&recovered.id).ok_or_else(|| unknown(recovered.id))?;
        let Member { node, host, model, loss, is_intact } = member;
        let cx = &mut Context { witness: &mut self.witness, env, host, model, loss: *loss };
        *node = Some(Node::start(recovered, options, *is_intact, cx)?);
        Ok(())
    }

    /// Lets a member take a step, and the witness observe it afterwards. `None` if the member is down.
    pub fn step<T>(
        &mut self,
        id: u64,
        env: &mut P::Env,
        step: impl FnOnce(&mut Node<P>, &mut Context<'_, P>) -> T,
    ) -> Option<T> {
        let Member { node, host, model, loss, .. } = self.members.get_mut(&id)?;
        let mut cx = Context { witness: &mut self.witness, env, host, model, loss: *loss };
        let done = step(node.as_mut()?, &mut cx);
        self.observe(id);
        Some(done)
    }

    fn observe(&mut self, id: u64) {
        let members = &self.members;
        let Some(member) = members.get(&id) else { return };
        let Some(node) = &member.node else { return };
        if node.is_in_quarantine() && member.loss.is_none() {
            let what = format!("{id} goes into quarantine, and its disk has lost nothing (M1)");
            return self.witness.violation(what);
        }
        if !member.is_intact {
            return;
        }

        let commit = self.witness.observe(&Seen {
            id,
            core: &node.core,
            log: &node.log,
            commit: node.observed_commit,
            led: node.observed_leading,
            disk: &|id| members.get(&id).map(|member| &member.model.durable),
            wiped: &|id| members.get(&id).is_some_and(|member| member.loss.is_some()),
        });
        if let Some(node) = self.node_mut(id) {
            node.observed_commit = commit;
            node.observed_leading = node.core.vitals().role == Role::Leader;
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub fn node(&self, id: u64) -> Option<&Node<P>> {
        self.members.get(&id)?.node.as_ref()
    }

    /// The witness sees changes only after the node's next [step](Self::step).
    pub fn node_mut(&mut self, id: u64) -> Option<&mut Node<P>> {
        self.members.get_mut(&id)?.node.as_mut()
    }

    /// The running members, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<P>> {
        self.members.values().filter_map(|member| member.node.as_ref())
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes().map(|node| node.id).collect()
    }

    /// Whether no remaining member can be elected without removed members that have stopped. That happens if the news
    /// of the removal's commit was lost.
    ///
    /// Only the committed log decides whether a member was removed. A removed member that does not know it still votes,
    /// but cannot win. A remaining member that is down with an intact disk, or has not applied what it knows to be
    /// committed, may have the news, so the cluster is not stranded then.
    pub fn is_stranded(&self) -> bool {
        let mut remaining = self
            .nodes()
            .filter(|node| node.core.is_participating() && !self.witness.was_removed(node.id))
            .peekable();
        if remaining.peek().is_none() {
            return false;
        }
        if self.members.iter().any(|(id, member)| self.may_have_news(*id, member)) {
            return false;
        }

        remaining.all(|node| {
            let known = node.core.configuration();
            self.lacks_majority(known.voters()) || self.lacks_majority(known.voters_outgoing())
        })
    }

    /// Whether a member may know of a committed change that it has not applied.
    fn may_have_news(&self, id: u64, member: &Member<P>) -> bool {
        let is_listed =
            self.witness.configuration().is_some_and(|committed| committed.contains(id));
        if !is_listed || member.loss.is_some() {
            return false;
        }
        member
            .node
            .as_ref()
            .is_none_or(|node| !node.core.is_participating() || node.core.has_unapplied_change())
    }

    /// Whether at least half of the `voters` are removed, and have stopped.
    fn lacks_majority(&self, voters: &BTreeSet<u64>) -> bool {
        let available = voters.iter().filter(|&&id| {
            let is_active = self.node(id).is_some_and(|node| node.core.is_participating());
            is_active || !self.witness.was_removed(id)
        });
        !voters.is_empty() && 2 * available.count() <= voters.len()
    }
}

fn unknown(id: u64) -> Error {
    Error::Violation(format!("{id} is not a member"))
}
