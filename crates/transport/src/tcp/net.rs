//! Sockets with deadlines, and a register of all sockets, with which `stop` wakes threads that wait for them.

use std::collections::BTreeMap;
use std::io::{self, BufReader, IoSlice, Read};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::wire::{Sent, Wire};
use crate::Refusal;
use crate::codec::{
    ChecksumKey, FrameError, FrameLimits, HEADER_LEN, Kind, read_body, read_header, seal,
};

/// The most slices that one `writev` takes (`IOV_MAX` on Linux).
const MAX_SLICES: usize = 1024;
/// How long incoming bytes are still read after the last frame was sent. Closing a socket with unread bytes resets the
/// connection, and the other side might lose that frame.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// A socket that is read until a deadline, and that sends keepalives while bytes arrive.
#[derive(Debug)]
pub(super) struct TimedReader {
    stream: Arc<Wire>,
    deadline: Instant,
    /// The longest time without any byte.
    idle_timeout: Duration,
    alive: AliveSignal,
}

/// Sends keepalives on a connection that the other side dialled.
#[derive(Debug)]
pub(super) struct AliveSignal {
    pub(super) key: ChecksumKey,
    /// How often to send one while bytes arrive; `None` for never.
    pub(super) every: Option<Duration>,
    pub(super) last_sent: Instant,
}

impl AliveSignal {
    fn is_due(&self) -> bool {
        self.every.is_some_and(|every| self.last_sent.elapsed() >= every)
    }
}

/// Buffered, so that a small frame takes one system call. Large bodies bypass the buffer.
pub(super) type Reader = BufReader<TimedReader>;

impl TimedReader {
    pub(super) fn reader(stream: Arc<Wire>, deadline: Instant) -> Reader {
        let alive =
            AliveSignal { key: ChecksumKey::greeting(), every: None, last_sent: Instant::now() };
        let idle_timeout = Duration::MAX;
        BufReader::with_capacity(32 << 10, Self { stream, deadline, idle_timeout, alive })
    }

    pub(super) const fn stream(&self) -> &Arc<Wire> {
        &self.stream
    }

    pub(super) const fn alive(&mut self) -> &mut AliveSignal {
        &mut self.alive
    }

    /// Sets the deadline for reads to `time` from now. They fail earlier if nothing arrives for `idle_timeout`.
    pub(super) fn set_timeouts(&mut self, time: Duration, idle_timeout: Duration) {
        self.deadline = Instant::now() + time;
        self.idle_timeout = idle_timeout;
    }
}

impl Read for TimedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read_until(self.deadline, self.idle_timeout, buffer)?;
        // Also within a large frame: on a slow link, one can take longer than the other side waits for a keepalive.
        if count > 0 && self.alive.is_due() {
            self.alive.last_sent = Instant::now();
            write_frame(&self.stream, &mut self.alive.key, Kind::Alive, b"")?;
        }
        Ok(count)
    }
}

/// Writes all bytes. The socket's write timeout limits the time without progress.
pub(super) fn write_all(stream: &Wire, bytes: &[u8]) -> io::Result<()> {
    let slices = &mut [IoSlice::new(bytes)];
    write_with_stall_check(stream, slices, |_| Err(io::ErrorKind::TimedOut.into()))
}

/// Writes all slices. After each of the socket's write timeouts, it calls `stalled` with the time without progress,
/// which decides whether to continue.
pub(super) fn write_with_stall_check<E: From<io::Error>>(
    stream: &Wire,
    mut slices: &mut [IoSlice<'_>],
    mut stalled: impl FnMut(Duration) -> Result<(), E>,
) -> Result<(), E> {
    let mut progress = Instant::now();
    let mut checked = progress;
    let mut is_unsent = false;
    while is_unsent || !slices.is_empty() {
        let slice_count = slices.len().min(MAX_SLICES);
        match stream.send(&slices[..slice_count]) {
            Ok(Sent { taken, unsent }) => {
                progress = Instant::now();
                is_unsent = unsent;
                IoSlice::advance_slices(&mut slices, taken);
            }
            // A signal restarts the system's timeout, which frequent ones would never let expire (O61).
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                if checked.max(progress).elapsed() >= stream.write_timeout()? {
                    checked = Instant::now();
                    stalled(progress.elapsed())?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => stalled(progress.elapsed())?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Writes one small frame.
pub(super) fn write_frame(
    stream: &Wire,
    key: &mut ChecksumKey,
    kind: Kind,
    head: &[u8],
) -> io::Result<()> {
    let mut frame = Vec::with_capacity(HEADER_LEN + head.len());
    if !seal::<&[u8]>(key, kind, head, &[], &mut frame) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    frame.extend_from_slice(head);
    write_all(stream, &frame)
}

/// Sends a refusal, and closes the connection so that the other side can read it.
pub(super) fn refuse(stream: &Wire, key: &mut ChecksumKey, refusal: &Refusal) {
    let _ = stream.set_write_timeout(LINGER_TIME);
    if write_frame(stream, key, Kind::Refusal, &refusal.encode()).is_ok() {
        close_gracefully(stream);
    }
}

/// Ends the sending direction, and reads until the other side ends its own, for at most [`LINGER_TIME`].
pub(super) fn close_gracefully(stream: &Wire) {
    if stream.finish().is_err() {
        return;
    }

    let end = Instant::now() + LINGER_TIME;
    let mut discarded = [0; 16 << 10];
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() || stream.set_read_timeout(left).is_err() {
            return;
        }
        match stream.discard(&mut discarded) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

/// The frames that come back on a dialled connection: few and small.
#[derive(Debug)]
pub(super) struct ReturnPath {
    arrived: Vec<u8>,
    key: ChecksumKey,
    ended: bool,
}

impl ReturnPath {
    /// `arrived` are the bytes that were read ahead during the handshake.
    pub(super) const fn new(arrived: Vec<u8>, key: ChecksumKey) -> Self {
        Self { arrived, key, ended: false }
    }

    /// The kind and head of the next frame, if one has arrived. Does not wait.
    pub(super) fn poll(
        &mut self,
        stream: &Wire,
    ) -> Result<Option<(Kind, bytes::Bytes)>, FrameError> {
        if let Some(frame) = self.next()? {
            return Ok(Some(frame));
        }

        stream.set_nonblocking(true)?;
        let read = self.fill(stream);
        stream.set_nonblocking(false)?;
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error.into()),
            Ok(()) => self.next(),
        }
    }

    /// The kind and head of the next frame. Waits until the deadline.
    pub(super) fn wait(
        &mut self,
        stream: &Wire,
        deadline: Instant,
    ) -> Result<(Kind, bytes::Bytes), FrameError> {
        loop {
            if let Some(frame) = self.next()? {
                return Ok(frame);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(FrameError::Timeout);
            }
            stream.set_read_timeout(left)?;
            self.fill(stream)?;
        }
    }

    fn fill(&mut self, stream: &Wire) -> io::Result<()> {
        let mut buffer = [0; 4096];
        match stream.read(&mut buffer) {
            Ok(count) => {
                self.ended = count == 0;
                self.arrived.extend_from_slice(&buffer[..count]);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn next(&mut self) -> Result<Option<(Kind, bytes::Bytes)>, FrameError> {
        let mut bytes = &self.arrived[..];
        if bytes.len() >= HEADER_LEN {
            let header = read_header(&mut bytes, FrameLimits::HANDSHAKE)?;
            if bytes.len() >= header.len {
                let (head, _) = read_body(&mut bytes, &header, &mut self.key)?;
                self.arrived.drain(..HEADER_LEN + header.len);
                return Ok(Some((header.kind, head)));
            }
        }
        if !self.ended {
            return Ok(None);
        }
        Err(if self.arrived.is_empty() { FrameError::Closed } else { FrameError::Truncated })
    }
}

/// All sockets of a transport. `stop` closes them.
#[derive(Debug, Default)]
pub(super) struct Sockets(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    next: u64,
    streams: BTreeMap<u64, Arc<Wire>>,
    closed: bool,
}

impl Sockets {
    /// Registers a socket until the guard is dropped. `None` if the transport has stopped.
    pub(super) fn register(self: &Arc<Self>, stream: &Arc<Wire>) -> Option<SocketGuard> {
        let mut open = self.0.lock();
        if open.closed {
            return None;
        }
        let number = open.next;
        open.next += 1;
        open.streams.insert(number, Arc::clone(stream));
        Some(SocketGuard { sockets: Arc::clone(self), number })
    }

    #[cfg(feature = "tls")]
    pub(super) fn all(&self) -> Vec<Arc<Wire>> {
        self.0.lock().streams.values().cloned().collect()
    }

    /// Closes all connections, and refuses new ones.
    pub(super) fn close(&self) {
        let mut open = self.0.lock();
        open.closed = true;
        for stream in open.streams.values() {
            let _ = stream.shutdown(Shutdown::Both); // an error means that it has ended already
        }
    }
}

/// Keeps a socket registered until it is dropped.
#[derive(Debug)]
pub(super) struct SocketGuard {
    sockets: Arc<Sockets>,
    number: u64,
}

impl Drop for SocketGuard {
    fn drop(&mut self) {
        self.sockets.0.lock().streams.remove(&self.number);
    }
}
