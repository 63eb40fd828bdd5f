//! Starts a member: founds a cluster, joins one, or continues from the data directory.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use oarlock_raftnode::bootstrap::{Boot, boot, is_initialised};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::{TcpOptions, TcpTransport, query_members};
use oarlock_raftnode::{Config, Levels, NodeBuilder, NodeHandle, StateMachine, WalOptions};
use tokio::net::TcpListener;

use crate::{Fatal, metrics::Metrics};

const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// One member of a replicated service.
#[derive(Debug, clap::Parser)]
pub struct Args {
    /// This member's name.
    #[arg(long)]
    pub name: String,
    /// This member's data directory.
    #[arg(long)]
    pub dir: PathBuf,
    /// Where the other members reach this one, such as http://127.0.0.1:7101.
    #[arg(long)]
    pub peer_url: String,
    /// Where clients connect, such as 127.0.0.1:7001.
    #[arg(long)]
    pub listen: SocketAddr,
    /// At the first start: found a cluster of these members.
    #[arg(long, value_name = "NAME=URL,...", value_delimiter = ',', value_parser = founder)]
    pub found: Vec<(String, [String; 1])>,
    /// At the first start: join the cluster at these peer URLs, after `add-voter` or `add-learner`.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', conflicts_with = "found")]
    pub join: Vec<String>,
    /// Let no restore of a snapshot finish while this file exists, to imitate a large state.
    #[arg(long, value_name = "FILE")]
    pub hold_restores: Option<PathBuf>,
}

fn founder(text: &str) -> Result<(String, [String; 1]), &'static str> {
    let (name, url) = text.split_once('=').ok_or("expected NAME=URL")?;
    Ok((name.into(), [url.into()]))
}

/// A running node, and the port for its clients.
#[derive(Debug)]
pub struct Started<R> {
    pub node: NodeHandle<R>,
    pub metrics: Arc<Metrics>,
    pub listener: TcpListener,
}

/// Starts the node. `token` is part of the cluster's id, so founders of different services refuse each other.
pub async fn start<M: StateMachine>(
    token: &'static str,
    args: Args,
    machine: M,
) -> Result<Started<M::Output>, Fatal> {
    let listener = TcpListener::bind(args.listen)
        .await
        .map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;
    let client_url = format!("tcp://{}", listener.local_addr()?);
    // Opening the log, asking peers, and restoring the last snapshot all block.
    tokio::task::spawn_blocking(move || {
        let mut log = WalOptions::new(&args.dir).open_or_create()?;
        let snapshots = log.snapshots();
        let how = if is_initialised(&log)? { Boot::Restart } else { first_boot(token, &args)? };
        let recovered = boot(&mut log, &*snapshots, &how)?;

        let urls = [args.peer_url];
        let transport = TcpTransport::bind_urls(recovered.identity(), &urls, TcpOptions::new())?;
        let metrics = Arc::new(Metrics::default());
        // `add_voter`, `demote`, expected members and profiles need `Levels::ALL` on every member.
        let config = Config::new().max_levels(Levels::ALL).time_proposals(true);
        let node = NodeBuilder::new(config, recovered, Box::new(log), snapshots)
            .publish(args.name, vec![client_url])
            .peer_urls(urls)
            .observer(metrics.clone())
            .start(machine, |handler| {
                transport.start(handler)?;
                Ok(Arc::new(transport))
            })?;
        Ok(Started { node, metrics, listener })
    })
    .await?
}

fn first_boot(token: &str, args: &Args) -> Result<Boot, Fatal> {
    if !args.found.is_empty() {
        let cluster = Cluster::from_initial(token, &args.found)?;
        let own = cluster.member_by_peer_url(&args.peer_url).filter(|own| own.name == args.name);
        Ok(Boot::New { id: own.ok_or("--found must list --name with --peer-url")?.id, cluster })
    } else if !args.join.is_empty() {
        let cluster = Cluster::decode(&query_members(&args.join, JOIN_TIMEOUT)?)?;
        // A member that has run before must not return with an empty log: it could vote twice.
        let own = cluster.member_by_peer_url(&args.peer_url).filter(|own| !own.is_started());
        Ok(Boot::Join { id: own.ok_or("add --peer-url as a new member first")?.id, cluster })
    } else {
        Err("the first start needs --found or --join".into())
    }
}
