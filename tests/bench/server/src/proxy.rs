//! A TCP proxy on loopback that delays all bytes, as a distant link does. It needs no privileges.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

/// The limits for the data in flight in one direction. Beyond them, the sender waits.
const CHUNK_BYTES: usize = 16 << 10;
const MAX_CHUNKS: usize = 1024;

/// A listening proxy. Its connections end with it.
pub(crate) struct Proxy(JoinHandle<()>);

impl Proxy {
    /// Connects the callers of `port` to the port `target`, with `delay` in each direction.
    pub(crate) async fn start(port: u16, target: u16, delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        Ok(Self(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(connect(caller, target, delay));
            }
        })))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn connect(mut caller: TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await?;
    caller.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_server, to_server)) = (caller.split(), server.split());
    tokio::try_join!(copy(from_caller, to_server, delay), copy(from_server, to_caller, delay))?;
    Ok(())
}

/// Reads on while earlier chunks wait, so that their delays do not add up.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: Duration) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel(MAX_CHUNKS);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let len @ 1.. = from.read(&mut buffer).await? {
            let chunk = (Instant::now() + delay, buffer[..len].to_vec());
            sender.send(chunk).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
