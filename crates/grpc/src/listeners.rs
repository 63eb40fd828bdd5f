//! Serves a set of open ports on the threads for connections.

use std::{io, sync::Arc};

use oarlock_tls::{Accepts, Tls};
use tokio::{sync::watch, task::JoinSet};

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
            let acceptor = tls.map(|tls| {
                let (slots, refusals) = (self.slots.clone(), refusals.clone());
                Arc::new(Acceptor::new(port.accepts, tls, slots, refusals, services.len()))
            });
            for service in services {
                let thread = &service.thread;
                let _sockets_of_this_thread = thread.enter();
                let listener = Source::new(&port.listener)?;
                let (service, budget, stopping) =
                    (service.clone(), budget.clone(), stopping.clone());
                if let Some(acceptor) = acceptor.clone() {
                    let listener = TlsListener::new(listener, acceptor, service.workers.clone());
                    tasks.spawn_on(connection::serve(listener, service, budget, stopping), thread);
                } else {
                    let listener = PlainListener::new(listener, self.slots.clone());
                    tasks.spawn_on(connection::serve(listener, service, budget, stopping), thread);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use axum::{Extension, Router, routing::get};
    use oarlock_tls::{Authority, Request, TlsOptions};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        runtime::Handle,
    };
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::{connection::tests::NoCalls, peer::Peer};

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

        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let ports = vec![Port { listener: ListenSocket::Tcp(listener), accepts: Accepts::Either }];
        let who = async |Extension(peer): Extension<Peer>| {
            format!("{} {:?}", peer.address(), peer.certificate_name())
        };
        let (app, thread) = (Router::new().route("/", get(who)), Handle::current());
        let service = Service::<NoCalls> {
            app,
            calls: None,
            max_streams: None,
            requests: crate::RequestBudget::new(usize::MAX),
            shedding: watch::channel(false).1,
            workers: thread.clone(),
            thread,
        };
        let ((_stop, stopping), mut tasks) = (watch::channel(false), JoinSet::new());
        Listeners { ports, tls: Some(server), slots: ConnectionSlots::new(100) }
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
}
