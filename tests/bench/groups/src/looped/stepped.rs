//! The loop's three hosts in one thread, which does the work of all their threads by turns.

use std::{
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use raft_engine::{Engine, LogBatch};
use tokio::sync::oneshot;

use super::{
    network::{Inboxes, Outbox},
    raft_thread::{self, Committed, Event, RaftThread, Round},
    writer::{self, Write},
};
use crate::{
    callers::{HOSTS, Tallies, home, tallies},
    counts::{Mailbag, Stepped},
};

pub(crate) struct SteppedLoop(Vec<Host>);

struct Host {
    raft: RaftThread,
    round: Round,
    inboxes: Inboxes,
    events: Receiver<Event>,
    writes: Receiver<Write>,
    committed: Receiver<Vec<Committed>>,
    engine: Arc<Engine>,
    batch: LogBatch,
    sent: Arc<Mailbag>,
    applied: Tallies,
}

impl Host {
    fn new(id: u64, dir: &Path, groups: u64) -> Result<Self> {
        let engine = Arc::new(writer::open(&dir.join(id.to_string()), 0)?);
        let ((inbox, events), (to_writer, writes), (to_apply, committed)) =
            (channel(), channel(), channel());
        let sent = Arc::new(Mailbag::new());
        let outbox = Outbox::new(Arc::clone(&sent) as _);
        let raft = RaftThread::new(id, 1..=groups, &engine, outbox, to_writer, to_apply)?;
        let (inboxes, applied, round, batch) =
            (Inboxes(vec![inbox]), tallies(groups), Round::default(), LogBatch::default());
        Ok(Self { raft, round, inboxes, events, writes, committed, engine, batch, sent, applied })
    }

    /// Returns whether there was work.
    fn step(&mut self) -> Result<bool> {
        let mut has_worked = false;
        for event in self.events.try_iter() {
            has_worked |= self.raft.handle(event)?;
        }
        self.raft.finish(0, &mut self.round)?;
        raft_thread::apply(self.committed.try_iter(), &self.applied)?;
        let mut writes = self.writes.try_iter().peekable();
        if writes.peek().is_some() {
            writer::write_all(writes, &mut self.batch, &self.engine, &*self.sent, &self.inboxes)?;
        }
        Ok(has_worked)
    }
}

impl Stepped for SteppedLoop {
    type Answer = oneshot::Receiver<u64>;

    fn start(dir: &Path, groups: u64) -> Result<Self> {
        let hosts = HOSTS.into_iter().map(|id| Host::new(id, dir, groups));
        let mut this = Self(hosts.collect::<Result<_>>()?);
        let (reply, _answers) = channel();
        for host in &mut this.0 {
            host.raft.handle(Event::TakeLead(reply.clone()))?;
        }
        this.settle()?;
        Ok(this)
    }

    fn propose(&mut self, group: u64, data: Bytes) -> Self::Answer {
        let (caller, answer) = oneshot::channel();
        let inbox = self.0[home(group) as usize - 1].inboxes.of(group);
        let _ = inbox.send(Event::Propose { group, data, caller }); // shows in the answer
        answer
    }

    fn settle(&mut self) -> Result<()> {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for (at, from) in HOSTS.into_iter().enumerate() {
                is_busy |= self.0[at].step()?;
                is_busy |= self.0[at].sent.deliver(from, |to| &self.0[to as usize - 1].inboxes)?;
            }
        }
        Ok(())
    }

    fn output(mut answer: Self::Answer) -> Option<u64> {
        answer.try_recv().ok()
    }
}
