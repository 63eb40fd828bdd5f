//! Puts the API together: the routes, the batch loops and the background tasks of one node.

use std::{fmt, io, path::PathBuf, time::Duration};

use axum::Router;
use oarlock_grpc::{ConnectionThreads, Listeners, Service};
use tokio::{runtime::Handle, sync::watch, task::JoinSet};

use crate::{
    batch::{self, CallQueue},
    gateway,
    http::{self, BrowserAccess},
    leases,
    limits::RequestLimits,
    node::{Backend, Node, NodeParts},
    services::{Api, Backups, StreamShutdown},
    tasks::{
        compaction::{self, Retention},
        corruption, level_warning, quota_warning,
    },
    users::{UserAccess, UsersConfig},
};

/// The settings of the API.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// The limits for requests.
    pub limits: RequestLimits,
    /// How much history automatic compaction keeps.
    pub retention: Retention,
    /// Which web pages may use the HTTP endpoints.
    pub browser_access: BrowserAccess,
    /// Whether the API is served as JSON, too.
    pub json_gateway: bool,
    /// The node's election timeout. Streams that need a leader end after three without one.
    pub election_timeout: Duration,
    /// An existing directory for the files of backups, while they are being sent.
    pub backup_dir: PathBuf,
    /// How passwords are hashed, and callers are named.
    pub users: UsersConfig,
}

/// The open ports of the API.
#[derive(Debug)]
pub struct ClientPorts {
    /// The ports that serve everything.
    pub clients: Listeners,
    /// The ports that serve only health and metrics.
    pub monitors: Listeners,
}

/// The tasks that serve the ports. Dropping them aborts them.
#[derive(Debug, Default)]
pub struct Tasks {
    /// The tasks of the ports. They end after a stop, when the requests in progress are answered.
    pub ports: JoinSet<()>,
    /// The tasks that carry out batches of calls. They end only by a panic.
    pub batches: JoinSet<()>,
}

/// etcd's API on one node.
pub struct EtcdApi {
    node: Node,
    api: Api<Node>,
    client_routes: Router,
    monitor_routes: Router,
    stream_shutdown: StreamShutdown,
    stop: watch::Sender<bool>,
    workers: Handle,
}

impl EtcdApi {
    /// Starts the background tasks for `node`: lease expiry, compaction and alarms. They, and later the long work of
    /// requests, run on the present tokio runtime until that ends.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(node: NodeParts, config: ApiConfig) -> Self {
        let ApiConfig {
            limits,
            retention,
            browser_access,
            json_gateway,
            election_timeout,
            backup_dir,
            users,
        } = config;
        let (tokens, refusals) = (node.published.tokens.clone(), node.metrics.refusals().clone());
        let access = UserAccess::new(users, tokens, refusals);
        let (node, questions) = Node::new(node);
        let (stop, stopping) = watch::channel(false);
        let stream_shutdown = StreamShutdown::new(node.clone(), election_timeout, stopping);
        let backups = Backups::new(backup_dir);
        let api = Api::new(node.clone(), limits, stream_shutdown.clone(), backups, access);

        let grpc = api.clone().routes();
        let mut http = http::routes(node.clone(), limits.quota_bytes);
        if json_gateway {
            http = http.merge(gateway::routes(grpc.clone(), limits.max_message_bytes()));
        }
        let client_routes = http::beside_grpc(grpc, http, browser_access);
        let monitor_routes = http::monitoring_routes(node.clone(), limits.quota_bytes);

        tokio::spawn(node.purger().clone().run());
        tokio::spawn(level_warning::warn(node.clone()));
        tokio::spawn(compaction::auto_compact(node.clone(), retention));
        tokio::spawn(leases::revoke_when_due(node.clone()));
        tokio::spawn(leases::answer_members(node.clone(), questions));
        let compared = node.handle().clone();
        let found = move || compared.comparison().difference;
        tokio::spawn(corruption::raise_alarms(node.clone(), found, corruption::TICK));
        tokio::spawn(quota_warning::warn_if_full(node.clone(), limits.quota_bytes));

        let workers = Handle::current();
        Self { node, api, client_routes, monitor_routes, stream_shutdown, stop, workers }
    }

    /// Serves the connections of `ports` on `threads`, until [`stop`](Self::stop) is called.
    ///
    /// # Errors
    /// The system's error for a socket.
    pub fn serve(&self, ports: ClientPorts, threads: &ConnectionThreads) -> io::Result<Tasks> {
        let mut tasks = Tasks::default();
        let (mut to_clients, mut to_monitors) = (Vec::new(), Vec::new());
        for thread in threads.handles() {
            let plain = |app: &Router| Service::<CallQueue> {
                app: app.clone(),
                calls: None,
                thread: thread.clone(),
                workers: self.workers.clone(),
            };
            let (queue, batch_loop) =
                batch::new(self.api.clone(), self.client_routes.clone(), self.workers.clone());
            tasks.batches.spawn_on(batch_loop, thread);
            to_clients.push(Service { calls: Some(queue), ..plain(&self.client_routes) });
            to_monitors.push(plain(&self.monitor_routes));
        }
        let (refusals, stopping) = (self.node.refused_clients(), self.stop.subscribe());
        ports.clients.serve(&to_clients, refusals, &stopping, &mut tasks.ports)?;
        ports.monitors.serve(&to_monitors, refusals, &stopping, &mut tasks.ports)?;
        Ok(tasks)
    }

    /// Accepts no more connections and requests, and ends the streams. Calls in progress go on.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Resolves when the keys of cancelled waiters for locks and elections are deleted, or cannot be any more.
    pub async fn cleaned_up(&self) {
        self.stream_shutdown.cleaned_up().await;
    }
}

impl fmt::Debug for EtcdApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdApi").finish_non_exhaustive()
    }
}
