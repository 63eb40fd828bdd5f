//! The real [`Network`] and [`PeerPort`]. Their calls block.

use std::future::ready;
use std::io::Read;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use oarlock_transport::{
    FrameFault, Handler, Identity, Lane, PeerInfo, QueryError, Refusal, TcpError, TcpOptions,
    TcpTransport,
};
use parking_lot::Mutex;

use crate::ask::in_parallel;
use crate::network::{BoxFuture, Diallers, Listener, Network, PeerPort, Query, Responder};

/// Runs a future on this thread. One that waits only for a [`TcpNetwork`] is ready when it is first polled.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// Queries over TCP, and the system's clocks.
#[derive(Debug)]
pub struct TcpNetwork {
    options: TcpOptions,
    created: Instant,
}

impl TcpNetwork {
    /// A network that connects with these options, such as certificates for `https` URLs.
    #[must_use]
    pub fn new(options: TcpOptions) -> Self {
        Self { options, created: Instant::now() }
    }
}

impl Network for TcpNetwork {
    fn now(&self) -> Duration {
        self.created.elapsed()
    }

    fn unix_time(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        thread::sleep(time);
        Box::pin(ready(()))
    }

    fn ask(&self, queries: Vec<Query>) -> BoxFuture<'_, Vec<Result<Bytes, QueryError>>> {
        let answers = in_parallel(&queries, |query| {
            // The transport divides the time between the URLs.
            let timeout = query.timeout * query.urls.len() as u32;
            oarlock_transport::query(
                &self.options,
                &query.urls,
                query.kind,
                query.payload.clone(),
                timeout,
            )
        });
        Box::pin(ready(answers))
    }
}

/// A peer port, given as the function that creates a transport there.
#[derive(Debug)]
pub struct TcpPort<F>(pub F);

impl<F: Fn(Identity) -> Result<TcpTransport, TcpError>> PeerPort for TcpPort<F> {
    fn listen(
        &self,
        identity: Identity,
        responder: Responder,
    ) -> Result<Box<dyn Listener>, TcpError> {
        let transport = (self.0)(identity)?;
        let handler = Arc::new(NoNode { responder, diallers: Mutex::default() });
        transport.start(handler.clone())?;
        Ok(Box::new(OpenPort { _transport: transport, handler }))
    }
}

struct OpenPort {
    _transport: TcpTransport,
    handler: Arc<NoNode>,
}

impl Listener for OpenPort {
    fn diallers(&self) -> Diallers {
        self.handler.diallers.lock().clone()
    }
}

/// The handler of a member without a node.
struct NoNode {
    responder: Responder,
    diallers: Mutex<Diallers>,
}

impl Handler for NoNode {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        self.diallers.lock().add_fellow(peer);
        Err(Refusal::Busy)
    }

    fn misdirected(&self, peer: &PeerInfo, member: u64) {
        self.diallers.lock().add_misdirected(peer, member);
    }

    fn receive(&self, _: u64, _: Lane, _: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        Ok(())
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }

    fn query(&self, kind: &str, payload: Bytes) -> Option<Bytes> {
        (self.responder)(kind, &payload)
    }
}
