//! Passes batches of entries through raft-rs without work that it would repeat for each entry.
//!
//! Both functions change public fields of raft-rs for a moment. They skip none of its checks, and the tests show that
//! they give the same messages and entries as the plain calls.

use oarlock_logstore::convert;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{NO_LIMIT, Raft, RawNode, Ready, Storage};

use crate::effects::entry_bytes;

/// The length from which a batch is moved, not cloned. A move leaves a clone of the last entry in a new list.
const MIN_MOVED: usize = 3;

/// Proposes `entries` on a leader.
///
/// raft-rs computes the encoded size of each entry for each follower, to keep a message within its limit. It need not,
/// if the messages can only hold this batch, and the batch is within the limit by a generous estimate.
pub(super) fn propose<S: Storage>(raft: &mut Raft<S>, entries: Vec<Entry>) -> raft::Result<()> {
    let first = raft.raft_log.last_index() + 1;
    let limit = raft.max_msg_size;
    let sends_earlier_entries = raft.prs().iter().any(|(id, progress)| {
        *id != raft.id && progress.next_idx != first && !progress.is_paused()
    });
    if !sends_earlier_entries && entries.iter().map(entry_bytes).sum::<u64>() <= limit {
        raft.max_msg_size = NO_LIMIT;
    }

    let mut message = Message { from: raft.id, ..Message::default() };
    message.set_msg_type(MessageType::MsgPropose);
    message.set_entries(convert::list_to_raft(entries));
    let stepped = raft.step(message);

    raft.max_msg_size = limit;
    stepped
}

/// Returns the next Ready, and its entries.
///
/// `RawNode::ready` clones the unstable entries, and advancing drops the originals. Both need only the last entry, so
/// the others are moved out before. raft-rs looks for those in its storage from then on: append them there before it
/// reads an entry or a term.
pub(super) fn take_ready<S: Storage>(raw: &mut RawNode<S>) -> (Ready, Vec<Entry>) {
    let unstable = &mut raw.raft.raft_log.unstable;
    let last = unstable.entries.last().filter(|_| unstable.entries.len() >= MIN_MOVED).cloned();
    let moved = last.map(|last| {
        unstable.offset = last.index;
        std::mem::replace(&mut unstable.entries, vec![last])
    });

    let mut ready = raw.ready();
    let entries = moved.unwrap_or_else(|| ready.take_entries());
    (ready, entries)
}

#[cfg(test)]
mod tests;
