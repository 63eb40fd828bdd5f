//! Reports of the node's own threads.

use std::sync::Arc;

use oarlock_core::bootstrap::Unwelcome;
use oarlock_core::driver::ready_loop::{self, Driver};
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::util::hex::Hex;
use oarlock_core::{NodeEnd, NodeError};
use oarlock_logstore::SnapshotMark;
use oarlock_wire::SnapshotHead;

use super::Node;
use crate::driver::apply::handoff::ApplyJob;
use crate::driver::disk::writer::WriteJob;
use crate::driver::inbox::input::Control;
use crate::log;

impl Node {
    pub(super) fn on_control(&mut self, control: Control) -> Result<(), NodeError> {
        match control {
            Control::Persisted { number } => self.persisted(number),
            Control::WriteFailed(error) => return Err(error.into()),
            Control::Fetched { fetch, entries } => {
                if fetch.is_to_apply() {
                    self.backlog.reading = None;
                }
                self.core.handle_fetched(fetch, entries)?;
            }
            Control::Applied { index, bytes } => {
                self.backlog.note_applied(bytes);
                self.core.handle_applied(index);
                self.publish();
                self.answer_reads();
            }
            Control::Restored { mark, head, announcement } => {
                self.submit(WriteJob::RestoreEnded(mark.index))?;
                self.restored(*mark, *head, announcement)?;
            }
            Control::FirstRestoreEnded { index } => self.submit(WriteJob::RestoreEnded(index))?,
            Control::Members { entry, reply } => {
                ready_loop::apply_members(self, *entry, |node, members| {
                    node.publish_levels();
                    // The channel holds the only answer; an error means that the apply loop has ended.
                    let _ = reply.try_send(members);
                })?;
            }
            Control::SnapshotTaken { mark, announcement } => {
                let sent = self.out.snapshots.oldest();
                let compactor = &mut self.compaction.compactor;
                compactor.snapshot_written(&mut self.core, *mark, announcement, sent)?;
                self.begin_compaction_tasks()?;
            }
            Control::SnapshotFailed => self.snapshot_failed(),
            Control::SnapshotAbandoned => self.snapshot_abandoned(),
            Control::SnapshotDamaged { index } => self.snapshot_damaged(index),
            Control::SnapshotLost { index } => self.snapshot_lost(index),
            Control::Marked { mark, announcement } => {
                fail_point!("raftAfterMarkSnap", self.shared.id);
                let sent = self.out.snapshots.oldest();
                let compactor = &mut self.compaction.compactor;
                compactor.snapshot_marked(&mut self.core, *mark, announcement, sent)?;
                self.begin_compaction_tasks()?;
            }
            Control::Reconfigured => self.reconfigured(),
            Control::SnapshotSent { to, index, ok } => self.snapshot_sent(to, index, ok),
            Control::SnapshotArrived { from, message, reply } => {
                fail_point!("raftBeforeStepSnap", self.shared.id);
                let taken = self.core.handle_snapshot(from, *message); // its file is complete (O25)
                fail_point!("raftAfterStepSnap", self.shared.id);
                // It has room for the answer; an error means that the transport no longer waits.
                let _ = reply.try_send(taken);
            }
            Control::Fingerprint { index, value } => self.on_fingerprint(index, value),
            Control::MemberLists(answers) => self.add_discovered_peers(&answers),
            Control::Unwelcome(reason) => self.on_unwelcome(reason)?,
            Control::Failed(error) => self.ending.end(NodeEnd::Failed(error)),
            Control::Hello { peer, hello } => self.core.handle_hello(peer, &hello),
            Control::Committed { index, term } => self.core.handle_committed(index, term),
            Control::LowIncarnation { needed } => {
                if self.core.is_participating() {
                    self.submit(WriteJob::Incarnation(needed))?; // so that no proposal id is used twice (O22)
                }
            }
            Control::Stop { transfer_until } => self.on_stop(transfer_until),
        }
        Ok(())
    }

    fn reconfigured(&mut self) {
        self.settings = self.shared.settings.lock().clone();
        self.core.reconfigure(&self.settings);
        self.compaction.compactor.settings = self.settings.clone();
        self.tell_apply(ApplyJob::Reconfigured);
    }

    fn snapshot_sent(&mut self, to: u64, index: u64, ok: bool) {
        let is_report_due = self.out.snapshots.ended(to, index, ok, self.shared.now());
        if is_report_due {
            fail_point!("raftBeforeReportSnap", self.shared.id);
            self.core.handle_snapshot_sent(to, ok); // raft-rs hears of every transfer's end (O10)
            fail_point!("raftAfterReportSnap", self.shared.id);
        }
    }

    fn on_unwelcome(&mut self, reason: Unwelcome) -> Result<(), NodeError> {
        log::error!(
            "member {:x} stops, because the other members object: {reason}",
            self.shared.id
        );
        self.listens_until = None; // so a refused founder never campaigns (M9)
        if let Unwelcome::DirectoryVerdict { verdict, .. } = reason {
            self.submit(WriteJob::DirectoryVerdict(verdict))?; // a verdict outlasts a restart (M19)
        }

        if matches!(reason, Unwelcome::Removed { .. }) {
            self.removal_reported();
        } else {
            self.ending.end(NodeEnd::Failed(Arc::new(reason.into())));
        }
        Ok(())
    }

    fn restored(
        &mut self,
        mark: SnapshotMark,
        head: SnapshotHead,
        announcement: bytes::Bytes,
    ) -> Result<(), NodeError> {
        let index = mark.index;
        self.backlog.is_restoring = false;
        log::info!(
            id:% = Hex(self.shared.id), index;
            "the state was replaced by the leader's snapshot of entry {index}"
        );

        let sent = self.out.snapshots.oldest();
        self.compaction.compactor.restored(&mut self.core, mark, head, announcement, sent);

        self.publish_levels();
        self.on_events()?;
        self.publish();
        self.answer_reads();

        self.begin_compaction_tasks()?;
        self.shared.subscribers.update(|now| now.snapshot_installed = index);
        Ok(())
    }
}
