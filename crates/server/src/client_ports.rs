//! The ports for clients, and what each of them serves.

use std::sync::Arc;

use axum::Router;
use oarlock_transport::{Accepts, tls::Tls};
use tokio::{runtime::Handle, sync::watch, task::JoinSet};

use crate::{
    api::Api,
    backend::Backend,
    batch::{self, Queue},
    clients::{Clients, ConnectionSlots},
    config::Config,
    connections::{self, Service},
    exit::{Failure, Kind},
    listen::{Open, listen},
    loops::Loops,
    room::{self, Room},
    tls::{Acceptor, Certificates, Refusals, SecureClients},
};

/// The number of connections that `--listen-metrics-urls` can always have, however many clients there are.
const MONITOR_CONNECTIONS: usize = 64;

/// The open ports for clients.
pub(crate) struct ClientPorts {
    clients: Vec<Open>,
    /// The ports that serve only health and metrics.
    monitors: Vec<Open>,
    places: ConnectionSlots,
    tls: Option<Tls>,
}

/// What the ports serve.
pub(crate) struct Served<B> {
    pub(crate) to_clients: Router,
    pub(crate) to_monitors: Router,
    /// Carries out calls for clients together.
    pub(crate) api: Api<B>,
}

/// The tasks that serve the ports.
#[derive(Default)]
pub(crate) struct Tasks {
    /// The tasks of the ports. They end after a stop, when the requests in progress are answered.
    pub(crate) ports: JoinSet<()>,
    /// The tasks that carry out batches of calls. They end only by a panic.
    pub(crate) batches: JoinSet<()>,
}

impl ClientPorts {
    /// Listens on all URLs for clients. Connections wait until [`serve`](Self::serve) is called.
    ///
    /// # Errors
    /// A certificate cannot be used, or a port not be opened.
    pub(crate) fn open(config: &Config, places: ConnectionSlots) -> Result<Self, Failure> {
        Ok(Self {
            tls: config.client_certificates.as_ref().map(Certificates::load).transpose()?,
            clients: listen("--listen-client-urls", &config.listen_client)?,
            monitors: listen("--listen-metrics-urls", &config.listen_metrics)?,
            places,
        })
    }

    /// Serves until `stopping` is set. The connections are served by the threads of `loops`.
    ///
    /// # Errors
    /// The system's error for a socket.
    pub(crate) fn serve<B: Backend>(
        self,
        loops: &Loops,
        served: &Served<B>,
        refusals: &Refusals,
        stopping: &watch::Receiver<bool>,
    ) -> Result<Tasks, Failure> {
        let (mut tasks, workers) = (Tasks::default(), Handle::current());
        let (mut to_clients, mut to_monitors) = (Vec::new(), Vec::new());
        for thread in loops.handles() {
            let (queue, app) = (Arc::new(Queue::default()), served.to_clients.clone());
            let batches =
                batch::serve(served.api.clone(), Arc::clone(&queue), app.clone(), workers.clone());
            tasks.batches.spawn_on(batches, thread);
            to_clients.push(Service { app, calls: Some(queue), workers: workers.clone() });
            let app = served.to_monitors.clone();
            to_monitors.push(Service { app, calls: None, workers: workers.clone() });
        }
        let monitor_slots = if self.monitors.is_empty() { 0 } else { MONITOR_CONNECTIONS };
        let monitor_slots = ConnectionSlots::new(self.places.set_aside(monitor_slots) as u64);
        let failed = |error| Failure::new(Kind::Io, error).context("cannot listen for clients");
        for (ports, services, places) in [
            (&self.clients, to_clients, &self.places),
            (&self.monitors, to_monitors, &monitor_slots),
        ] {
            let room = Room::new(room::Bounds::default());
            for port in ports {
                let tls = self.tls.clone().filter(|_| port.accepts != Accepts::PlainText);
                let acceptor = tls.map(|tls| {
                    let (places, refusals) = (places.clone(), refusals.clone());
                    Arc::new(Acceptor::new(port.accepts, tls, places, refusals, services.len()))
                });
                for (thread, service) in loops.handles().zip(services.iter().cloned()) {
                    let _sockets_of_this_thread = thread.enter();
                    let listener = port.listener.try_clone().map_err(failed)?;
                    let (room, stopping) = (room.clone(), stopping.clone());
                    if let Some(acceptor) = acceptor.clone() {
                        let clients = SecureClients::new(listener, acceptor, workers.clone())
                            .map_err(failed)?;
                        let served = connections::serve(clients, service, room, stopping);
                        tasks.ports.spawn_on(served, thread);
                    } else {
                        let clients = Clients::new(listener, places.clone()).map_err(failed)?;
                        let served = connections::serve(clients, service, room, stopping);
                        tasks.ports.spawn_on(served, thread);
                    }
                }
            }
        }
        Ok(tasks)
    }
}
