//! Queries over TCP: their payload, the order of their URLs, and their limits.

use std::io::Read;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_transport::{
    FrameFault, Handler, Identity, Lane, PeerInfo, QueryError, Refusal, TcpOptions, TcpTransport,
    Transport, query,
};
use parking_lot::Mutex;

use crate::common::{BOUND, CLUSTER, NOWHERE, url, wait_until, with_growing_timeout};

/// Answers a query with its payload, once the gate is unlocked.
#[derive(Default)]
struct Echo {
    gate: Mutex<()>,
}

impl Handler for Echo {
    fn query(&self, _: &str, payload: Bytes) -> Option<Bytes> {
        drop(self.gate.lock());
        Some(payload)
    }

    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> {
        Err(Refusal::rejected("only queries"))
    }

    fn receive(&self, _: u64, _: Lane, _: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        unreachable!("no peer is admitted")
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        unreachable!("no peer is admitted")
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }
}

fn echo(options: TcpOptions) -> (TcpTransport, Arc<Echo>) {
    let transport = TcpTransport::bind(Identity::new(1, CLUSTER), "127.0.0.1:0", options);
    let (transport, handler) = (transport.expect("a free port"), Arc::new(Echo::default()));
    transport.start(handler.clone()).expect("started");
    (transport, handler)
}

#[test]
fn the_largest_query_arrives_and_the_first_answer_counts() {
    let (one, _) = echo(TcpOptions::new());
    let payload = Bytes::from(vec![7; (32 << 10) - "echo".len()]);
    let answer =
        query(&TcpOptions::new(), &[url(&one), NOWHERE.into()], "echo", payload.clone(), BOUND);
    assert!(answer.expect("an answer") == payload);
}

#[test]
fn a_silent_url_leaves_time_for_the_next() {
    let (one, _) = echo(TcpOptions::new());
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [format!("http://{}", silent.local_addr().expect("bound")), url(&one)];
    with_growing_timeout(Duration::from_millis(200), |timeout| {
        query(&TcpOptions::new(), &urls, "echo", Bytes::new(), timeout)
            .map(drop)
            .map_err(|error| error.to_string())
    });
}

#[test]
fn the_last_url_gets_all_the_time_that_is_left() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [NOWHERE.into(), format!("http://{}", silent.local_addr().expect("bound"))];
    let (start, timeout) = (Instant::now(), Duration::from_millis(200));
    query(&TcpOptions::new(), &urls, "echo", Bytes::new(), timeout).expect_err("nobody answers");
    assert!(start.elapsed() > timeout / 2, "given up after {:?}", start.elapsed());
}

#[test]
fn a_query_beyond_the_limit_is_refused_and_a_waiting_one_is_not_half_open() {
    let (one, handler) = echo(TcpOptions::new().max_queries(1));
    let closed = handler.gate.lock();
    let queries = [url(&one), url(&one)].map(|url| {
        std::thread::spawn(move || query(&TcpOptions::new(), &[url], "echo", Bytes::new(), BOUND))
    });
    wait_until("the refusal", || queries.iter().any(|query| query.is_finished()));
    assert_eq!(one.stats().half_open, 0);
    drop(closed);
    let mut results = queries.map(|query| query.join().expect("no panic"));
    results.sort_by_key(Result::is_err);
    assert!(
        matches!(results, [Ok(_), Err(QueryError::Refused { refusal: Refusal::Busy, .. })]),
        "{results:?}"
    );
}
