//! A connection's socket, with or without TLS.

use std::io::{self, IoSlice, Read};
use std::net::{Shutdown, TcpStream};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::socket::send_vectored;

#[cfg(feature = "tls")]
mod session;
#[cfg(feature = "tls")]
pub(super) use session::{Secure, Side};

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(not(feature = "tls"))]
pub(super) use absent::{Secure, Side};

/// A socket. Begins in plain text; [`encrypt`](Self::encrypt) makes a handshake for TLS.
///
/// One thread may read while another one writes.
#[derive(Debug)]
pub(super) struct Wire {
    socket: TcpStream,
    secure: OnceLock<Secure>,
    /// The read timeout in nanoseconds, as last set; 0 if it is not known.
    read_timeout: AtomicU64,
}

/// The result of one call of [`Wire::send`].
pub(super) struct Sent {
    /// How many of the given bytes were taken.
    pub(super) taken: usize,
    /// Whether some of them still have to be given to the system, by another call.
    pub(super) unsent: bool,
}

/// Why a connection could not be encrypted.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsFailure {
    /// The socket failed, or the other side took too long.
    #[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only TLS fails in this way"))]
    #[error("{0}")]
    Io(io::Error),
    /// The other side was refused, or refuses this one.
    #[error("{reason}")]
    Refused {
        /// A short name for metrics.
        label: &'static str,
        reason: String,
    },
}

impl TlsFailure {
    /// Explains the error for the dialler: a process that does not speak TLS mostly closes the connection.
    pub(super) fn of_dialler(self) -> Self {
        match self {
            Self::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => Self::Refused {
                label: "not_tls",
                reason: "it closed the connection during the handshake: check whether it speaks TLS, and its log"
                    .to_owned(),
            },
            error => error,
        }
    }

    /// The reason behind an error that came after the handshake: with TLS 1.3, the side that dials hears only then
    /// whether its certificate was accepted.
    #[cfg(feature = "tls")]
    pub(super) fn of_io(error: &io::Error) -> Option<Self> {
        let fault = crate::tls::HandshakeFault::of_io(error)?;
        Some(Self::Refused { label: fault.label(), reason: fault.to_string() })
    }

    #[cfg(not(feature = "tls"))]
    pub(super) const fn of_io(_: &io::Error) -> Option<Self> {
        None
    }
}

impl Wire {
    pub(super) const fn new(socket: TcpStream) -> Self {
        Self { socket, secure: OnceLock::new(), read_timeout: AtomicU64::new(0) }
    }

    /// Makes a handshake, and encrypts what follows.
    pub(super) fn encrypt(&self, side: Side<'_>, deadline: Instant) -> Result<(), TlsFailure> {
        let secure = Secure::new(side)?;
        secure.handshake(&self.socket, deadline)?;
        self.read_timeout.store(0, Ordering::Relaxed); // the handshake has set its own
        // Set before another thread reads or writes.
        let _ = self.secure.set(secure);
        Ok(())
    }

    /// The TLS session, which proves the identity of the other side. `None` in plain text.
    pub(super) fn secure(&self) -> Option<&Secure> {
        self.secure.get()
    }

    /// Reads the bytes that have arrived, as [`Read::read`] does.
    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.secure.get() {
            Some(secure) => secure.read(&self.socket, buffer),
            None => (&self.socket).read(buffer),
        }
    }

    /// As [`read`](Self::read), but fails at `deadline`, or earlier if nothing arrives for `idle_timeout`.
    pub(super) fn read_until(
        &self,
        deadline: Instant,
        idle_timeout: Duration,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        // A record of TLS may arrive in many parts, each after a wait of its own.
        let limit_wait = || match deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(io::ErrorKind::TimedOut.into()),
            left => self.set_read_timeout(left.min(idle_timeout)),
        };
        match self.secure.get() {
            Some(secure) => secure.read_when(&self.socket, limit_wait, buffer),
            None => limit_wait().and_then(|()| (&self.socket).read(buffer)),
        }
    }

    /// Writes some of the bytes; with TLS, a part may stay buffered. Waits at most for the write timeout without any
    /// progress.
    pub(super) fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<Sent> {
        match self.secure.get() {
            Some(secure) => secure.send(&self.socket, slices),
            None => match send_vectored(&self.socket, slices)? {
                0 => Err(io::ErrorKind::WriteZero.into()),
                taken => Ok(Sent { taken, unsent: false }),
            },
        }
    }

    /// Whether [`send_now`](Self::send_now) can send anything.
    pub(super) fn can_send_now(&self) -> bool {
        cfg!(target_os = "linux") && self.secure.get().is_none()
    }

    /// Gives the system as many bytes as it takes without waiting, and returns their number.
    #[cfg(target_os = "linux")]
    pub(super) fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        use rustix::net::{SendFlags, send};
        Ok(send(&self.socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
    }

    /// Sends nothing: the standard library cannot do it without waiting.
    #[cfg(not(target_os = "linux"))]
    pub(super) fn send_now(&self, _: &[u8]) -> io::Result<usize> {
        Ok(0)
    }

    /// The first byte that arrives until the deadline, which remains to be read. `None` if the other side has closed
    /// the connection.
    pub(super) fn first_byte(&self, deadline: Instant) -> io::Result<Option<u8>> {
        let mut first = [0];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            self.set_read_timeout(left.max(Duration::from_millis(1)))?;
            match self.socket.peek(&mut first) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted && !left.is_zero() => {}
                count => return Ok((count? == 1).then_some(first[0])),
            }
        }
    }

    /// Closes the sending direction.
    pub(super) fn finish(&self) -> io::Result<()> {
        if let Some(secure) = self.secure.get() {
            secure.finish(&self.socket);
        }
        self.socket.shutdown(Shutdown::Write)
    }

    /// Reads and discards raw bytes, without decrypting them.
    pub(super) fn discard(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.socket).read(buffer)
    }

    pub(super) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.socket.shutdown(how)
    }

    pub(super) fn set_nodelay(&self) -> io::Result<()> {
        unless_closed(self.socket.set_nodelay(true))
    }

    pub(super) fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        self.socket.set_nonblocking(nonblocking)
    }

    /// Sets how long a read waits. The time is rounded up, by an eighth at most, so that nearly equal ones in a row
    /// take one system call.
    pub(super) fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        let nanos = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        let step = (nanos / 16).next_power_of_two();
        let rounded = nanos.div_ceil(step).saturating_mul(step);
        if self.read_timeout.swap(rounded, Ordering::Relaxed) == rounded {
            return Ok(());
        }
        let set = unless_closed(self.socket.set_read_timeout(Some(Duration::from_nanos(rounded))));
        if set.is_err() {
            self.read_timeout.store(0, Ordering::Relaxed);
        }
        set
    }

    /// How long a write waits without progress.
    pub(super) fn write_timeout(&self) -> io::Result<Duration> {
        Ok(self.socket.write_timeout()?.unwrap_or(Duration::MAX))
    }

    pub(super) fn set_write_timeout(&self, timeout: Duration) -> io::Result<()> {
        unless_closed(self.socket.set_write_timeout(Some(timeout)))
    }
}

/// The result of setting a socket's option, without the error that only says that the connection has ended.
///
/// macOS refuses every option with `EINVAL` once both directions are closed (`sosetoptlock` in xnu). No call can wait
/// on such a socket. The next read returns the bytes that have arrived, and then the true reason for the end.
fn unless_closed(result: io::Result<()>) -> io::Result<()> {
    match result {
        // The standard library refuses a timeout of zero with the same kind, but without a code.
        Err(error)
            if error.kind() == io::ErrorKind::InvalidInput && error.raw_os_error().is_some() =>
        {
            Ok(())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EINVAL: i32 = 22;
    const EBADF: i32 = 9;

    #[test]
    fn only_the_refusal_of_a_closed_socket_is_ignored() {
        unless_closed(Err(io::Error::from_raw_os_error(EINVAL))).expect("the socket is closed");
        unless_closed(Err(io::Error::from_raw_os_error(EBADF))).expect_err("another fault");
        unless_closed(Err(io::ErrorKind::InvalidInput.into())).expect_err("a timeout of zero");
    }
}
