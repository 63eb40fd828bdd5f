//! A port on which nobody listens, and which no other test gets.

use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};

/// On Linux a socket that is bound with `SO_REUSEADDR` and does not listen holds the port: connections are refused, a
/// listener can bind it by its number, and one that asks for any port gets another. Other systems do not allow that.
pub(crate) struct ReservedPort {
    pub(crate) address: SocketAddr,
    _socket: Option<Socket>,
}

impl ReservedPort {
    pub(crate) fn new() -> Self {
        Self::on("127.0.0.1")
    }

    pub(crate) fn on(host: &str) -> Self {
        let any_port = SocketAddr::new(host.parse().expect("an address"), 0);
        let socket =
            Socket::new(Domain::for_address(any_port), Type::STREAM, None).expect("a socket");
        socket.set_reuse_address(true).expect("an option of every socket");
        socket.bind(&any_port.into()).expect("a free port");
        let address = socket.local_addr().expect("bound").as_socket().expect("of IP");
        Self { address, _socket: cfg!(target_os = "linux").then_some(socket) }
    }
}
