//! A distant member is not taken for a silent one.

use crate::repair::BOUND;
use crate::util::{accepted, joiner, put_eventually};
use oarlock_tests::{Cluster, Outcome, free_port, scenario, server_binary};
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// A relay in front of each peer port, which delays all bytes.
pub(crate) struct Relays {
    one_way: watch::Sender<Duration>,
    _runtime: Runtime,
}

impl Relays {
    /// Takes over the peer ports of members that do not run yet. There is no delay at first.
    pub(crate) fn before(cluster: &mut Cluster) -> Outcome<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let one_way = watch::Sender::new(Duration::ZERO);
        for member in &mut cluster.members {
            let (advertised, hidden) = (member.flags.peer_port, free_port()?);
            member.flags.extra.push(format!("--listen-peer-urls=http://127.0.0.1:{hidden}"));
            let listener =
                runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, advertised)))?;
            let delay = one_way.subscribe();
            runtime.spawn(async move {
                while let Ok((dialler, _)) = listener.accept().await {
                    tokio::spawn(relay(dialler, hidden, delay.clone()));
                }
            });
        }
        Ok(Self { one_way, _runtime: runtime })
    }

    pub(crate) fn set_round_trip(&self, time: Duration) {
        self.one_way.send_replace(time / 2);
    }
}

async fn relay(
    mut dialler: TcpStream,
    port: u16,
    delay: watch::Receiver<Duration>,
) -> io::Result<()> {
    let mut acceptor = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    dialler.set_nodelay(true)?;
    acceptor.set_nodelay(true)?;
    let (from_dialler, to_dialler) = dialler.split();
    let (from_acceptor, to_acceptor) = acceptor.split();
    let there = carry(from_dialler, to_acceptor, &delay);
    tokio::try_join!(there, carry(from_acceptor, to_dialler, &delay)).map(drop)
}

/// Goes on reading while earlier bytes wait, so that their delays do not add up.
async fn carry(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    delay: &watch::Receiver<Duration>,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + *delay.borrow();
            sender.send((due, buffer[..len].to_vec())).map_err(io::Error::other)?;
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

#[test]
fn a_fifth_member_joins_at_a_round_trip_of_300_ms() {
    scenario("distant-join", |scratch| {
        let flags = [
            "--heartbeat-interval=300",
            "--election-timeout=3000",
            "--strict-reconfig-check=false",
        ];
        let mut cluster = Cluster::prepare(scratch.path(), 4, &flags, &server_binary()?)?;
        let relays = Relays::before(&mut cluster)?;
        cluster.start_all()?;
        let (client, mut fifth) = (cluster.client(0)?, joiner(scratch, &cluster, "m5")?);
        accepted("the addition", || client.member_add(&fifth.flags.peer_url(), false))?;

        relays.set_round_trip(Duration::from_millis(300));
        fifth.flags.extra.extend(flags.map(str::to_owned));
        fifth.spawn()?;
        fifth.wait_healthy(BOUND)?;
        put_eventually(&fifth.client()?, "joined", "x", BOUND).map(drop)
    });
}
