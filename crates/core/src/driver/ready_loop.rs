//! The ready loop: carries out the stages of each Ready in order.
//!
//! [`Core::poll_effects`], in `core/ready.rs`, takes the Ready from raft-rs. A [`Driver`] supplies the I/O, as
//! `ready_io.rs` does in `oarlock-raftnode`.
//!
//! The writer itself sends a response that accepts new entries, straight after their sync. It does so only while no
//! snapshot, change of role, unapplied membership change or earlier message is pending. All other messages wait for the
//! node's loop. If the term changes during the write, the response still leaves, like any message that the network
//! delays. The writer queues its report before it sends the response, and the loop takes reports before messages (O7,
//! O16).

use oarlock_logstore::LogError;
use oarlock_wire::is_acknowledgement;
use raft::eraftpb::{Entry, Message};

use super::apply::MembersEntry;
use crate::util::failpoint::fail_point;
use crate::{
    AfterPersist, Core, Effects, Fetch, Held, MembersApplied, Persist, ReadsConfirmed, Restore,
    RoleChange,
};

/// The I/O of a node: threads and sockets, or a simulation of them.
///
/// No method waits for a disk or a peer. A driver reports finished writes to [`persisted`], in order.
pub trait Driver {
    /// An error that ends the node.
    type Error: From<LogError>;
    /// The value that [`prepare`](Self::prepare) passes to [`write`](Self::write) for the same Ready.
    type WriteHint;

    /// The core, and the messages that wait for a write or for a conf change.
    fn parts(&mut self) -> (&mut Core, &mut Held);
    /// Sees each Ready before any of its stages is carried out.
    fn prepare(&mut self, effects: &mut Effects) -> Self::WriteHint;
    /// Publishes a new role, term or leader.
    fn role_changed(&mut self, change: RoleChange);
    /// Publishes the commit index and the other vitals.
    fn publish(&mut self);
    /// These reads may be answered once their index is applied.
    fn reads_confirmed(&mut self, reads: ReadsConfirmed);
    /// Whether the apply loop is too far behind for more entries.
    fn is_apply_full(&self) -> bool;
    /// Hands committed entries to the apply loop.
    fn apply(&mut self, entries: Vec<Entry>);
    /// Hands a leader's snapshot to the apply loop.
    fn restore(&mut self, restore: Restore);
    /// Sends the messages of a leader that need not wait for its write.
    fn send_early(&mut self, messages: Vec<Message>) {
        self.send(messages);
    }
    /// Sends messages, after [`prune_messages`](crate::prune_messages).
    fn send(&mut self, messages: Vec<Message>);
    /// Whether a write is not reported to [`persisted`] yet.
    fn is_writing(&self) -> bool;
    /// Begins a write, behind all earlier ones.
    fn write(&mut self, persist: Persist, hint: Self::WriteHint) -> Result<(), Self::Error>;
    /// As [`write`](Self::write), and the writer sends `ack` as soon as the write is durable. It queues its report
    /// first, so that the core gets that before any answer to `ack`. By default `ack` waits for the report.
    fn write_and_acknowledge(
        &mut self,
        persist: Persist,
        hint: Self::WriteHint,
        ack: Message,
    ) -> Result<(), Self::Error> {
        self.parts().1.hold(AfterPersist::new(persist.number, vec![ack]));
        self.write(persist, hint)
    }
    /// Begins a read of the log.
    fn fetch(&mut self, fetch: Fetch) -> Result<(), Self::Error>;
    /// Handles all events that [`Core::poll_event`] has.
    fn handle_events(&mut self) -> Result<(), Self::Error>;
}

fn core(driver: &mut impl Driver) -> &mut Core {
    driver.parts().0
}

/// Carries out the core's effects until there are none. Returns whether there were any.
///
/// # Errors
/// Any error ends the node, because a Ready cannot be asked for again.
pub fn drain<D: Driver>(driver: &mut D) -> Result<bool, D::Error> {
    let mut has_worked = false;
    loop {
        let is_apply_full = driver.is_apply_full();
        core(driver).hold_apply(is_apply_full);
        if let Some(stage) = core(driver).poll_apply() {
            driver.publish(); // no entry is answered before its commit index is published (O24)
            hand_to_apply(driver, stage.entries);
        } else if let Some(effects) = core(driver).poll_effects()? {
            carry_out(driver, effects)?;
            driver.handle_events()?;
        } else {
            break;
        }
        has_worked = true;
    }

    while let Some(fetch) = core(driver).poll_fetch() {
        driver.fetch(fetch)?; // the loop never waits for the disk (O12)
    }
    Ok(has_worked)
}

/// Carries out the stages of one Ready, in order.
fn carry_out<D: Driver>(driver: &mut D, mut effects: Effects) -> Result<(), D::Error> {
    let id = core(driver).id();
    let hint = driver.prepare(&mut effects);
    let ack = take_writers_ack(driver, &mut effects);
    let Effects { now, persist, after_persist, apply } = effects;

    if let Some(role) = now.role {
        fail_point!("raftBeforePublishRole", id);
        driver.role_changed(role); // the role comes first (O1)
        fail_point!("raftAfterPublishRole", id);
    }
    driver.publish(); // the commit index, before its entries are applied (O28)
    if let Some(reads) = now.reads {
        driver.reads_confirmed(reads);
    }

    // Callers wait for these entries, and an earlier write has made them durable (O3).
    hand_to_apply(driver, apply.entries);
    if !now.messages.is_empty() {
        fail_point!("raftBeforeLeaderSend", id);
        driver.send_early(now.messages); // only a leader sends before its write (O4)
        fail_point!("raftAfterLeaderSend", id);
    }

    driver.parts().1.hold(after_persist); // followers send after their write (O7)
    if persist.is_empty() && !driver.is_writing() {
        persisted(driver, persist.number);
        return Ok(());
    }
    match ack {
        Some(ack) => driver.write_and_acknowledge(persist, hint, ack),
        None => driver.write(persist, hint),
    }
}

/// Takes a follower's acknowledgement of new entries out of a Ready, if it waits only for their sync (O7). The last
/// acknowledgement supersedes earlier ones in the same Ready.
fn take_writers_ack(driver: &mut impl Driver, effects: &mut Effects) -> Option<Message> {
    let Effects { now, persist, after_persist, .. } = effects;
    let (core, held) = driver.parts();
    let &Message { to, term, .. } = after_persist.messages.last()?;

    let is_plain = !persist.entries.is_empty()
        && after_persist
            .messages
            .iter()
            .all(|message| is_acknowledgement(message) && message.to == to && message.term == term)
        && held.is_empty()
        && after_persist.await_change.is_none()
        && now.role.is_none()
        && !core.installing()
        && !core.gone().contains(&to);
    if !is_plain {
        return None;
    }
    after_persist.messages.drain(..).max_by_key(|ack| ack.index)
}

fn hand_to_apply(driver: &mut impl Driver, entries: Vec<Entry>) {
    if !entries.is_empty() {
        let id = core(driver).id();
        fail_point!("raftBeforeApply", id);
        driver.apply(entries);
        fail_point!("raftAfterApply", id);
    }
}

/// The writes up to `number` are durable. Tells raft-rs, and only then releases what waited for them.
pub fn persisted(driver: &mut impl Driver, number: u64) {
    let id = core(driver).id();
    fail_point!("raftBeforeAdvance", id);
    core(driver).handle_persisted(number); // before any answer can arrive (O16)
    fail_point!("raftAfterAdvance", id);
    release(driver);
}

/// Applies an entry that changes the members, for an apply loop that has reached it. Passes the result to `reply`, and
/// then releases the messages that waited for a conf change.
///
/// # Errors
/// Those of [`Driver::handle_events`].
pub fn apply_members<D: Driver>(
    driver: &mut D,
    entry: MembersEntry,
    reply: impl FnOnce(&mut D, MembersApplied),
) -> Result<(), D::Error> {
    let members = entry.apply_to(core(driver));
    driver.handle_events()?; // the transport learns of the change before the state machine does
    reply(driver, members);
    release(driver); // messages may have waited for this change (O7)
    Ok(())
}

fn release(driver: &mut impl Driver) {
    let (core, held) = driver.parts();
    if held.is_empty() {
        return;
    }

    let id = core.id();
    let mut messages = Vec::new();
    let mut restores = Vec::new();
    while let Some(mut stage) = held.pop_due(core.acknowledged(), core.change_applied()) {
        restores.extend(stage.restore);
        if messages.is_empty() {
            messages = stage.messages;
        } else {
            messages.append(&mut stage.messages);
        }
    }

    for restore in restores {
        driver.restore(restore);
    }
    if !messages.is_empty() {
        fail_point!("raftBeforeFollowerSend", id);
        driver.send(messages);
        fail_point!("raftAfterFollowerSend", id);
    }
}
