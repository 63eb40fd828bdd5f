//! An existing tokio service adopts the node. It brings its data along, and shares its port between clients and peers.
//!
//! Run it with `cargo run -p oarlock-raftnode --example shared_port`.
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;
use std::{io, process};

use oarlock_raftnode::transport::PREFACE_PREFIX;
use oarlock_raftnode::{
    ApplyError, Committed, NodeSetup, RestoreError, SetupError, SnapshotId, SnapshotView,
    StartMode, StateMachine,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// The service's data: the number of visits.
#[derive(Clone, Default)]
struct Visits(u64);

impl StateMachine for Visits {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.0 += 1;
        Ok(self.0)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        self.0 = io::read_to_string(content)?.parse()?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0 // the state is in memory, so each start builds it anew
    }
}

impl SnapshotView for Visits {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }
}

/// Passes a peer's connection to the node, and any other to the service.
async fn route(mut socket: TcpStream, node_address: SocketAddr) -> io::Result<()> {
    let mut first = [0; PREFACE_PREFIX.len()];
    timeout(Duration::from_secs(10), socket.read_exact(&mut first)).await??;
    if first != PREFACE_PREFIX {
        return serve_client(&first, socket).await;
    }
    let mut node = TcpStream::connect(node_address).await?;
    node.set_nodelay(true).and(socket.set_nodelay(true))?;
    node.write_all(&first).await?;
    tokio::io::copy_bidirectional(&mut socket, &mut node).await.map(drop)
}

/// The service's own protocol is an echo. It reads the `first` bytes before the rest.
async fn serve_client(first: &[u8], mut socket: TcpStream) -> io::Result<()> {
    let (rest, mut answer) = socket.split();
    tokio::io::copy(&mut first.chain(rest), &mut answer).await.map(drop)
}

/// Opens the service's port, and returns its address.
async fn open_port(node_address: SocketAddr) -> io::Result<SocketAddr> {
    let port = TcpListener::bind("127.0.0.1:0").await?;
    let address = port.local_addr()?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = port.accept().await {
            tokio::spawn(route(socket, node_address));
        }
    });
    Ok(address)
}

/// Two free addresses. On Linux each run has a loopback address of its own, so that no other takes their ports.
async fn free_addresses() -> io::Result<[SocketAddr; 2]> {
    let [_, b, c, d] = process::id().to_be_bytes();
    let choices = [[127, b + 1, c, d], [127, 0, 0, 1]].map(|ip| SocketAddr::from((ip, 0)));

    let first = TcpListener::bind(&choices[..]).await?;
    let second = TcpListener::bind(&choices[..]).await?;
    Ok([first.local_addr()?, second.local_addr()?])
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let max_wait = Duration::from_secs(30);
    let inner = free_addresses().await?;
    let public = [open_port(inner[0]).await?, open_port(inner[1]).await?];
    let urls = public.map(|address| format!("http://{address}"));
    // The peers dial the service's port, and the node listens on loopback.
    let setup = |at: usize, name: &str| {
        NodeSetup::new(dir.path().join(name), &urls[at]).listen(inner[at].to_string())
    };

    // Every state machine begins empty. The existing data becomes the cluster's first snapshot.
    let mut existing = Visits(41).snapshot().map_err(io::Error::other)?;
    let list = urls.clone();
    let restore =
        move |setup: NodeSetup| setup.restore(&list[..1], 0, &mut *existing, Visits::default());
    let first = setup(0, "first").spawn(restore).await?;

    let start = |list: Vec<_>| {
        move |setup: NodeSetup| setup.start(&list, StartMode::Plain, Visits::default())
    };
    first.invite(&urls[1], max_wait).await?;
    let second = setup(1, "second").spawn(start(urls.to_vec())).await?;
    second.until_voter(second.id(), max_wait).await?;
    assert_eq!(second.propose("visit").await?.output, 42);

    let mut client = TcpStream::connect(public[0]).await?;
    let mut echo = [0; 14];
    client.write_all(b"hello, service").await?;
    client.read_exact(&mut echo).await?;
    assert_eq!(&echo, b"hello, service");

    // The first member loses its directory. Its list names no peer, but it hears the second one dial.
    first.request_shutdown(Duration::ZERO).await?;
    let wiped = setup(0, "empty").founding_delay(max_wait).spawn(start(urls[..1].to_vec())).await;
    let refusal = wiped.err().ok_or("it has bootstrapped a second cluster")?;
    assert!(matches!(refusal, SetupError::InUse { .. }), "{refusal}");
    println!("clients and peers share a port, and a member without its data is refused: {refusal}");
    second.request_shutdown(Duration::ZERO).await?;
    Ok(())
}
