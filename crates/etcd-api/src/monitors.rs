//! The ports for probes and metrics, which may answer before there is a node (M24).
//!
//! They are served once, and only their routes change. So no connection is lost when the node takes over.

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
};

use axum::{Router, extract::Request};
use oarlock_grpc::{Listeners, RefusalCounters, RequestBudget, Service};
use tokio::{runtime::Handle, sync::watch, task::JoinSet};
use tonic::codegen::Service as _;

use crate::{BrowserAccess, Metrics, batch::CallQueue, http};

/// The ports that serve only health and metrics. Dropping this closes them.
pub struct MonitorPorts {
    /// `None` once they are served.
    listeners: Option<Listeners>,
    service: Service<CallQueue>,
    node_routes: Arc<OnceLock<Router>>,
    refusals: RefusalCounters,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl MonitorPorts {
    /// Prepares `listeners` to be served on `workers`.
    pub fn new(
        listeners: Listeners,
        max_streams: Option<u32>,
        access: &BrowserAccess,
        metrics: &Metrics,
        workers: &Handle,
    ) -> Self {
        let node_routes = Arc::new(OnceLock::new());
        let routes = Arc::clone(&node_routes);
        let starting = http::starting_routes();
        let answer =
            move |request: Request| routes.get().unwrap_or(&starting).clone().call(request);

        let service = Service {
            app: http::for_listed_origins(Router::new().fallback(answer), access),
            calls: None,
            max_streams,
            requests: RequestBudget::new(0), // no route reads a body
            shedding: watch::channel(false).1,
            thread: workers.clone(),
            workers: workers.clone(),
        };
        Self {
            listeners: Some(listeners),
            service,
            node_routes,
            refusals: metrics.refused_clients().clone(),
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
        }
    }

    /// Begins to answer. Until [`EtcdApi::serve`](crate::EtcdApi::serve), the member is alive and not ready. A second
    /// call has no effect.
    ///
    /// # Errors
    /// The system's error for a socket.
    pub fn serve(&mut self) -> io::Result<()> {
        let Some(listeners) = self.listeners.take() else { return Ok(()) };
        let services = [self.service.clone()];
        listeners.serve(&services, &self.refusals, &self.stop.subscribe(), &mut self.tasks)
    }

    /// Answers with the node's `routes` from now on.
    pub(crate) fn serve_node(&mut self, routes: Router) -> io::Result<()> {
        self.node_routes.get_or_init(|| routes);
        self.serve()
    }

    /// Resolves after `stopping` is set, when the requests in progress are answered.
    pub(crate) async fn until_stopped(mut self, mut stopping: watch::Receiver<bool>) {
        drop(stopping.wait_for(|stop| *stop).await);
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

impl fmt::Debug for MonitorPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MonitorPorts").finish_non_exhaustive()
    }
}
