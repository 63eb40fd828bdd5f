//! Keeps sockets from harming the program around the transport (O61).

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

/// Moves a socket off descriptors 0 to 2. If the program has closed those, the lines that it prints would be sent.
pub(super) fn above_stdio<S: AsFd + From<OwnedFd>>(socket: S) -> io::Result<S> {
    if socket.as_fd().as_raw_fd() > 2 {
        return Ok(socket);
    }
    socket.as_fd().try_clone_to_owned().map(S::from)
}

/// Prepares a connection that was accepted or dialled.
pub(super) fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    // This fails only if the connection has ended, and then the reads that precede any write fail too.
    #[cfg(target_vendor = "apple")]
    let _ = rustix::net::sockopt::set_socket_nosigpipe(&stream, true);
    above_stdio(stream)
}

/// Writes without raising SIGPIPE, which the standard library's vectored write does.
#[cfg(target_os = "linux")]
pub(super) fn send_vectored(stream: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
    Ok(sendmsg(stream, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?)
}

/// On macOS, [`adopt`] has switched SIGPIPE off for the socket.
#[cfg(not(target_os = "linux"))]
pub(super) fn send_vectored(mut stream: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    io::Write::write_vectored(&mut stream, slices)
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::super::{net::write_all, wire::Wire};
    use super::*;

    #[test]
    fn a_write_to_a_closed_connection_raises_no_signal() {
        let was_raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, was_raised.clone())
            .expect("a handler");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        let wire = Wire::new(adopt(stream).expect("adopted"));
        wire.shutdown(Shutdown::Write).expect("closed");

        assert_eq!(
            write_all(&wire, b"late").expect_err("closed").kind(),
            io::ErrorKind::BrokenPipe
        );
        assert!(!was_raised.load(Ordering::SeqCst));
    }
}
