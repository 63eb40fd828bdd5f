//! A transport that only collects messages.

use std::{io::Read, sync::Mutex, time::Instant};

use oarlock_bench_harness::Result;
use oarlock_raftnode::transport::{
    Envelope, Handler, PeerError, SnapshotDone, SnapshotEnvelope, SnapshotSendError, Stats,
    Transport,
};

pub(crate) struct Mailbag {
    sent: Mutex<Vec<Envelope>>,
    since: Instant,
}

impl Mailbag {
    pub(crate) fn new() -> Self {
        Self { sent: Mutex::default(), since: Instant::now() }
    }

    /// Gives what the peer `from` has sent to the receivers' handlers. Returns whether there was any.
    pub(crate) fn deliver<'a>(
        &self,
        from: u64,
        handler: impl Fn(u64) -> &'a dyn Handler,
    ) -> Result<bool> {
        let sent = std::mem::take(&mut *self.sent.lock().map_err(|_| "a sender has panicked")?);
        let has_any = !sent.is_empty();
        for Envelope { to, lane, head, payloads, .. } in sent {
            if let Some(fault) = handler(to).receive_many(from, lane, vec![(head, payloads)]).pop()
            {
                return Err(fault.into());
            }
        }
        Ok(has_any)
    }
}

impl Transport for Mailbag {
    fn send(&self, envelopes: Vec<Envelope>) {
        if let Ok(mut sent) = self.sent.lock() {
            sent.extend(envelopes);
        }
    }

    fn send_snapshot(&self, to: SnapshotEnvelope, _: Box<dyn Read + Send>, done: SnapshotDone) {
        done(Err(SnapshotSendError::UnknownPeer { id: to.to })); // no member falls behind
    }

    fn add_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn remove_peer(&self, _: u64) {}

    fn active_since(&self, _: u64) -> Option<Instant> {
        Some(self.since)
    }

    fn pause(&self) {}

    fn resume(&self) {}

    fn stop(&self) {}

    fn stats(&self) -> Stats {
        Stats::default()
    }
}
