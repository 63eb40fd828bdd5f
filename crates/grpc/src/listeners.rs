//! Serves a set of open ports on the threads for connections.

use std::{io, sync::Arc};

use oarlock_tls::{Accepts, Tls};
use tokio::{
    sync::{Mutex, watch},
    task::JoinSet,
};

use crate::{
    accept::{
        Acceptor, ConnectionSlots, ListenSocket, PlainListener, RefusalCounters, Source,
        TlsListener,
    },
    budget::{BudgetLimits, ResponseBudget},
    connection::{self, CallSink, Service},
};

/// An open port.
#[derive(Debug)]
pub struct Port {
    /// The listening socket.
    pub listener: ListenSocket,
    /// Whether connections use TLS, plain text, or either.
    pub accepts: Accepts,
}

/// Ports that serve the same requests, and share connection slots and one budget for responses.
#[derive(Debug)]
pub struct Listeners {
    /// Until [`serve`](Self::serve) is called, a port that listens queues its connections, and any other refuses them.
    pub ports: Vec<Port>,
    /// The certificates of the ports that accept TLS.
    pub tls: Option<Tls>,
    /// The limit of simultaneous connections.
    pub slots: ConnectionSlots,
}

impl Listeners {
    /// Adds a task to `tasks` for each port on the thread of each of the `services`. The tasks end after `stopping` is
    /// set, when the requests in progress are answered.
    ///
    /// # Errors
    /// The system's error for a socket.
    pub fn serve<S: CallSink>(
        self,
        services: &[Service<S>],
        refusals: &RefusalCounters,
        stopping: &watch::Receiver<bool>,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        for port in &self.ports {
            port.listener.listen()?;
        }

        let budget = ResponseBudget::new(BudgetLimits::default());
        for port in &self.ports {
            let tls = self.tls.clone().filter(|_| port.accepts != Accepts::PlainText);
            let acceptor = tls.zip(services.first()).map(|(tls, service)| {
                let slots = self.slots.clone();
                Arc::new(Acceptor::new(
                    port.accepts,
                    tls,
                    slots,
                    refusals.clone(),
                    &service.workers,
                ))
            });
            let slots = Arc::new(Mutex::new(self.slots.clone()));

            for service in services {
                let thread = &service.thread;
                let _sockets_of_this_thread = thread.enter();
                let listener = Source::new(&port.listener)?;
                let service = service.clone();
                let budget = budget.clone();
                let stopping = stopping.clone();

                if let Some(acceptor) = acceptor.clone() {
                    let listener = TlsListener::new(listener, acceptor, service.workers.clone());
                    tasks.spawn_on(connection::serve(listener, service, budget, stopping), thread);
                } else {
                    let listener = PlainListener::new(listener, Arc::clone(&slots));
                    tasks.spawn_on(connection::serve(listener, service, budget, stopping), thread);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, time::Duration};

    use axum::{Extension, Router, routing::get};
    use oarlock_tls::{Authority, Request, TlsOptions};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        runtime::Handle,
    };
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::{ConnectionThreads, connection::tests::NoCalls, peer::Peer};

    fn service(app: Router, thread: &Handle) -> Service<NoCalls> {
        Service {
            app,
            calls: None,
            max_streams: None,
            requests: crate::RequestBudget::new(usize::MAX),
            shedding: watch::channel(false).1,
            workers: Handle::current(),
            thread: thread.clone(),
        }
    }

    fn port(accepts: Accepts) -> (Port, SocketAddr) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        (Port { listener: ListenSocket::Tcp(listener), accepts }, address)
    }

    /// Serves `listeners` as on a machine with `cores` cores, and checks that `count` simultaneous clients are served.
    async fn assert_serves(cores: usize, listeners: Listeners, address: SocketAddr, count: usize) {
        let threads = ConnectionThreads::for_cores(cores).expect("threads");
        let services: Vec<_> = threads.handles().map(|it| service(Router::new(), it)).collect();
        let ((_stop, stopping), mut tasks) = (watch::channel(false), JoinSet::new());
        listeners
            .serve(&services, &RefusalCounters::default(), &stopping, &mut tasks)
            .expect("listens");
        for thread in threads.handles() {
            thread.spawn(async {}).await.expect("the thread has begun to accept");
        }
        let mut clients = Vec::new();
        for _ in 0..count {
            clients.push(TcpStream::connect(address).await.expect("listens"));
        }
        // The last one asks first, so that all are accepted before a handshake ends.
        for client in clients.iter_mut().rev() {
            client.write_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("sent");
            let answer = tokio::time::timeout(Duration::from_secs(30), client.read_u8()).await;
            assert!(matches!(answer, Ok(Ok(b'H'))), "{cores} cores: {answer:?}");
        }
    }

    async fn ask(mut socket: impl AsyncReadExt + AsyncWriteExt + Unpin) -> String {
        socket
            .write_all(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
            .await
            .expect("sent");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).await.expect("answered");
        answer
    }

    #[tokio::test]
    async fn a_request_has_the_address_and_the_certificate_name_of_its_client() {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = Authority::new("ca").expect("made");
        authority.write_ca(dir.path().join("ca")).expect("written");
        let [server, client] = ["server", "alice"].map(|name| {
            let (cert, key) = (dir.path().join(name), dir.path().join(format!("{name}.key")));
            let issued = authority.issue(&Request::new(["localhost"]).common_name(name));
            issued.expect("made").write(&cert, &key).expect("written");
            Tls::load(TlsOptions::new(cert, key).trusted_ca(dir.path().join("ca"))).expect("valid")
        });

        let (port, address) = port(Accepts::Either);
        let who = async |Extension(peer): Extension<Peer>| {
            format!("{} {:?}", peer.address(), peer.certificate_name())
        };
        let service = service(Router::new().route("/", get(who)), &Handle::current());
        let ((_stop, stopping), mut tasks) = (watch::channel(false), JoinSet::new());
        Listeners { ports: vec![port], tls: Some(server), slots: ConnectionSlots::new(100) }
            .serve(&[service], &RefusalCounters::default(), &stopping, &mut tasks)
            .expect("listens");

        let plain = TcpStream::connect(address).await.expect("listens");
        let expected = format!("{} None", plain.local_addr().expect("bound"));
        assert!(ask(plain).await.ends_with(&expected));

        let socket = TcpStream::connect(address).await.expect("listens");
        let expected = format!("{} Some(\"alice\")", socket.local_addr().expect("bound"));
        let connector = TlsConnector::from(client.dialler().expect("it trusts a CA"));
        let secure = connector.connect("localhost".try_into().expect("a name"), socket).await;
        assert!(ask(secure.expect("a handshake")).await.ends_with(&expected));
    }

    #[tokio::test]
    async fn the_limit_of_handshakes_is_the_same_for_any_number_of_cores() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cert, key) = (dir.path().join("cert"), dir.path().join("key"));
        let issued = Authority::new("ca").expect("made").issue(&Request::new(["localhost"]));
        issued.expect("made").write(&cert, &key).expect("written");
        let tls = Tls::load(TlsOptions::new(cert, key)).expect("valid");
        for cores in [1, 64] {
            let ((port, address), slots) = (port(Accepts::Either), ConnectionSlots::new(96));
            let listeners = Listeners { ports: vec![port], tls: Some(tls.clone()), slots };
            // Handshakes get a quarter of the slots, and one address gets half of those.
            assert_serves(cores, listeners, address, 12).await;
        }
    }

    #[tokio::test]
    async fn an_idle_port_keeps_one_slot_for_any_number_of_cores() {
        for cores in [1, 64] {
            let [(idle, _), (busy, address)] = [Accepts::PlainText; 2].map(port);
            let slots = ConnectionSlots::new(20);
            let listeners = Listeners { ports: vec![idle, busy], tls: None, slots };
            assert_serves(cores, listeners, address, 19).await;
        }
    }
}
