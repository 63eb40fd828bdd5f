//! Receives from an admitted peer.

use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use prost::Message;

use super::net::{Reader, refuse, write_frame};
use super::shared::{ConnectionPermit, TransportState};
use super::snapshot_receive;
use super::wire::Wire;
use crate::codec::{
    ChecksumKey, FrameError, FrameLimits, HEADER_LEN, Header, Kind, Purpose, Requests, read_body,
    read_header,
};
use crate::counters::increment;
use crate::log;
use crate::{FrameFault, Handler, Lane, Refusal};

/// The largest number of messages that are passed to the handler together.
const MAX_BATCH: usize = 256;
/// The number of faulty messages that end a connection.
const MAX_FAULTY_MESSAGES: usize = 3;
/// The time in which a frame must arrive, for small frames. Larger ones get more, according to [`MIN_RATE`].
const FRAME_TIME: Duration = Duration::from_secs(10);
/// The lowest rate at which a frame may arrive, in bytes per second. It allows slow links, but no frame can occupy a
/// buffer for ever.
const MIN_RATE: u64 = 16 << 10;

/// The pause between two requests for reverse connections to a peer that cannot be dialled.
const REVERSE_REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// The connections of one peer with one purpose. Only one is in use, and a newer one replaces it.
#[derive(Debug, Default)]
pub(super) struct ConnectionSlot {
    state: Mutex<SlotState>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct SlotState {
    /// The number of the newest connection. Only that one may be used.
    newest: u64,
    stream: Option<Arc<Wire>>,
    taken: bool,
    /// Whether reverse connections can be requested on the connection in use: a message lane that the peer has dialled.
    opens_reverse: bool,
}

impl ConnectionSlot {
    /// Closes the earlier connections, and returns the number of the new one.
    pub(super) fn take(&self, stream: &Arc<Wire>) -> u64 {
        let mut state = self.state.lock();
        state.newest += 1;
        if let Some(old) = state.stream.replace(Arc::clone(stream)) {
            let _ = old.shutdown(Shutdown::Both);
        }
        self.released.notify_all();
        state.newest
    }

    /// Waits until the earlier connection has ended, so that nothing is received on it after this. `None` if that takes
    /// too long, or if a newer connection exists.
    pub(super) fn wait(slot: &Arc<Self>, number: u64, timeout: Duration) -> Option<SlotGuard> {
        let end = Instant::now() + timeout;
        let mut state = slot.state.lock();
        while state.taken && state.newest == number {
            if slot.released.wait_until(&mut state, end).timed_out() {
                break;
            }
        }
        if state.taken || state.newest != number {
            return None;
        }
        state.taken = true;
        Some(SlotGuard { slot: Arc::clone(slot), number })
    }

    /// The number of the newest connection.
    pub(super) fn newest(&self) -> u64 {
        self.state.lock().newest
    }

    /// As [`take`](Self::take), but only if no connection came after number `before`.
    pub(super) fn take_after(&self, stream: &Arc<Wire>, before: u64) -> Option<u64> {
        (self.newest() == before).then(|| self.take(stream))
    }

    /// Whether the peer is connected, and can be asked for reverse connections.
    pub(super) fn opens_reverse(&self) -> bool {
        let state = self.state.lock();
        state.taken && state.opens_reverse
    }

    /// Closes the connection in use.
    pub(super) fn clear(&self) {
        self.clear_if(|_| true);
    }

    /// Closes the newest connection if `is_wrong` says so, and returns whether it does.
    pub(super) fn clear_if(&self, is_wrong: impl Fn(&Wire) -> bool) -> bool {
        let mut state = self.state.lock();
        if state.stream.as_deref().is_some_and(|stream| !is_wrong(stream)) {
            return false;
        }
        state.newest += 1;
        let closed = state.stream.take().map(|stream| stream.shutdown(Shutdown::Both));
        self.released.notify_all();
        closed.is_some()
    }
}

/// The right to use a connection, until it is dropped.
#[derive(Debug)]
pub(super) struct SlotGuard {
    slot: Arc<ConnectionSlot>,
    number: u64,
}

impl SlotGuard {
    /// Records whether reverse connections can be requested on this connection.
    pub(super) fn set_opens_reverse(&self, opens: bool) {
        self.slot.state.lock().opens_reverse = opens;
    }

    /// Whether this is still the newest connection. Frames of an older one that were read ahead must be ignored.
    pub(super) fn is_current(&self) -> bool {
        self.slot.state.lock().newest == self.number
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut state = self.slot.state.lock();
        state.taken = false;
        if state.newest == self.number {
            state.stream = None;
        }
        drop(state);
        self.slot.released.notify_all();
    }
}

/// The connection of an admitted peer.
pub(super) struct Connection {
    pub(super) id: u64,
    pub(super) purpose: Purpose,
    pub(super) stream: Arc<Wire>,
    pub(super) reader: Reader,
    pub(super) receive: ChecksumKey,
    /// Whether the peer opens reverse connections that are requested on this one.
    pub(super) opens_reverse: bool,
    /// Dropped before `guard`, because the next connection waits for that, and then needs a permit.
    pub(super) _permit: ConnectionPermit,
    pub(super) guard: SlotGuard,
}

impl Connection {
    /// Reads the next frame, which must begin to arrive within `idle`.
    pub(super) fn read(
        &mut self,
        limits: FrameLimits,
        idle: Duration,
    ) -> Result<(Header, Bytes, Vec<Bytes>), FrameError> {
        let header = self.read_header(limits, idle)?;
        self.read_body(header, idle)
    }

    /// Reads the next frame of a lane. One above `max_frame` must come from a member, and takes the permits of the
    /// connections whose memory it uses (C10).
    fn read_on_lane(
        &mut self,
        shared: &Arc<TransportState>,
        handler: &Arc<dyn Handler>,
    ) -> Result<(Header, Bytes, Vec<Bytes>), FrameError> {
        let max_frame = shared.options.max_frame;
        let idle = shared.options.idle_timeout;
        let header = self.read_header(shared.options.limits(), idle)?;
        if header.len <= max_frame {
            return self.read_body(header, idle);
        }

        let oversize = FrameError::Oversize { len: header.len as u64, limit: max_frame as u64 };
        if !handler.is_member(self.id) {
            return Err(oversize);
        }
        let permits =
            (1..header.len.div_ceil(max_frame)).map(|_| ConnectionPermit::admitted(shared));
        let _permits = permits.collect::<Option<Vec<_>>>().ok_or(oversize)?;
        self.read_body(header, idle)
    }

    fn read_header(&mut self, limits: FrameLimits, idle: Duration) -> Result<Header, FrameError> {
        self.reader.get_mut().set_timeouts(idle, idle);
        read_header(&mut self.reader, limits)
    }

    fn read_body(
        &mut self,
        header: Header,
        idle: Duration,
    ) -> Result<(Header, Bytes, Vec<Bytes>), FrameError> {
        let time = FRAME_TIME + Duration::from_secs(header.len as u64 / MIN_RATE);
        self.reader.get_mut().set_timeouts(time, idle);
        let (head, payloads) = read_body(&mut self.reader, &header, &mut self.receive)?;
        Ok((header, head, payloads))
    }

    /// Whether the next frame has arrived completely, so that reading it takes no time.
    fn has_next(&self, limits: FrameLimits) -> bool {
        let mut arrived = self.reader.buffer();
        arrived.len() >= HEADER_LEN
            && read_header(&mut arrived, limits).is_ok_and(|header| arrived.len() >= header.len)
    }

    /// Whether this side has ended the connection: it was replaced or closed, or the transport stops.
    pub(super) fn is_ended_here(&self, shared: &TransportState) -> bool {
        !self.guard.is_current() || shared.threads.is_stopping()
    }

    /// Counts and logs the error, tells the peer, and closes the connection.
    pub(super) fn end(&mut self, shared: &TransportState, error: &FrameError) {
        if self.is_ended_here(shared) {
            return;
        }
        shared.record_fault(self.id, error);
        if error.label().is_some() {
            self.refuse(&Refusal::Protocol { reason: error.to_string() });
        }
    }

    /// Requests the reverse connections that are needed, if any.
    fn request_reverse(&mut self, shared: &TransportState) -> Result<(), FrameError> {
        let wanted = shared.peer(self.id).map(|peer| peer.wanted()).unwrap_or_default();
        if wanted.is_empty() {
            return Ok(());
        }
        let head = Requests::new(&wanted).encode_to_vec();
        let key = &mut self.reader.get_mut().alive().key;
        Ok(write_frame(&self.stream, key, Kind::Alive, &head)?)
    }

    pub(super) fn refuse(&mut self, refusal: &Refusal) {
        refuse(&self.stream, &mut self.reader.get_mut().alive().key, refusal);
    }
}

pub(super) fn serve(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    mut connection: Connection,
) {
    match connection.purpose {
        Purpose::Lane(lane) => match receive(shared, handler, &mut connection, lane) {
            ReceiveEnd::Broken(error) => connection.end(shared, &error),
            ReceiveEnd::FaultyMessages(fault) => {
                connection.refuse(&Refusal::Protocol { reason: fault.to_string() });
            }
            ReceiveEnd::Refused(refusal) => {
                log::debug!(
                    "{} has dialled and then refused this member: {refusal}",
                    shared.name(connection.id)
                );
            }
        },
        Purpose::Snapshot => snapshot_receive::receive(shared, handler, connection),
        // Nothing is received after queries or on these reverse connections.
        Purpose::Query | Purpose::ReverseLane(_) | Purpose::ReverseSnapshot => {}
    }
}

/// Why receiving ended.
enum ReceiveEnd {
    Broken(FrameError),
    FaultyMessages(FrameFault),
    Refused(Refusal),
}

impl From<FrameError> for ReceiveEnd {
    fn from(error: FrameError) -> Self {
        Self::Broken(error)
    }
}

fn receive(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    connection: &mut Connection,
    lane: Lane,
) -> ReceiveEnd {
    let limits = shared.options.limits();
    connection.reader.get_mut().alive().every = Some(shared.options.keepalive() / 2);
    let mut faulty_messages = 0;
    let mut last_request = Instant::now();
    let mut arrived = Vec::new();

    loop {
        if connection.opens_reverse && last_request.elapsed() >= REVERSE_REQUEST_INTERVAL {
            last_request = Instant::now();
            if let Err(error) = connection.request_reverse(shared) {
                return error.into();
            }
        }

        let read = connection.read_on_lane(shared, handler);
        if read.is_ok() && connection.is_ended_here(shared) {
            return FrameError::Closed.into();
        }
        let end = match read {
            Ok((Header { kind: Kind::Ping, .. }, ..)) => None,
            Ok((Header { kind: Kind::Refusal, .. }, head, _)) => {
                Some(ReceiveEnd::Refused(Refusal::decode(&head)))
            }
            Ok((Header { kind: Kind::Envelope, .. }, head, payloads)) => {
                if shared.is_paused() {
                    shared.counters.peer(connection.id, |stats| stats.dropped_received += 1);
                } else {
                    arrived.push((head, payloads));
                }
                None
            }
            Ok(_) => {
                let what = "a frame of this kind does not belong on a lane";
                Some(FrameError::Malformed(what).into())
            }
            Err(error) => Some(error.into()),
        };

        let is_last = end.is_some() || !connection.has_next(limits);
        let is_batch_complete = is_last || arrived.len() >= MAX_BATCH;
        if is_batch_complete && !arrived.is_empty() {
            let batch = std::mem::take(&mut arrived);
            let mut faults = deliver(shared, handler, connection.id, lane, batch);
            faulty_messages += faults.len();
            if faulty_messages >= MAX_FAULTY_MESSAGES
                && let Some(fault) = faults.pop()
            {
                return ReceiveEnd::FaultyMessages(fault);
            }
        }
        if let Some(end) = end {
            return end;
        }
    }
}

/// Passes messages to the handler. Returns the errors of those that are faulty.
fn deliver(
    shared: &TransportState,
    handler: &Arc<dyn Handler>,
    id: u64,
    lane: Lane,
    messages: Vec<(Bytes, Vec<Bytes>)>,
) -> Vec<FrameFault> {
    let count = messages.len() as u64;
    let bytes = messages.iter().map(message_len).sum::<usize>() as u64;
    shared.counters.peer(id, |stats| {
        stats.received_frames += count;
        stats.received_bytes += bytes;
    });

    let faults = handler.receive_on_reader(id, lane, messages);
    for fault in faults.iter() {
        record_faulty_message(shared, id, fault);
    }
    faults
}

fn message_len((head, payloads): &(Bytes, Vec<Bytes>)) -> usize {
    head.len() + payloads.iter().map(Bytes::len).sum::<usize>()
}

fn record_faulty_message(shared: &TransportState, id: u64, fault: &FrameFault) {
    shared.counters.update(|stats| increment(&mut stats.faults, fault.label()));
    shared.counters.peer(id, |stats| stats.faults += 1);
    if shared.claim_log_line(fault.label(), id) {
        log::warn!("ignored a faulty message from {}: {fault}", shared.name(id));
    }
}
