//! Keeps sockets and runtimes from harming a program that embeds the server (O61).

use std::{
    fs::File,
    io, iter,
    net::{Shutdown, TcpListener},
    os::fd::{AsFd, AsRawFd, RawFd},
};

use socket2::SockRef;
use tokio::net::TcpStream;

const STDERR: RawFd = 2;

/// Runs `open` while descriptors 0 to 2 are taken. If the program has closed them, it would print into what is opened.
pub(crate) fn above_stdio<T>(open: impl FnOnce() -> T) -> T {
    let _placeholders: Vec<_> = iter::from_fn(|| File::open("/dev/null").ok())
        .take_while(|file| file.as_raw_fd() <= STDERR)
        .collect();
    open()
}

/// Prepares a connection that was accepted.
pub(crate) fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    #[cfg(target_vendor = "apple")]
    rustix::net::sockopt::set_socket_nosigpipe(&stream, true)?;
    if stream.as_raw_fd() > STDERR {
        return Ok(stream);
    }
    TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())
}

/// Ends a listener also in the copies that a forked child has, which would keep its port.
pub(crate) fn end_listener(listener: &impl AsFd) {
    // macOS refuses this, and frees the port with the last copy.
    let _ = SockRef::from(listener).shutdown(Shutdown::Both);
}

/// Ends listeners that were lent to others, in every process, when it is dropped.
#[derive(Debug)]
pub struct ListenerGuard(Vec<TcpListener>);

impl ListenerGuard {
    /// # Errors
    /// The process has no descriptors for copies of the `listeners`.
    pub fn new<'a>(listeners: impl IntoIterator<Item = &'a TcpListener>) -> io::Result<Self> {
        listeners.into_iter().map(TcpListener::try_clone).collect::<io::Result<_>>().map(Self)
    }

    /// Ends the listeners when `end` resolves.
    pub async fn until(self, end: impl Future) {
        end.await;
    }
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        self.0.iter().for_each(end_listener);
    }
}
