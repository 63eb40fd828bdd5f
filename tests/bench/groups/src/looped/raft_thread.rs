//! The thread that steps a share of a host's groups, in rounds, and never waits for the disk.
//!
//! A round takes all waiting events, and then the `Ready` of each group that they concern. It ends with one bundle for
//! each peer and lane, one task for the writer and one for the apply thread.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        mpsc::{Receiver, Sender},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use raft::{
    Config, RawNode, StateRole,
    eraftpb::{Entry, Message, MessageType},
};
use raft_engine::{Command, Engine};
use tokio::sync::oneshot;

use super::{
    network::{Bundles, Outbox},
    storage::Log,
    writer::Write,
};
use crate::{
    Entries,
    callers::{Tallies, home},
};

/// The defaults of our own groups, as is the election timeout of ten ticks.
const TICK: Duration = Duration::from_millis(100);
const COMPACTED_ENTRIES: u64 = 10_000;
/// The most events of a round, so that a stream of them delays no tick.
const ROUND_EVENTS: usize = 16_384;

/// Gets the state machine's output.
type Caller = oneshot::Sender<u64>;

pub(super) enum Event {
    Propose {
        group: u64,
        data: Bytes,
        caller: Caller,
    },
    Messages(Vec<(u64, Message)>),
    /// Each group with the number of a `Ready` that is durable.
    Persisted(Vec<(u64, u64)>),
    Unreachable(u64),
    /// Moves each leadership towards its home, and answers whether all are there.
    TakeLead(Sender<bool>),
    Stop,
}

/// A caller, and the entry that it waits for.
struct Proposal {
    index: u64,
    term: u64,
    caller: Caller,
}

/// A group's task for the apply thread.
pub(super) struct Committed {
    group: u64,
    entries: Vec<Entry>,
    proposals: Vec<Proposal>,
}

struct Group {
    id: u64,
    raw: RawNode<Log>,
    /// The proposals of this round.
    waiting: Vec<Entry>,
    callers: Vec<Caller>,
    proposals: VecDeque<Proposal>,
    /// The numbers of the last `Ready` that went to the writer, and of the last that came back.
    written: u64,
    persisted: u64,
    /// The last entry that this member has proposed to compact.
    compacting: u64,
    is_touched: bool,
}

pub(super) struct RaftThread {
    host: u64,
    /// By id; those of other threads are missing.
    groups: Vec<Option<Box<Group>>>,
    touched: Vec<u64>,
    outbox: Outbox,
    to_writer: Sender<Write>,
    to_apply: Sender<Vec<Committed>>,
}

/// What a round collects, besides the messages that wait for nothing.
#[derive(Default)]
pub(super) struct Round {
    write: Write,
    after_write: Bundles,
    committed: Vec<Committed>,
}

impl RaftThread {
    pub(super) fn new(
        host: u64,
        own: impl Iterator<Item = u64>,
        engine: &Arc<Engine>,
        outbox: Outbox,
        to_writer: Sender<Write>,
        to_apply: Sender<Vec<Committed>>,
    ) -> Result<Self> {
        let config = Config {
            id: host,
            election_tick: 10,
            heartbeat_tick: 1,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 512,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..Config::default()
        };
        let (logger, mut groups) = (slog::Logger::root(slog::Discard, slog::o!()), Vec::new());
        for id in own {
            groups.resize_with(id as usize, || None);
            groups.push(Some(Box::new(Group {
                id,
                raw: RawNode::new(&config, Log::new(id, engine), &logger)?,
                waiting: Vec::new(),
                callers: Vec::new(),
                proposals: VecDeque::new(),
                written: 0,
                persisted: 0,
                compacting: 0,
                is_touched: false,
            })));
        }
        Ok(Self { host, groups, touched: Vec::new(), outbox, to_writer, to_apply })
    }

    /// Runs as the host's raft thread `number`, until [`Event::Stop`].
    pub(super) fn run(mut self, number: usize, inbox: &Receiver<Event>) -> Result<()> {
        let (mut next_tick, mut round) = (Instant::now() + TICK, Round::default());
        loop {
            let first = inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now()));
            for event in first.into_iter().chain(inbox.try_iter().take(ROUND_EVENTS)) {
                if !self.handle(event)? {
                    return Ok(());
                }
            }
            let now = Instant::now();
            if now >= next_tick {
                self.touch_all(Group::tick);
                next_tick = (next_tick + TICK).max(now + TICK / 2);
            }
            self.finish(number, &mut round)?;
        }
    }

    /// Returns whether the thread goes on.
    pub(super) fn handle(&mut self, event: Event) -> Result<bool> {
        match event {
            Event::Propose { group, data, caller } => {
                let group = self.touch(group)?;
                group.waiting.push(Entry { data, ..Entry::default() });
                group.callers.push(caller);
            }
            Event::Messages(messages) => {
                for (group, message) in messages {
                    let _ = self.touch(group)?.raw.step(message); // as if it were lost
                }
            }
            Event::Persisted(readies) => {
                for (group, ready) in readies {
                    let group = self.touch(group)?;
                    group.persisted = ready;
                    group.raw.on_persist_ready(ready);
                }
            }
            Event::Unreachable(peer) => {
                self.touch_all(|it| it.raw.report_unreachable(peer));
            }
            Event::TakeLead(reply) => {
                let (host, mut is_done) = (self.host, true);
                self.touch_all(|group| is_done &= group.take_lead(host));
                reply.send(is_done)?;
            }
            Event::Stop => return Ok(false),
        }
        Ok(true)
    }

    fn touch(&mut self, id: u64) -> Result<&mut Group> {
        let group = self.groups.get_mut(id as usize).and_then(Option::as_mut);
        let group = group.ok_or("a group of another thread")?;
        if !std::mem::replace(&mut group.is_touched, true) {
            self.touched.push(id);
        }
        Ok(group)
    }

    fn touch_all(&mut self, mut action: impl FnMut(&mut Group)) {
        for group in self.groups.iter_mut().flatten() {
            action(group);
            if !std::mem::replace(&mut group.is_touched, true) {
                self.touched.push(group.id);
            }
        }
    }

    pub(super) fn finish(&mut self, number: usize, round: &mut Round) -> Result<()> {
        for id in self.touched.drain(..) {
            let Some(group) = &mut self.groups[id as usize] else { continue };
            group.is_touched = false;
            group.propose()?;
            if group.raw.has_ready() {
                group.on_ready(&mut self.outbox.bundles, round)?;
            }
        }
        self.outbox.flush();
        round.write.envelopes = round.after_write.take();
        if !round.write.readies.is_empty() || !round.write.envelopes.is_empty() {
            round.write.thread = number;
            self.to_writer.send(std::mem::take(&mut round.write)).map_err(|_| "no writer")?;
        }
        if !round.committed.is_empty() {
            self.to_apply.send(std::mem::take(&mut round.committed)).map_err(|_| "no apply")?;
        }
        Ok(())
    }
}

impl Group {
    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The last entry that all members have, as far as the leader knows.
    fn replicated(&self) -> u64 {
        self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0)
    }

    fn take_lead(&mut self, host: u64) -> bool {
        let (home, raft) = (home(self.id), &self.raw.raft);
        if home == host && raft.leader_id == 0 && raft.state == StateRole::Follower {
            let _ = self.raw.campaign(); // the caller asks again
        } else if home != host && self.is_leader() {
            self.raw.transfer_leader(home);
        }
        self.raw.raft.leader_id == home
    }

    /// Compaction is an entry, as TiKV's `CompactLog`: its context is the last index to remove.
    fn tick(&mut self) {
        self.raw.tick();
        if self.is_leader() && self.replicated() >= self.compacting + COMPACTED_ENTRIES {
            self.compacting = self.replicated();
            let _ = self.raw.propose(self.compacting.to_le_bytes().into(), Vec::new()); // or the next one
        }
    }

    /// Appends the proposals of this round in one step, so that they share their messages.
    fn propose(&mut self) -> Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let entries = std::mem::take(&mut self.waiting).into();
        if !self.is_leader() {
            self.callers.clear();
            return Ok(());
        }
        let raft = &mut self.raw.raft;
        let (first, term) = (raft.raft_log.last_index() + 1, raft.term);
        let msg_type = MessageType::MsgPropose;
        raft.step(Message { msg_type, from: raft.id, entries, ..Message::default() })?;
        let callers = self.callers.drain(..).zip(first..);
        self.proposals.extend(callers.map(|(caller, index)| Proposal { index, term, caller }));
        Ok(())
    }

    fn on_ready(&mut self, at_once: &mut Bundles, round: &mut Round) -> Result<()> {
        let mut ready = self.raw.ready();
        let number = ready.number();
        at_once.add(self.id, ready.messages())?; // a leader replicates while it writes
        // A change of the commit index alone waits for the group's next write.
        if ready.must_sync() {
            let batch = &mut round.write.batch;
            batch.add_entries::<Entries>(self.id, ready.entries())?;
            batch.put_message(self.id, b"s".into(), &self.raw.raft.hard_state())?;
            self.raw.mut_store().append(ready.take_entries());
            round.write.readies.push((self.id, number));
            self.written = number;
        }
        let is_durable = self.written == self.persisted;
        let bundles = if is_durable { at_once } else { &mut round.after_write };
        bundles.add(self.id, ready.persisted_messages())?;
        let entries = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        if is_durable {
            self.raw.on_persist_ready(number);
        }

        // raft-rs hands out only entries that are durable here.
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        for context in entries.iter().filter_map(|entry| entry.context.first_chunk()) {
            let index = u64::from_le_bytes(*context);
            self.raw.mut_store().compacted = index;
            round.write.batch.add_command(self.id, Command::Compact { index: index + 1 });
        }
        let answered = self.proposals.partition_point(|proposal| proposal.index <= last);
        let proposals = self.proposals.drain(..answered).collect();
        round.committed.push(Committed { group: self.id, entries, proposals });
        self.raw.advance_apply_to(last);
        let needless = if self.is_leader() { last.min(self.replicated()) } else { last };
        self.raw.mut_store().evict(needless);
        Ok(())
    }
}

/// The apply thread. A caller whose entry was replaced gets no answer.
pub(super) fn apply(rounds: impl Iterator<Item = Vec<Committed>>, applied: &Tallies) -> Result<()> {
    for Committed { group, entries, proposals } in rounds.flatten() {
        let mut proposals = proposals.into_iter().peekable();
        for entry in &entries {
            let proposal = proposals.next_if(|proposal| proposal.index == entry.index);
            if !entry.data.is_empty() {
                let output = applied[group as usize - 1].add(&entry.data);
                if let Some(proposal) = proposal.filter(|proposal| proposal.term == entry.term) {
                    let _ = proposal.caller.send(output); // the caller may have given up
                }
            }
        }
    }
    Ok(())
}
