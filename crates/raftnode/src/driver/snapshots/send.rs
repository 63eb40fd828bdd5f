//! Sends snapshots to followers.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Instant;

use oarlock_core::util::chain::Chain;
use oarlock_core::util::hex::Hex;
use oarlock_logstore::{SnapshotError, SnapshotId};
use oarlock_transport::Transport;
use oarlock_wire::{self as wire, SnapshotHead};
use raft::eraftpb::Message;

use super::pause;
use crate::driver::inbox::input::Control;
use crate::driver::state::NodeState;
use crate::log;

/// The largest number of snapshots that are sent at the same time (O10), as in etcd.
const MAX_IN_FLIGHT: usize = 16;

/// The snapshots that are being sent.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshots {
    /// How many are being sent, by index.
    indexes: BTreeMap<u64, usize>,
    /// Members whose last snapshots were not delivered.
    failed: BTreeMap<u64, SendFailures>,
}

/// Snapshots to one member that were not delivered.
#[derive(Debug)]
struct SendFailures {
    /// How many in a row.
    times: u32,
    /// When to report the last failure to raft, if it is not reported yet.
    report_at: Option<Instant>,
}

impl OutgoingSnapshots {
    /// The index of the oldest snapshot that is being sent. The entries after it must stay in the log (O26).
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.indexes.keys().next().copied()
    }

    /// Counts another snapshot in flight, and returns whether that is within the limit.
    fn begin(&mut self, index: u64) -> bool {
        *self.indexes.entry(index).or_default() += 1;
        self.indexes.values().sum::<usize>() <= MAX_IN_FLIGHT
    }

    /// Sending a snapshot to `to` has ended. Returns whether to report that to raft now. After a reported failure, raft
    /// sends the whole snapshot again. So the first failure is reported at once, and further ones after a growing
    /// pause: see [`due`](Self::due).
    pub(crate) fn ended(&mut self, to: u64, index: u64, ok: bool, now: Instant) -> bool {
        self.forget(index);
        if ok {
            self.failed.remove(&to);
            return true;
        }

        let failed = self.failed.entry(to).or_insert(SendFailures { times: 0, report_at: None });
        failed.report_at = (failed.times > 0).then(|| now + pause(failed.times));
        failed.times = failed.times.saturating_add(1);
        failed.report_at.is_none()
    }

    /// The members whose failed snapshots have to be reported to raft now.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<u64> {
        let mut due = Vec::new();
        for (to, failed) in &mut self.failed {
            if failed.report_at.is_some_and(|at| at <= now) {
                failed.report_at = None;
                due.push(*to);
            }
        }
        due
    }

    /// When the next failure has to be reported.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.failed.values().filter_map(|failed| failed.report_at).min()
    }

    fn forget(&mut self, index: u64) {
        if let Some(count) = self.indexes.get_mut(&index) {
            *count -= 1;
            if *count == 0 {
                self.indexes.remove(&index);
            }
        }
    }

    /// Starts to send the snapshot of a `MsgSnapshot`. Its outcome is always reported as [`Control::SnapshotSent`],
    /// even if it is not sent at all (O10): until then raft-rs does not replicate to the follower.
    pub(crate) fn send(
        &mut self,
        shared: &Arc<NodeState>,
        transport: &dyn Transport,
        message: &Message,
    ) {
        let to = message.to;
        let name = shared.member_label(to);
        let index = message.get_snapshot().get_metadata().index;
        let term = message.get_snapshot().get_metadata().term;

        let has_capacity = self.begin(index);
        if let Some(failed) = self.failed.get_mut(&to) {
            failed.report_at = None; // raft waits for the new one
        }

        let mut report = SendReport { shared: Arc::clone(shared), to, index, ok: false };
        if !shared.gate.lock().may_carry(message) {
            log::warn!(
                id:% = Hex(shared.id), to:% = Hex(to), index;
                "a member cannot read the snapshot that it needs: upgrade it"
            );
            return;
        }
        if !has_capacity {
            log::warn!(
                id:% = Hex(shared.id), to:% = Hex(to), index;
                "member {name} has to wait for its snapshot: {MAX_IN_FLIGHT} others are being sent"
            );
            return;
        }

        let content = LazyContent {
            shared: Arc::clone(shared),
            id: SnapshotId { index, term },
            opened: None,
        };
        let announced = SnapshotHead::announced_len(message.get_snapshot().data.clone());
        let envelope = announced
            .map_err(|error| error.to_string())
            .and_then(|len| wire::encode_snapshot(message, len).map_err(|error| error.to_string()));
        let envelope = match envelope {
            Ok(envelope) => envelope,
            Err(error) => {
                log::error!(
                    id:% = Hex(shared.id), to:% = Hex(to), index, error:%;
                    "the snapshot of entry {index} cannot be sent to member {name}: {error}"
                );
                return;
            }
        };

        let bytes = envelope.len;
        log::info!(
            id:% = Hex(shared.id), to:% = Hex(to), index, bytes;
            "sending the snapshot of entry {index}, {bytes} bytes, to member {name}"
        );
        let done = Box::new(move |outcome: Result<(), oarlock_transport::SnapshotSendError>| {
            if let Err(error) = &outcome {
                let error = Chain(error);
                log::warn!(
                    id:% = Hex(report.shared.id), to:% = Hex(to), index, error:%;
                    "the snapshot of entry {index} was not delivered to member {name}; it is sent again if needed: \
                     {error}"
                );
            }
            report.ok = outcome.is_ok();
            drop(report);
        });
        transport.send_snapshot(envelope, Box::new(content), done);
    }
}

/// The content of a stored snapshot. The transport's thread opens it at the first read, because the node thread must
/// not wait for a disk (O12).
struct LazyContent {
    shared: Arc<NodeState>,
    id: SnapshotId,
    opened: Option<Box<dyn Read + Send>>,
}

impl LazyContent {
    /// Asks the node to replace the damaged snapshot, since each further attempt would fail in the same way (O48).
    fn report_damage(&self, error: &(dyn std::error::Error + 'static)) {
        let index = self.id.index;
        let me = self.shared.own_label();
        let error = Chain(error);
        log::error!(
            id:% = Hex(self.shared.id), index, error:%;
            "member {me} cannot read its snapshot of entry {index}, and writes a new one; check its disk: {error}"
        );
        self.shared.inbox.control(Control::SnapshotDamaged { index });
    }
}

/// Whether a failure to open a snapshot is the fault of its file. A lack of descriptors or memory passes by itself.
fn is_unreadable(error: &SnapshotError) -> bool {
    const EIO: i32 = 5; // on every Unix system
    let first: &(dyn std::error::Error + 'static) = error;
    let causes = std::iter::successors(Some(first), |cause| cause.source());
    let mut codes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
    matches!(error, SnapshotError::Corrupt { .. } | SnapshotError::NotFound(_))
        || codes.any(|code| code == EIO)
}

impl Read for LazyContent {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let content = match &mut self.opened {
            Some(content) => content,
            None => {
                let source = self.shared.snapshots.open(self.id).inspect_err(|error| {
                    if is_unreadable(error) {
                        self.report_damage(error);
                    }
                });
                self.opened.insert(source.map_err(io::Error::other)?.content)
            }
        };
        content.read(buf).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.report_damage(error);
            }
        })
    }
}

/// Reports the outcome when it is dropped, so that it is reported in every case.
struct SendReport {
    shared: Arc<NodeState>,
    to: u64,
    index: u64,
    ok: bool,
}

impl Drop for SendReport {
    fn drop(&mut self) {
        let Self { to, index, ok, .. } = *self;
        let counters = &self.shared.counters;
        let count = if ok { &counters.snapshots_sent } else { &counters.snapshots_send_failed };
        count.add(1);
        self.shared.inbox.control(Control::SnapshotSent { to, index, ok });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_io_error_at_the_opening_replaces_a_snapshot_and_a_lack_of_descriptors_does_not() {
        for (code, is_replaced) in [(5, true), (24, false)] {
            let of_file =
                SnapshotError::Io { op: "open", source: io::Error::from_raw_os_error(code) };
            assert_eq!(is_unreadable(&of_file), is_replaced, "O48");
            let of_store = SnapshotError::Io { op: "open", source: io::Error::other(of_file) };
            assert_eq!(is_unreadable(&of_store), is_replaced, "O48");
        }
    }

    #[test]
    fn so_many_snapshots_are_sent_at_once_and_no_more() {
        let mut snapshots = OutgoingSnapshots::default();
        for n in 0..MAX_IN_FLIGHT as u64 {
            assert!(snapshots.begin(5 + n % 3));
        }
        assert!(!snapshots.begin(9), "one too many");
        snapshots.forget(9); // as is reported at once
        assert_eq!(snapshots.oldest(), Some(5));
        snapshots.forget(5);
        assert!(snapshots.begin(9), "there is room again");
    }

    #[test]
    fn what_is_refused_again_and_again_is_sent_more_rarely() {
        let (mut snapshots, start) = (OutgoingSnapshots::default(), Instant::now());
        let at = |secs| start + Duration::from_secs(secs);
        assert!(snapshots.ended(2, 5, false, start), "raft may try again at once");
        assert!(!snapshots.ended(2, 5, false, start));
        assert_eq!(snapshots.next_due(), Some(at(1)));
        let due = snapshots.due(start);
        assert!(due.is_empty(), "{due:?}");
        assert_eq!((snapshots.due(at(1)), snapshots.next_due()), (vec![2], None));
        assert!(!snapshots.ended(2, 5, false, at(1)));
        assert_eq!(snapshots.next_due(), Some(at(3)), "twice as long");
        assert!(snapshots.ended(3, 5, false, at(1)), "another member has its own count");
        assert!(snapshots.ended(2, 5, true, at(4)));
        assert!(snapshots.due(at(100)).is_empty());
        assert!(snapshots.ended(2, 5, false, at(5)), "it begins anew");
    }
}
