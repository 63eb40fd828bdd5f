//! Three members of a replicated counter that encrypt their connections and check one another's certificates.
//!
//! Run it with `cargo run -p oarlock-raftnode --example counter_tls`. Here the example makes the
//! certificates itself. In production each member has one from your CA, valid for the host in its peer URL.
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::tls::{Authority, Request, Tls, TlsOptions};
use oarlock_raftnode::transport::{TcpOptions, TcpTransport};
use oarlock_raftnode::{Config, MemSnapshots, MemStore, NodeBuilder, NodeHandle};

#[path = "counter.rs"]
#[allow(dead_code, reason = "this example has members of its own")]
pub(crate) mod counter;
use counter::Counter;

/// Writes a member's certificate and key to `dir`, and loads them.
fn certificates(name: &str, authority: &Authority, dir: &Path) -> Result<Tls, Box<dyn Error>> {
    let [ca, cert, key] =
        ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|file| dir.join(file));
    authority.write_ca(&ca)?;
    authority.issue(&Request::new(["127.0.0.1"]).common_name(name))?.write(&cert, &key)?;
    // The files are read again when they change, so a certificate can be renewed without a restart.
    Ok(Tls::load(TlsOptions::new(cert, key).trusted_ca(ca))?)
}

fn start(
    id: u64,
    cluster: &Cluster,
    listener: TcpListener,
    tls: Tls,
) -> Result<NodeHandle<u64>, Box<dyn Error>> {
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster: cluster.clone() })?;
    let options = TcpOptions::new().tls(tls);
    let transport = Arc::new(TcpTransport::new(recovered.identity(), vec![listener], options)?);
    let node = NodeBuilder::new(Config::new(), recovered, Box::new(log), Arc::new(snapshots));
    Ok(node.start(Counter::default(), |handler| {
        transport.start(handler)?;
        Ok(transport)
    })?)
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new("the counters' CA")?;
    let names = ["a", "b", "c"];
    let listeners = names.map(|_| TcpListener::bind("127.0.0.1:0"));
    let mut members = Vec::new();
    for (name, listener) in names.into_iter().zip(listeners) {
        let listener = listener?;
        let url = format!("https://{}", listener.local_addr()?);
        members.push((name, url, listener));
    }
    let urls: Vec<_> = members.iter().map(|(name, url, _)| (*name, [url.clone()])).collect();
    let cluster = Cluster::from_initial("counters", &urls)?;
    let mut nodes = Vec::new();
    for (name, _, listener) in members {
        let id = cluster.member_by_name(name).ok_or("it is listed")?.id;
        nodes.push(start(id, &cluster, listener, certificates(name, &authority, dir.path())?)?);
    }

    let add = |node: &NodeHandle<u64>, step: u64| node.propose(step.to_be_bytes().to_vec()).wait();
    assert_eq!(add(&nodes[0], 40)?.output, 40);
    assert_eq!(add(&nodes[1], 2)?.output, 42);
    println!("40 by one member and 2 by another are 42, and nobody else could read or count along");
    for node in &nodes {
        node.shutdown();
    }
    Ok(())
}
