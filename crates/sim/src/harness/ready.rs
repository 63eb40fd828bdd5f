//! The shipped ready loop on a node: each stage goes into a queue, from which a later step takes it.

use std::sync::Arc;

use oarlock_core::driver::ready_loop::{self, Driver};
use oarlock_core::{Core, Effects, Fetch, Held, Persist, ReadsConfirmed, Restore, RoleChange};
use raft::eraftpb::{Entry, Message};

use super::{Activity, Context, Error, Job, Node, Process, Write};

/// A core that is not idle after so many rounds is in an endless loop.
const MAX_ROUNDS: usize = 10_000;

/// A node during one call of the ready loop.
pub(super) struct Io<'a, 'b, P: Process> {
    pub(super) node: &'a mut Node<P>,
    cx: &'a mut Context<'b, P>,
    rounds: usize,
}

impl<'a, 'b, P: Process> Io<'a, 'b, P> {
    pub(super) const fn new(node: &'a mut Node<P>, cx: &'a mut Context<'b, P>) -> Self {
        Self { node, cx, rounds: 0 }
    }
}

impl<P: Process> Node<P> {
    /// Carries out the core's effects, until the core is idle.
    pub fn poll(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let io = &mut Io::new(self, cx);
        loop {
            P::notify(io.node, io.cx, Activity::Polling);
            io.node.recipients.follow(&io.node.core);
            let mut has_worked = ready_loop::drain(io)?;
            io.handle_events()?;
            while !P::defers_fetches(io.cx.env) {
                let has_fetched = io.node.make_fetch(0);
                let has_reported = io.node.report_fetch(0)?;
                if !has_fetched && !has_reported {
                    break;
                }
                has_worked = true;
            }
            if !has_worked {
                break;
            }
        }

        self.answer_reads(cx);
        P::notify(self, cx, Activity::Idle);
        Ok(())
    }
}

impl<P: Process> Driver for Io<'_, '_, P> {
    type Error = Error;
    type WriteHint = ();

    fn parts(&mut self) -> (&mut Core, &mut Held) {
        (&mut self.node.core, &mut self.node.held)
    }

    fn prepare(&mut self, effects: &mut Effects) {
        self.node.publish_levels(); // before anything is sent
        self.node.log.follow(&effects.persist);
        if effects.now.committed == Some(0) {
            self.cx.witness.violation(format!("{} publishes commit 0 (O28)", self.node.id));
        }
        P::notify(self.node, self.cx, Activity::Ready(effects));
    }

    // Front ends read role and vitals from the core itself.
    fn role_changed(&mut self, _: RoleChange) {}

    fn publish(&mut self) {}

    fn reads_confirmed(&mut self, reads: ReadsConfirmed) {
        for token in reads.tokens {
            if let Some(read) = self.node.reads.get_mut(&token) {
                read.confirmed = Some(reads.index);
            }
        }
    }

    fn is_apply_full(&self) -> bool {
        self.node.jobs.len() > P::MAX_JOBS
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        self.node.jobs.extend(entries.into_iter().map(Job::Entry));
    }

    fn restore(&mut self, restore: Restore) {
        self.node.jobs.push_back(Job::Restore(restore));
    }

    fn send_early(&mut self, messages: Vec<Message>) {
        self.node.send(messages, true, self.cx);
    }

    fn send(&mut self, messages: Vec<Message>) {
        self.node.send(messages, false, self.cx);
    }

    fn is_writing(&self) -> bool {
        self.node.unreported().next().is_some()
    }

    fn write(&mut self, persist: Persist, (): ()) -> Result<(), Error> {
        self.node.compactor.appended(&persist);
        self.node.largest_write = self.node.largest_write.max(persist.bytes());
        self.node.writes.push_back(Write::Stage(Arc::new(persist)));
        Ok(())
    }

    fn write_and_acknowledge(
        &mut self,
        persist: Persist,
        (): (),
        ack: Message,
    ) -> Result<(), Error> {
        self.node.acks.push_back((persist.number, ack));
        self.write(persist, ())
    }

    fn fetch(&mut self, fetch: Fetch) -> Result<(), Error> {
        self.node.fetches.push_back(fetch);
        Ok(())
    }

    fn handle_events(&mut self) -> Result<(), Error> {
        self.rounds += 1;
        if self.rounds > MAX_ROUNDS {
            return Err(Error::Violation("never comes to rest".into()));
        }
        while let Some(event) = self.node.core.poll_event() {
            self.node.on_event(event, self.cx)?;
        }
        Ok(())
    }
}
