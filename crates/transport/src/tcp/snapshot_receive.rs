//! Serves one connection of a snapshot on the receiver's side.
//!
//! The connection's slot admits one connection of a peer at a time, so a transfer never has two.

use std::net::Shutdown;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::inbound::Connection;
use super::net::{close_gracefully, write_frame};
use super::shared::TransportState;
use super::snapshot::{Abort, MAX_HEAD, ReceiverFrame, Transfer};
use super::wire::Wire;
use crate::codec::{ChecksumKey, FrameError, FrameLimits, Kind, SnapshotStart, decode_u64};
use crate::content::deliver;
use crate::{Handler, Refusal};

/// The limits of the frames that the receiver reads: a head or a chunk, and a few numbers.
const LIMITS: FrameLimits = FrameLimits { body: MAX_HEAD + 64, payloads: 1 };

/// The first frame of a connection.
enum Opening {
    Start { head: Bytes, start: SnapshotStart },
    Resume { transfer_id: u64 },
}

/// Why a connection delivers no more content.
enum ReadError {
    /// No intact frame arrived. The network may be at fault.
    Broken(FrameError),
    /// An intact frame breaks the protocol or a limit.
    Violation(FrameError),
    SenderFailed(Refusal),
}

/// Starts or resumes a transfer, and serves it on the thread of the connection.
pub(super) fn receive(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    mut connection: Connection,
) {
    let transfer = match read_opening(&mut connection, shared.options.handshake_timeout) {
        Ok(Opening::Start { head, start }) => {
            begin(shared, handler, &connection, head, start).ok_or(Refusal::Busy)
        }
        Ok(Opening::Resume { transfer_id }) => {
            shared.incoming_snapshots.resume(connection.id, transfer_id).ok_or_else(|| {
                Refusal::rejected("the receiver has restarted, or has given up this snapshot")
            })
        }
        Err(error) => return connection.end(shared, &error),
    };
    match transfer {
        Ok(transfer) => serve(shared, &mut connection, &transfer),
        Err(refusal) => connection.refuse(&refusal),
    }
}

fn read_opening(connection: &mut Connection, timeout: Duration) -> Result<Opening, FrameError> {
    let (header, head, payloads) = connection.read(LIMITS, timeout)?;
    match (header.kind, &payloads[..]) {
        (Kind::SnapshotStart, [numbers]) => {
            Ok(Opening::Start { head, start: SnapshotStart::decode(numbers)? })
        }
        (Kind::SnapshotResume, []) => Ok(Opening::Resume { transfer_id: decode_u64(&head)? }),
        _ => Err(FrameError::Malformed("expected the start of a snapshot")),
    }
}

/// Registers a new transfer, and starts the thread that calls the handler. `None` if that is not possible now.
fn begin(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    connection: &Connection,
    head: Bytes,
    start: SnapshotStart,
) -> Option<Arc<Transfer>> {
    if shared.is_paused() {
        return None;
    }

    let transfer = Arc::new(Transfer::new(connection.id, start));
    let earlier = shared.incoming_snapshots.begin(&transfer, &shared.options)?;
    let call = HandlerCall { transfer: Arc::clone(&transfer), answer: None };
    // Checked after the registration: if the peer is removed later, the transfer is cancelled.
    if !connection.guard.is_current() {
        return None;
    }

    let name = format!("oarlock-store-{:x}", connection.id);
    let state = Arc::clone(shared);
    let handler = Arc::clone(handler);
    shared.threads.spawn(name, move || call.run(&state, &*handler, head, &earlier)).ok()?;
    Some(transfer)
}

/// A call of [`Handler::receive_snapshot`]. Finishes the transfer when it is dropped, also by a panic.
struct HandlerCall {
    transfer: Arc<Transfer>,
    answer: Option<Result<(), Refusal>>,
}

impl HandlerCall {
    /// Waits for the sender's `earlier` transfers first, so that the calls for one peer follow one another.
    fn run(
        mut self,
        shared: &TransportState,
        handler: &dyn Handler,
        head: Bytes,
        earlier: &[Arc<Transfer>],
    ) {
        let transfer = &self.transfer;
        let from = transfer.from;
        let deadline = Instant::now() + shared.options.handshake_timeout;
        let are_earlier_finished =
            earlier.iter().all(|earlier| earlier.wait_until_finished(deadline));
        if shared.threads.is_stopping() || matches!(transfer.abort_reason(), Some(Abort::Cancelled))
        {
            return;
        }

        let answer = if are_earlier_finished {
            let _receiving = shared.counters.raise(from, |stats| &mut stats.snapshots_receiving);
            deliver(handler, from, head, transfer.start.len, transfer.content())
        } else {
            Err(Refusal::Busy)
        };

        shared.counters.peer(from, |stats| match answer {
            Ok(()) => stats.snapshots_received += 1,
            Err(_) => stats.snapshots_refused += 1,
        });
        if let Err(refusal) = &answer
            && transfer.abort_reason().is_none()
        {
            shared.record_refusal(from, refusal);
        }
        self.answer = Some(answer);
    }
}

impl Drop for HandlerCall {
    fn drop(&mut self) {
        self.transfer.finish(self.answer.take());
    }
}

/// Reads the content while a second thread replies, until the transfer or the connection ends.
fn serve(shared: &TransportState, connection: &mut Connection, transfer: &Transfer) {
    let options = &shared.options;
    let stream = Arc::clone(&connection.stream);
    let mut key = connection.reader.get_mut().alive().key.clone();
    let result = thread::scope(|scope| {
        thread::Builder::new()
            .name("oarlock-alive".to_owned())
            .spawn_scoped(scope, || reply(&stream, &mut key, transfer, options.keepalive()))
            .map_err(|error| ReadError::Broken(FrameError::Io(error)))?;
        let result = read_content(shared, connection, transfer);
        transfer.stop_replying();
        result
    });
    connection.reader.get_mut().alive().key = key;

    match result {
        _ if transfer.is_finished() => close_gracefully(&stream),
        Ok(()) => {}
        Err(ReadError::SenderFailed(refusal)) => transfer.abort(Abort::SenderFailed(refusal)),
        // No refusal is sent, because the sender would take it for the answer.
        Err(ReadError::Broken(error)) => {
            if !connection.is_ended_here(shared) {
                shared.record_fault(connection.id, &error);
            }
        }
        Err(ReadError::Violation(error)) => {
            let error = Arc::new(error);
            transfer.abort(Abort::Frame(Arc::clone(&error)));
            connection.end(shared, &error);
        }
    }

    // The sender may notice the break one idle timeout later than this side.
    let waits = !options.snapshot_grace.is_zero();
    let grace = if waits { options.snapshot_grace + options.idle_timeout } else { Duration::ZERO };
    transfer.suspend(grace);
}

fn read_content(
    shared: &TransportState,
    connection: &mut Connection,
    transfer: &Transfer,
) -> Result<(), ReadError> {
    let options = &shared.options;
    while transfer.wait_for_capacity(|| connection.guard.is_current()) {
        let (header, head, mut payloads) =
            connection.read(LIMITS, options.idle_timeout).map_err(ReadError::Broken)?;
        let handled = match (header.kind, payloads.pop()) {
            (Kind::Ping, _) if transfer.time_without_content() > options.snapshot_timeout => {
                Err(FrameError::Timeout)
            }
            (Kind::Ping, _) => Ok(()),
            (Kind::SnapshotChunk, Some(chunk)) if !chunk.is_empty() && head.is_empty() => {
                transfer.push(chunk)
            }
            (Kind::SnapshotEnd, None) => transfer.complete(&head),
            (Kind::Refusal, None) => return Err(ReadError::SenderFailed(Refusal::decode(&head))),
            _ => Err(FrameError::Malformed("expected a chunk of the snapshot")),
        };
        handled.map_err(ReadError::Violation)?;
    }
    Ok(())
}

/// Sends acknowledgements, keepalives, and the answer. Without keepalives, the sender could not tell a slow disk
/// from a dead machine.
fn reply(stream: &Wire, key: &mut ChecksumKey, transfer: &Transfer, keepalive: Duration) {
    let mut acknowledged = None;
    while let Some(reply) = transfer.next_reply(acknowledged, keepalive) {
        let written = match &reply {
            ReceiverFrame::Received(offset) => {
                acknowledged = Some(*offset);
                write_frame(stream, key, Kind::SnapshotReceived, &offset.to_be_bytes())
            }
            ReceiverFrame::Alive => write_frame(stream, key, Kind::Alive, b""),
            ReceiverFrame::Answer(Ok(())) => write_frame(stream, key, Kind::SnapshotAccepted, b""),
            ReceiverFrame::Answer(Err(refusal)) => {
                write_frame(stream, key, Kind::Refusal, &refusal.encode())
            }
        };

        if written.is_err() {
            let _ = stream.shutdown(Shutdown::Both); // a part of the frame may have been sent
            return transfer.stop_replying();
        }
        if matches!(reply, ReceiverFrame::Answer(_)) {
            return;
        }
    }
}
