//! Asks the kernel whether the data for a client moves. So it notices a client that reads behind a large send buffer,
//! and one whose machine vanishes while data is on the way to it, when TCP sends no keepalives.
//!
//! `TCP_USER_TIMEOUT` would do that too, but it also ends a client that only pauses and keeps its window closed.

use std::{
    future::pending,
    os::fd::RawFd,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

/// How long a client's machine may acknowledge nothing. It outlasts ordinary outages, because an outage also swallows
/// the reset: a client that only watches would never learn that it was disconnected.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_mins(5);

/// The probes of a closed window are up to two minutes apart, so silence alone proves nothing. One probe may be on its
/// way, and one may be lost.
const UNANSWERED_LIMIT: u8 = 3;

/// What TCP knows of the other side.
struct Silence {
    /// The time since its last acknowledgement.
    duration: Duration,
    /// The retransmissions or probes that it has not answered.
    unanswered: u8,
    /// The time since this side last sent data. The probes of a closed window do not count.
    since_data: Duration,
}

/// Tells whether the kernel is sending a connection's answers (S7).
///
/// Linux takes megabytes, and asks for more only when a third of them are gone. Until then, only it sees the reading.
#[derive(Debug)]
pub(crate) struct Outflow {
    /// `None` once the socket is closed.
    socket: Mutex<Option<RawFd>>,
    written: AtomicU64,
    /// The value of `written` when a part of an answer was last written. Later bytes may be only replies to pings.
    answers_end: AtomicU64,
}

impl Outflow {
    pub(super) const fn new(socket: RawFd) -> Self {
        Self {
            socket: Mutex::new(Some(socket)),
            written: AtomicU64::new(0),
            answers_end: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(super) fn add(&self, written: usize) {
        self.written.fetch_add(written as u64, Relaxed);
    }

    /// Call this before the socket is closed.
    pub(super) fn close(&self) {
        *self.socket.lock() = None;
    }

    /// Records that a part of an answer has just been written.
    pub(crate) fn mark_answers(&self) {
        self.answers_end.store(self.written.load(Relaxed), Relaxed);
    }

    pub(crate) fn has_sent_answers_within(&self, time: Duration) -> bool {
        let open = self.socket.lock();
        let Some(socket) = *open else { return false };
        let Some((silence, queued)) = silence(socket).zip(unacknowledged(socket)) else {
            return false;
        };

        let delivered = self.written.load(Relaxed).saturating_sub(queued);
        delivered < self.answers_end.load(Relaxed) && silence.since_data < time
    }
}

/// Resolves when the other side has answered nothing for `limit`, although TCP has asked. Keep `socket` open meanwhile.
/// Never resolves for a Unix socket, or on another system than Linux.
pub(crate) async fn vanished(socket: RawFd, limit: Duration) {
    let mut pause = limit;
    loop {
        tokio::time::sleep(pause).await;
        let Some(Silence { duration, unanswered, .. }) = silence(socket) else {
            return pending().await;
        };
        if duration >= limit && unanswered >= UNANSWERED_LIMIT {
            return;
        }
        pause = limit.saturating_sub(duration).max(limit / 16);
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither rustix nor socket2 wraps TCP_INFO")]
fn silence(socket: RawFd) -> Option<Silence> {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` consists of integers, so any bytes are a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid during the call, and the kernel writes at most `len` bytes, the size of `info`.
    // The call changes no socket, and fails for a descriptor that is no TCP socket.
    let status = unsafe {
        libc::getsockopt(
            socket,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut len,
        )
    };
    (status == 0).then(|| Silence {
        duration: Duration::from_millis(info.tcpi_last_ack_recv.into()),
        unanswered: info.tcpi_retransmits.max(info.tcpi_probes),
        since_data: Duration::from_millis(info.tcpi_last_data_sent.into()),
    })
}

/// The bytes that the kernel has taken, and the other side has not acknowledged. `None` if this is no TCP socket.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither rustix nor socket2 wraps SIOCOUTQ")]
pub(super) fn unacknowledged(socket: RawFd) -> Option<u64> {
    silence(socket)?; // for a Unix socket, the call has another meaning
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer to a pointer that is valid meanwhile, and changes no socket. `SIOCOUTQ` is
    // another name for `TIOCOUTQ` (`tcp(7)`).
    let status = unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &raw mut bytes) };
    u64::try_from(bytes).ok().filter(|_| status == 0)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn unacknowledged(_: RawFd) -> Option<u64> {
    None
}

#[cfg(not(target_os = "linux"))]
fn silence(_: RawFd) -> Option<Silence> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{
        io::Write,
        net::{TcpListener, TcpStream},
        os::fd::AsRawFd,
    };

    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);
    const BOUND: Duration = Duration::from_mins(2);

    /// The server's and the client's end of a connection.
    fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        (listener.accept().expect("a client").0, client)
    }

    /// Makes the system drop all packets for this socket, whose TTL is lower. A socket filter may need privileges.
    #[allow(unsafe_code, reason = "neither rustix nor socket2 wraps IP_MINTTL")]
    fn unplug(client: &TcpStream) {
        let (socket, ttl): (_, libc::c_int) = (client.as_raw_fd(), 255);
        let len = size_of_val(&ttl) as libc::socklen_t;
        // SAFETY: the socket is open, and the pointer is valid for `len` bytes during the call.
        let status = unsafe {
            libc::setsockopt(
                socket,
                libc::IPPROTO_IP,
                libc::IP_MINTTL,
                (&raw const ttl).cast(),
                len,
            )
        };
        assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
    }

    #[tokio::test]
    async fn a_client_that_acknowledges_no_data_has_vanished() {
        let (mut server, client) = connection();
        unplug(&client);
        server.write_all(b"event").expect("buffered");
        timeout(BOUND, vanished(server.as_raw_fd(), LIMIT)).await.expect("it is noticed");
    }

    #[tokio::test]
    async fn a_client_that_pauses_stays_until_its_machine_vanishes() {
        let (mut server, client) = connection();
        server.set_nonblocking(true).expect("a socket");
        while server.write(&[0; 64 << 10]).is_ok() {}
        let paused = timeout(6 * LIMIT, vanished(server.as_raw_fd(), LIMIT)).await;
        assert!(paused.is_err(), "a closed window ends the connection");
        unplug(&client);
        timeout(BOUND, vanished(server.as_raw_fd(), LIMIT)).await.expect("it is noticed");
    }
}
