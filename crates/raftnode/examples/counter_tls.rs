//! Three members of a replicated counter that encrypt their connections and check one another's certificates.
//!
//! Run it with `cargo run -p oarlock-raftnode --example counter_tls`. Here the example makes the
//! certificates itself. In production each member has one from your CA, valid for the host in its peer URL.
//!
//! A copy of this file needs the feature `tls`. For `Authority`, it also needs `oarlock-transport` with the feature
//! `certificates`.
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::{io, process, thread};

use oarlock_raftnode::transport::TcpOptions;
use oarlock_raftnode::transport::tls::{Authority, Request, Tls, TlsOptions};
use oarlock_raftnode::{NodeHandle, NodeSetup, ProposeError, StartMode};

#[path = "counter.rs"]
#[allow(dead_code, reason = "this example has members of its own")]
pub(crate) mod counter;
use counter::Counter;

/// Writes a member's certificate and key to `dir`, and loads them.
fn certificates(
    name: &str,
    host: &str,
    authority: &Authority,
    dir: &Path,
) -> Result<Tls, Box<dyn Error>> {
    let [ca, cert, key] =
        ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|file| dir.join(file));
    authority.write_ca(&ca)?;
    authority.issue(&Request::new([host]).common_name(name))?.write(&cert, &key)?;
    // The files are read again when they change, so a certificate can be renewed without a restart.
    Ok(Tls::load(TlsOptions::new(cert, key).trusted_ca(ca))?)
}

/// On Linux each run has a loopback address of its own, so that no other takes its ports.
fn host() -> String {
    let [_, b, c, d] = process::id().to_be_bytes();
    let own = format!("127.{}.{c}.{d}", b + 1);
    let exists = TcpListener::bind((own.as_str(), 0)).is_ok();
    if exists { own } else { "127.0.0.1".into() }
}

/// Three peer URLs with ports that are free on `host`.
fn free_urls(host: &str) -> io::Result<Vec<String>> {
    let any_port = || TcpListener::bind((host, 0));
    let listeners = [any_port()?, any_port()?, any_port()?];
    listeners.iter().map(|listener| Ok(format!("https://{}", listener.local_addr()?))).collect()
}

/// Adds `step` through this member, and returns the count.
fn add(node: &NodeHandle<u64>, step: u64) -> Result<u64, ProposeError> {
    Ok(node.propose(step.to_be_bytes().to_vec()).wait()?.output)
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let host = host();
    let authority = Authority::new("the counters' CA")?;
    let peers = free_urls(&host)?;

    // The first start blocks until all members answer. So each gets a thread, in place of its own process.
    let mut starts = Vec::new();
    for (name, url) in ["a", "b", "c"].into_iter().zip(&peers) {
        let options = TcpOptions::new().tls(certificates(name, &host, &authority, dir.path())?);
        let setup = NodeSetup::new(dir.path().join(name), url).transport(options);
        let peers = peers.clone();
        let start =
            thread::spawn(move || setup.start(&peers, StartMode::Plain, Counter::default()));
        starts.push(start);
    }

    let mut nodes = Vec::new();
    for start in starts {
        nodes.push(start.join().map_err(|_| "a start has panicked")??);
    }

    assert_eq!(add(&nodes[0], 40)?, 40);
    assert_eq!(add(&nodes[1], 2)?, 42);
    println!("40 by one member and 2 by another are 42, and nobody else could read or count along");
    for node in &nodes {
        node.shutdown();
    }
    Ok(())
}
