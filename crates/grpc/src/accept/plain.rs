//! Accepts clients without TLS, and sets the TCP options of every connection.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::serve::Listener;
use rustix::net::sockopt;
use tokio::{net::TcpStream, sync::Mutex};

use super::{
    SILENCE_LIMIT, Source,
    slots::ConnectionSlots,
    socket::{Socket, Stream},
    stream::ClientStream,
};

/// The time without traffic after which TCP checks whether the client's machine is reachable.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How many probes go unanswered, at that interval, until the limit of silence is reached.
const KEEPALIVE_PROBES: u32 = (SILENCE_LIMIT.as_secs() / KEEPALIVE_INTERVAL.as_secs() - 1) as u32;

/// Accepts clients on one address. When all slots are taken, new connections wait in the system's queue.
pub(crate) struct PlainListener {
    listener: Source,
    /// The threads of an address accept in turn. Otherwise each would keep a slot from the other addresses.
    slots: Arc<Mutex<ConnectionSlots>>,
}

impl PlainListener {
    pub(crate) const fn new(listener: Source, slots: Arc<Mutex<ConnectionSlots>>) -> Self {
        Self { listener, slots }
    }
}

impl Listener for PlainListener {
    type Io = Socket;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let slots = self.slots.lock().await;
        let slot = slots.take().await;
        let (stream, address) = self.listener.accept().await;
        (Socket::new(Stream::Plain(ClientStream::new(stream)), slot), address)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

/// Sets the options of a new connection.
pub(super) fn prepare(stream: &TcpStream, address: SocketAddr) {
    // An answer is often one small frame, and must not wait for another one.
    drop(stream.set_nodelay(true));
    if let Err(error) = set_keepalive(stream) {
        log::debug!(
            target: "oarlock_server::clients",
            "no keepalive for the client at {address}, so its loss will not be noticed: {error}"
        );
    }
}

/// Makes the system close an idle connection within five minutes after its client vanished, so that its slot, its
/// requests and their answers are freed.
///
/// This uses TCP's keepalive instead of HTTP/2's, which etcd uses (after two hours): the client's machine answers, even
/// if the client itself is busy or its network slow.
fn set_keepalive(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    sockopt::set_socket_keepalive(stream, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_vanishes_is_noticed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let listener = Source::new(&crate::ListenSocket::Tcp(listener)).expect("listens");
        let slots = ConnectionSlots::new(2);
        let mut clients = PlainListener::new(listener, Arc::new(slots.clone().into()));
        let _client = TcpStream::connect(address).await.expect("connects");
        let slot = slots.0.available_permits();
        let (io, _) = clients.accept().await;
        assert_eq!(slots.0.available_permits(), slot - 1);
        drop(io);
        assert_eq!(slots.0.available_permits(), slot);

        let _client = TcpStream::connect(address).await.expect("connects");
        let (stream, _) = clients.listener.accept().await;
        assert!(sockopt::socket_keepalive(&stream).expect("asks"));
        let idle = sockopt::tcp_keepidle(&stream).expect("asks");
        let interval = sockopt::tcp_keepintvl(&stream).expect("asks");
        let probes = sockopt::tcp_keepcnt(&stream).expect("asks");
        assert_eq!(idle + interval * probes, Duration::from_mins(5), "the manual's limit");
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&stream), Ok(0), "it would end a client that pauses");
    }
}
