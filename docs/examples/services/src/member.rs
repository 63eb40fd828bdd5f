//! A member's process: its flags, its start, its HTTP server and its end.

use std::{error::Error, net::SocketAddr, path::PathBuf, process::ExitCode};

use axum::{
    Router,
    extract::{DefaultBodyLimit, State},
    routing::get,
};
use clap::Parser;
use oarlock_service::Node;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::Failure;
use crate::expiry::{Leases, expire_while_leading};

/// Bounds the memory of the kept answers, and keeps each below the 16 KiB that survive a change of the leader.
const MAX_BODY_BYTES: usize = 4 << 10;

/// One member of a replicated service. The same flags serve for every start, also after the directory was lost.
#[derive(Parser)]
struct Args {
    /// This member's data directory.
    #[arg(long)]
    dir: PathBuf,
    /// Where the other members reach this one, such as http://10.0.0.1:7101.
    #[arg(long)]
    url: String,
    /// The URLs of all members.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
    peers: Vec<String>,
    /// Where to listen for the other members, if not at the URL: 0.0.0.0:7101 in a container, for example.
    #[arg(long)]
    listen: Option<String>,
    /// Where to listen for clients, such as 127.0.0.1:7001.
    #[arg(long)]
    http: SocketAddr,
    /// Holds the cluster at this version, so that its program can still come back.
    #[arg(long)]
    max_version: Option<u32>,
}

/// Serves `routes`, `/ready` and `/metrics` until SIGINT or SIGTERM, or until the member fails. It has threads of its
/// own.
#[tokio::main(flavor = "current_thread")]
pub async fn run<S: Leases>(routes: Router<Node<S>>) -> ExitCode {
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("info,raft=warn"));
    let Err(error) = serve(Args::parse(), routes).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error:?}"); // with its causes
    ExitCode::FAILURE
}

async fn serve<S: Leases>(args: Args, routes: Router<Node<S>>) -> Result<(), Box<dyn Error>> {
    let mut setup = Node::<S>::at(args.dir, args.url).replace_if_lost();
    if let Some(address) = args.listen {
        setup = setup.listen(address);
    }
    if let Some(version) = args.max_version {
        setup = setup.max_version(version);
    }
    let node = setup.start(&args.peers).await?;

    let metrics = node.handle().metrics();
    let routes = routes
        .route("/metrics", get(async move || metrics.to_string()))
        .route(
            "/ready",
            get(async |State(node): State<Node<S>>| node.ready().await.map_err(Failure::from)),
        )
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(node.clone());
    let listener = TcpListener::bind(args.http).await;
    let listener = listener.map_err(|error| format!("cannot listen on {}: {error}", args.http))?;

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        served = axum::serve(listener, routes) => served?,
        () = expire_while_leading(&node) => {}
        _ = node.until_end() => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    Ok(node.stop().await?) // a leader hands over first; a member that has failed says why
}
