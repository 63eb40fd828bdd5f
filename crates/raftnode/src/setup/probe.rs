//! Finds out whether a running cluster has a member at this URL, before a sole founder founds another one there (M9).

use std::io::Read;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::driver::after;
use oarlock_transport::{
    FrameFault, Handler, Lane, PeerInfo, Refusal, TcpError, TcpTransport, Transport,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a member of any cluster dials `transport` within `time`. The transport belongs to no cluster, so it refuses
/// each, and counts that. A joiner's queries name no cluster.
pub(super) fn is_dialled(transport: &TcpTransport, time: Duration) -> Result<bool, TcpError> {
    let deadline = after(time);
    let label = Refusal::WrongCluster { ours: 0, theirs: 0 }.label();
    transport.start(Arc::new(RefuseAll))?;
    while !transport.stats().refused.contains_key(label) {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

struct RefuseAll;

impl Handler for RefuseAll {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn receive(&self, _: u64, _: Lane, _: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        Ok(())
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }
}
