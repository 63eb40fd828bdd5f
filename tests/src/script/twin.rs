//! A reference for each core, its *twin*: raft-rs in the plain loop of its documentation, which writes, syncs and
//! advances one Ready at a time.
//!
//! A twin gets the messages, proposals, campaigns, transfers and applied entries of its core in the same order, and its
//! writes are durable at once. Under any schedule of acknowledgements, losses and crashes, the core must have the
//! twin's term, role, log and progress of followers. A follower has the twin's commit index. A leader's is never
//! higher, and is equal once all its writes are acknowledged. The cluster never commits another entry at an index that
//! a twin has committed.

use std::collections::BTreeMap;

use oarlock_core::should_wait_wal_sync;
use oarlock_raftnode::membership::ChangeEntry;
use oarlock_raftnode::raft::eraftpb::{
    Entry, EntryType, HardState, Message, MessageType, Snapshot,
};
use oarlock_raftnode::raft::storage::MemStorage;
use oarlock_raftnode::raft::{Config, RawNode, StateRole};
use oarlock_raftnode::status::{Role, Vitals};
use oarlock_raftnode::storage::convert;
use oarlock_raftnode::testing::witness::Witness;

use super::node::Node;

struct Twin {
    raw: RawNode<MemStorage>,
    store: MemStorage,
    /// The commit index at the last conf change. The slower core may need another quorum to commit these entries.
    commit_at_conf_change: u64,
}

/// The twins of all cores that run, if there are to be any.
#[derive(Default)]
pub(super) struct Twins {
    /// The configuration of the twins; `None` in a run without twins.
    config: Option<Config>,
    twins: BTreeMap<u64, Twin>,
    /// For each twin, the index and term of the entries that it has committed.
    committed: BTreeMap<u64, BTreeMap<u64, u64>>,
    pub(super) comparisons: Comparisons,
}

/// How often a leader's commit index was compared with its twin's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Comparisons {
    /// The leader had all its writes acknowledged, and the same commit index as its twin.
    pub equal: u64,
    /// The leader had committed less than its twin, because its disk was behind.
    pub behind: u64,
}

impl Twin {
    /// Starts a twin as a follower, from the core's log in memory and from `state`.
    fn of(config: &Config, node: &Node, state: HardState) -> Result<Self, String> {
        let store = MemStorage::new();
        let (index, term) = node.log.before();
        let mut log = store.wl();
        if index > 0 {
            let mut snapshot = Snapshot::default();
            let metadata = snapshot.mut_metadata();
            (metadata.index, metadata.term) = (index, term);
            log.apply_snapshot(snapshot).map_err(|error| error.to_string())?;
        }
        log.append(&node.log.from(0)).map_err(|error| error.to_string())?;
        log.set_conf_state(node.core.conf_state());
        log.set_hardstate(state);
        drop(log);
        let config = Config { applied: node.core.applied(), ..config.clone() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, store.clone(), &logger);
        Ok(Self { raw: raw.map_err(|error| error.to_string())?, store, commit_at_conf_change: 0 })
    }

    /// Handles every Ready, and returns the committed entries. The twin's messages are dropped: only the core sends.
    fn run(&mut self) -> Vec<Entry> {
        let mut all = Vec::new();
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let mut store = self.store.wl();
            let snapshot = ready.snapshot().clone();
            let installed = snapshot.get_metadata().index;
            if installed > 0 {
                store.apply_snapshot(snapshot).expect("raft-rs restores what is ahead");
            }

            let entries = ready.take_entries();
            let overlap = should_wait_wal_sync(&entries, ready.committed_entries());
            assert!(!overlap, "raft 0.7 commits what is still to be written");
            store.append(&entries).expect("contiguous");
            if let Some(hard_state) = ready.hs() {
                store.set_hardstate(hard_state.clone());
            }
            drop(store);

            all.append(&mut ready.take_committed_entries());
            let mut light = self.raw.advance_append(ready);
            if let Some(commit) = light.commit_index() {
                self.store.wl().mut_hard_state().commit = commit;
            }
            all.append(&mut light.take_committed_entries());
            if installed > 0 {
                self.raw.advance_apply_to(installed);
            }
        }
        all
    }

    /// Whether a leader's message would give this twin its first commit, without reaching beyond the founders' entries.
    /// raft-rs would take that commit, and a core must not (O44).
    fn would_begin_with_bootstrap(&self, message: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let ends_in_bootstrap = match message.get_msg_type() {
            MessageType::MsgAppend => {
                message.log_term <= 1 && message.entries.iter().all(|entry| entry.term == 1)
            }
            MessageType::MsgHeartbeat => log.match_term(message.commit, 1),
            _ => false,
        };
        log.committed == 0 && ends_in_bootstrap
    }

    fn propose(&mut self, entry: &Entry) {
        let mut message = Message { from: self.raw.raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        let kind = entry.get_entry_type();
        let entry = convert::entry(0, 0, kind, convert::from_raft(entry.data.clone()));
        message.set_entries(vec![entry].into());
        self.raw.raft.step(message).expect("a leader takes it");
    }
}

impl Twins {
    pub(super) fn new(election_ticks: usize, pre_vote: bool) -> Self {
        let config = Config {
            election_tick: election_ticks,
            heartbeat_tick: 1,
            pre_vote,
            max_inflight_msgs: 512,
            ..Config::default()
        };
        Self { config: Some(config), ..Self::default() }
    }

    /// Whether this run has twins.
    pub(super) const fn are_enabled(&self) -> bool {
        self.config.is_some()
    }

    /// A core has started.
    pub(super) fn started(&mut self, node: &Node) {
        let status = node.core.status();
        let state = HardState {
            term: status.term,
            vote: status.vote,
            commit: status.commit,
            ..HardState::default()
        };
        self.begin(node, state);
    }

    fn begin(&mut self, node: &Node, state: HardState) {
        let id = node.id;
        let Some(config) = &self.config else { return };
        let config = Config { id, ..config.clone() };
        let twin = Twin::of(&config, node, state).unwrap_or_else(|error| panic!("{id}: {error}"));
        self.twins.insert(id, twin);
        self.run(id);
    }

    /// A core has ended. Its twin's commits are forgotten, since they relied on writes that the core may have lost.
    pub(super) fn ended(&mut self, id: u64) {
        self.twins.remove(&id);
        self.committed.remove(&id);
    }

    fn act(&mut self, id: u64, act: impl FnOnce(&mut RawNode<MemStorage>)) {
        if let Some(twin) = self.twins.get_mut(&id) {
            act(&mut twin.raw);
            self.run(id);
        }
    }

    fn run(&mut self, id: u64) {
        if let Some(twin) = self.twins.get_mut(&id) {
            let committed = twin.run().into_iter().map(|entry| (entry.index, entry.term));
            self.committed.entry(id).or_default().extend(committed);
        }
    }

    /// A core has taken a message.
    pub(super) fn stepped(&mut self, node: &Node, mut message: Message) {
        let id = node.id;
        let Some(twin) = self.twins.get(&id) else { return };
        if twin.would_begin_with_bootstrap(&message) {
            message.commit = 0;
        }

        let raft = &twin.raw.raft;
        if raft.state == StateRole::Leader && node.core.vitals().role != Role::Leader {
            // This message deposed the core. raft-rs tells the next leader its commit index, and the twin's may be
            // higher, so the two would diverge. The twin therefore restarts with the core's commit index.
            let (term, vote, commit) = (raft.term, raft.vote, node.observed_commit);
            self.begin(node, HardState { term, vote, commit, ..HardState::default() });
        }
        self.act(id, |raw| drop(raw.step(message))); // the core ignores these errors too
    }

    /// Time has passed for a leader.
    pub(super) fn ticked(&mut self, id: u64) {
        self.act(id, |raw| {
            raw.tick();
        });
    }

    /// A core was asked to campaign. A new term or role shows that it did; a repeated pre-vote changes neither.
    pub(super) fn campaigned(&mut self, id: u64, before: &Vitals, after: &Vitals) {
        let began = (before.term, before.role) != (after.term, after.role);
        if began || after.role == Role::PreCandidate {
            self.act(id, |raw| drop(raw.campaign()));
        }
    }

    /// A core begins to hand leadership over.
    pub(super) fn transfers(&mut self, id: u64, to: u64) {
        self.act(id, |raw| raw.transfer_leader(to));
    }

    /// A core has appended entries. If it leads, they are its own or forwarded proposals, and the twin proposes them
    /// too.
    pub(super) fn appended(&mut self, id: u64, entries: &[Entry]) {
        for entry in entries {
            let Some(twin) = self.twins.get_mut(&id) else { return };
            let raft = &twin.raw.raft;
            if raft.state == StateRole::Leader && entry.index > raft.raft_log.last_index() {
                twin.propose(entry);
                self.run(id);
            }
        }
    }

    /// A core has applied a conf change.
    pub(super) fn changed(&mut self, id: u64, entry: &Entry) {
        if entry.get_entry_type() == EntryType::EntryNormal {
            return;
        }
        if let Ok(Some(change)) = ChangeEntry::read(&convert::entry_view(entry)) {
            let change = convert::conf_change(&change);
            if let Some(twin) = self.twins.get_mut(&id) {
                twin.commit_at_conf_change = twin.raw.raft.raft_log.committed;
            }
            self.act(id, |raw| drop(raw.apply_conf_change(&change)));
        }
    }

    /// A core was told how far its state machine has come.
    pub(super) fn applied(&mut self, id: u64, index: u64) {
        self.act(id, |raw| {
            if index > raw.raft.raft_log.applied {
                raw.advance_apply_to(index);
            }
        });
    }

    /// Compares a core with its twin. The error describes a forbidden difference.
    pub(super) fn compare(&mut self, node: &Node) -> Result<(), String> {
        let id = node.id;
        if !node.core.is_participating() {
            self.ended(id);
        }
        let Some(twin) = self.twins.get(&id) else { return Ok(()) };

        let raft = &twin.raw.raft;
        let vitals = node.core.vitals();
        let matched: BTreeMap<u64, u64> = match raft.state {
            StateRole::Leader => raft.prs().iter().map(|(id, held)| (*id, held.matched)).collect(),
            _ => BTreeMap::new(),
        };
        let mut peers = matched;
        peers.remove(&id);
        let last = node.core.log_bounds().1;
        let ours = (vitals.term, vitals.role, vitals.leader, last, node.core.matched_peers());
        let log = &raft.raft_log;
        let theirs = (raft.term, raft.state.into(), raft.leader_id, log.last_index(), peers);

        if ours != theirs {
            return Err(format!(
                "term, role, leader, last index and what followers hold are {ours:?}, \
                 in a synchronous loop {theirs:?}"
            ));
        }

        let (ours, theirs) = (vitals.commit, log.committed);
        // The core may learn of the twin's commits of an earlier term only when it commits in this term.
        let in_this_term = log.term(theirs).is_ok_and(|term| term == raft.term);
        let after_conf_change = theirs > twin.commit_at_conf_change;
        let leads = vitals.role == Role::Leader;
        let idle = node.unreported().next().is_none();
        let must_be_equal = !leads || (idle && in_this_term && after_conf_change);
        if ours > theirs || (must_be_equal && ours != theirs) {
            return Err(format!("has committed {ours}, a synchronous loop {theirs}"));
        }

        self.comparisons.equal += u64::from(leads && must_be_equal);
        self.comparisons.behind += u64::from(ours < theirs);
        Ok(())
    }

    /// Compares the entries that the twins of running cores have committed with those of the cluster.
    pub(super) fn check_committed(&self, witness: &mut Witness) {
        for (id, entries) in &self.committed {
            for (&index, &term) in entries {
                if let Some(other) = witness.committed_term(index).filter(|other| *other != term) {
                    witness.violation(format!(
                        "beside {id} a synchronous loop committed {term}/{index}, and the cluster {other}/{index}"
                    ));
                }
            }
        }
    }
}
