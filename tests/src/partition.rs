//! Partitions between real members: a relay in front of each peer port stops the traffic of one member.
//!
//! Nothing is refused or closed: bytes wait until the partition heals, as they do with TCP. Clients reach every member.

use crate::{Cluster, Outcome, free_port};
use prost::Message;
use std::io;
use std::net::Ipv4Addr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

/// The relays of a cluster without TLS. They end when this is dropped.
#[derive(Debug)]
pub struct Network {
    /// The id of the member that is cut off.
    isolated: watch::Sender<Option<u64>>,
    _relays: Runtime,
}

/// The two ends of a connection, as its hello names them (`crates/transport/src/codec/greeting.rs`).
#[derive(Message)]
struct Ends {
    #[prost(fixed64, tag = "3")]
    from: u64,
    #[prost(fixed64, tag = "4")]
    to: u64,
}

impl Network {
    /// Takes over the peer ports of members that do not run yet, and lets the members listen on others.
    ///
    /// # Errors
    /// If a port cannot be had.
    pub fn between(cluster: &mut Cluster) -> Outcome<Self> {
        let relays = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let isolated = watch::Sender::new(None);
        for member in &mut cluster.members {
            let (advertised, hidden) = (member.flags.peer_port, free_port()?);
            member.flags.extra.push(format!("--listen-peer-urls=http://127.0.0.1:{hidden}"));
            let listener = relays.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, advertised)))?;
            let isolated = isolated.subscribe();
            relays.spawn(async move {
                while let Ok((dialler, _)) = listener.accept().await {
                    tokio::spawn(relay(dialler, hidden, isolated.clone()));
                }
            });
        }
        Ok(Self { isolated, _relays: relays })
    }

    /// Cuts the member with this id off from all others.
    pub fn isolate(&self, id: u64) {
        self.isolated.send_replace(Some(id));
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.isolated.send_replace(None);
    }
}

async fn relay(
    mut dialler: TcpStream,
    port: u16,
    isolated: watch::Receiver<Option<u64>>,
) -> io::Result<()> {
    let mut acceptor = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    dialler.set_nodelay(true)?;
    acceptor.set_nodelay(true)?;
    let (hello, ends) = read_hello(&mut dialler).await?;
    let ((from_dialler, to_dialler), (from_acceptor, to_acceptor)) =
        (dialler.split(), acceptor.split());
    let there = carry(hello.as_slice().chain(from_dialler), to_acceptor, &ends, isolated.clone());
    tokio::try_join!(there, carry(from_acceptor, to_dialler, &ends, isolated)).map(drop)
}

/// Reads a connection up to the end of the hello's head.
async fn read_hello(dialler: &mut TcpStream) -> io::Result<(Vec<u8>, Ends)> {
    /// The preface and a frame's header, which ends with the length of the head and the number of payloads.
    const BEFORE_BODY: usize = 8 + 20;
    let mut bytes = vec![0; BEFORE_BODY];
    dialler.read_exact(&mut bytes).await?;
    let mut numbers = &bytes[BEFORE_BODY - 8..];
    let (head_len, payloads) =
        (numbers.read_u32().await? as usize, numbers.read_u32().await? as usize);
    let head = BEFORE_BODY + size_of::<u32>() * payloads;
    bytes.resize(head + head_len, 0);
    dialler.read_exact(&mut bytes[BEFORE_BODY..]).await?;
    let ends = Ends::decode(&bytes[head..])?;
    Ok((bytes, ends))
}

/// Passes bytes on while neither end is cut off.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    ends: &Ends,
    mut isolated: watch::Receiver<Option<u64>>,
) -> io::Result<()> {
    let is_open =
        |isolated: &Option<u64>| isolated.is_none_or(|id| id != ends.from && id != ends.to);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let len = from.read(&mut buffer).await?;
        isolated.wait_for(is_open).await.map(drop).map_err(io::Error::other)?;
        if len == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..len]).await?;
    }
}
