//! A follower's acknowledgement of entries, which the writer sends straight after its sync (O7).
//!
//! That saves an iteration of the node's loop. The ready loop decides which acknowledgements may leave this way, so
//! threads, hosts and simulators share the rule.

use std::mem::take;
use std::sync::atomic::Ordering;

use oarlock_core::util::failpoint::fail_point;
use raft::eraftpb::{Message, MessageType};

use crate::driver::peers::outbox::sendable;
use crate::driver::state::NodeState;

/// A `MsgAppendResponse`, packed so that it usually holds no heap memory while it waits for the sync.
#[derive(Debug)]
pub(crate) struct Ack {
    to: u64,
    from: u64,
    term: u64,
    /// The last entry that it acknowledges.
    index: u64,
    commit: u64,
    history: u64,
    /// The other fields, if any of them is set.
    rest: Option<Box<Message>>,
}

fn blank_response() -> Message {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppendResponse);
    message
}

impl Ack {
    pub(crate) fn new(mut message: Message) -> Self {
        Self {
            to: take(&mut message.to),
            from: take(&mut message.from),
            term: take(&mut message.term),
            index: take(&mut message.index),
            commit: take(&mut message.commit),
            history: take(&mut message.deprecated_priority),
            rest: if message == blank_response() { None } else { Some(Box::new(message)) },
        }
    }

    fn into_message(self) -> Message {
        let Self { to, from, term, index, commit, history, rest } = self;
        let rest = rest.map_or_else(blank_response, |rest| *rest);
        Message { to, from, term, index, commit, deprecated_priority: history, ..rest }
    }

    /// Records that the entries are durable. Call it before the write's report is queued, because the node may reset
    /// the recorded index when it handles that report.
    pub(super) fn note_durable(&self, shared: &NodeState) {
        shared.acknowledged_by_writer.fetch_max(self.index, Ordering::SeqCst);
    }

    /// Sends the acknowledgement. Call it after the write's report is queued (O16).
    pub(crate) fn send(self, shared: &NodeState) {
        fail_point!("raftBeforeWriterSend", shared.id);
        if let Some(transport) = shared.transport.get()
            && let Some(envelope) =
                sendable(shared, oarlock_wire::into_envelope(self.into_message()))
        {
            transport.send(vec![envelope]);
        }
        fail_point!("raftAfterWriterSend", shared.id);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::Arc;
    use std::time::Instant;

    use oarlock_core::bootstrap::{Boot, boot};
    use oarlock_core::{Config, NoObserver};
    use oarlock_logstore::{MemSnapshots, MemStore, convert};
    use oarlock_membership::{Cluster, Levels};
    use oarlock_transport::{
        Envelope, Handler, PeerError, SnapshotDone, SnapshotEnvelope, Stats, Transport,
    };
    use oarlock_wire::Hello;
    use oarlock_wire::levels::LevelGate;
    use parking_lot::Mutex;

    use super::*;
    use crate::driver::disk::hosted::HostedWriter;
    use crate::driver::disk::writer::WriteJob;
    use crate::driver::inbox::Urgency;
    use crate::driver::peers::handler::PeerHandler;
    use crate::driver::state::NodeOptions;

    /// Records for each send whether a report waits in the node's inbox, and where the node's hello says its log ends.
    struct Spy(Arc<NodeState>, Mutex<Vec<(bool, u64)>>);

    impl Transport for Spy {
        fn send(&self, _: Vec<Envelope>) {
            let hello = Hello::decode(PeerHandler::new(Arc::clone(&self.0)).hello(2));
            self.1.lock().push((self.0.inbox.has_reports(), hello.expect("a hello").last_index));
        }

        fn send_snapshot(&self, _: SnapshotEnvelope, _: Box<dyn Read + Send>, _: SnapshotDone) {}

        fn add_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
            Ok(())
        }

        fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
            Ok(())
        }

        fn remove_peer(&self, _: u64) {}

        fn active_since(&self, _: u64) -> Option<Instant> {
            None
        }

        fn pause(&self) {}

        fn resume(&self) {}

        fn stop(&self) {}

        fn stats(&self) -> Stats {
            Stats::default()
        }
    }

    #[test]
    fn packing_keeps_every_field_and_boxes_only_rare_ones() {
        let mut usual = Message { to: 1, from: 2, term: 3, index: 4, ..blank_response() };
        (usual.commit, usual.deprecated_priority) = (5, 6);
        let with_context = Message { context: convert::to_raft("a".into()), ..usual.clone() };
        let with_hint = Message { reject_hint: 7, ..usual.clone() };
        for (message, is_boxed) in [(usual, false), (with_context, true), (with_hint, true)] {
            let ack = Ack::new(message.clone());
            assert_eq!((ack.rest.is_some(), ack.into_message()), (is_boxed, message));
        }
    }

    /// O7, O16. A hello with a shorter log would make the leader take this member for an older copy (M1).
    #[test]
    fn the_writer_acknowledges_after_its_sync_and_its_report() {
        let cluster = Cluster::from_initial("t", &[("a", ["http://a:1"])]).expect("valid");
        let id = cluster.members().next().expect("one").id;
        let (mut log, snapshots) = (MemStore::new(), Arc::new(MemSnapshots::new()));
        let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster }).expect("it boots");
        let (gate, observer) =
            (LevelGate::new(Levels::ZERO, Default::default()), Arc::new(NoObserver));
        let options = NodeOptions::default();
        let shared =
            NodeState::new(Config::new(), &recovered, snapshots, observer, gate, options, None)
                .expect("no directory is marked");
        let shared = Arc::new(shared);
        let spy = Arc::new(Spy(Arc::clone(&shared), Mutex::default()));
        shared.transport.set(Arc::clone(&spy) as _);

        let (mut writer, mut jobs) = HostedWriter::new(Box::new(log), shared);
        let ack = Some(Ack::new(Message { to: 2, index: 70, ..blank_response() }));
        let persist = Default::default();
        jobs.submit(WriteJob::Write { persist, urgency: Urgency::OwnWrite, ack }).expect("queued");
        writer.write();
        assert_eq!(*spy.1.lock(), [], "it acknowledged before the sync");
        writer.sync();
        assert_eq!(*spy.1.lock(), [(true, 70)], "it acknowledged before the node could know");
    }
}
