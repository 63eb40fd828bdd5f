//! A network within one process, with faults that a seed decides.

mod endpoint;
pub use endpoint::MemTransport;

mod faults;
pub use faults::Faults;

mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::Identity;
use endpoint::Endpoint;

/// A network of [`MemTransport`]s in one process, for tests.
///
/// Each direction of a link draws its faults from a generator that is seeded with the network's seed and the two ids,
/// so the n-th envelope of a link always gets the same faults. Without faults the network keeps the order per peer and
/// lane, as TCP does. [`Faults::duplicate`] and [`Faults::reorder`] break that order, as messages of an old connection
/// can.
///
/// Clones are handles to the same network.
///
/// ```
/// # use std::{io::Read, sync::{Arc, mpsc}};
/// # use oarlock_transport::*;
/// # use bytes::Bytes;
/// # struct Inbox(mpsc::Sender<Bytes>);
/// # impl Handler for Inbox {
/// #     fn hello(&self, _: u64) -> Bytes { Bytes::new() }
/// #     fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> { Ok(()) }
/// #     fn receive(&self, _: u64, _: Lane, head: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
/// #         let _ = self.0.send(head);
/// #         Ok(())
/// #     }
/// #     fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> { Ok(()) }
/// #     fn unreachable(&self, _: u64) {}
/// #     fn refused(&self, _: u64, _: &Refusal) {}
/// #     fn members(&self) -> Option<Bytes> { None }
/// # }
/// # let (sender, inbox) = mpsc::channel();
/// let network = MemNetwork::new(42);
/// let one = network.endpoint(Identity::new(1, 7));
/// let two = network.endpoint(Identity::new(2, 7));
/// # one.start(Arc::new(Inbox(mpsc::channel().0)));
/// two.start(Arc::new(Inbox(sender)));
/// one.add_peer(2, &[])?;
/// one.send(vec![Envelope::new(2, Lane::Message, "ahoy")]);
/// assert_eq!(inbox.recv()?, "ahoy");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct MemNetwork {
    net: Arc<Net>,
}

impl fmt::Debug for MemNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemNetwork").field("seed", &self.net.seed).finish_non_exhaustive()
    }
}

impl MemNetwork {
    /// A network without endpoints and without faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { net: Arc::new(Net { seed, state: Mutex::default() }) }
    }

    /// A new endpoint. It joins the network when it is [started](MemTransport::start), and replaces an endpoint with
    /// the same id, as a restarted process does.
    pub fn endpoint(&self, identity: Identity) -> MemTransport {
        MemTransport::new(Arc::clone(&self.net), identity)
    }

    /// Sets the faults of every link.
    pub fn set_faults(&self, faults: Faults) {
        self.net.state.lock().faults = faults;
    }

    /// Whether endpoints refuse peer URLs that TCP would refuse, so that tests of a service can get those errors. Off
    /// by default, because this network does not use URLs.
    pub fn check_urls(&self, check: bool) {
        self.net.state.lock().checks_urls = check;
    }

    /// Cuts one direction of a link. Envelopes that are on their way are lost, too.
    pub fn cut(&self, from: u64, to: u64) {
        self.net.state.lock().cut.insert((from, to));
    }

    /// Restores one direction of a link.
    pub fn mend(&self, from: u64, to: u64) {
        self.net.state.lock().cut.remove(&(from, to));
    }

    /// Splits the network: members of different groups cannot reach each other. Earlier cuts are removed. Members in no
    /// group keep all their links.
    pub fn partition(&self, groups: &[&[u64]]) {
        let mut state = self.net.state.lock();
        state.cut.clear();
        for (i, from) in groups.iter().enumerate() {
            for (_, to) in groups.iter().enumerate().filter(|(j, _)| *j != i) {
                let pairs = from.iter().flat_map(|a| to.iter().map(|b| (*a, *b)));
                state.cut.extend(pairs);
            }
        }
    }

    /// Cuts one member off from every present endpoint, in both directions.
    pub fn isolate(&self, id: u64) {
        let mut state = self.net.state.lock();
        let others: Vec<u64> =
            state.endpoints.keys().copied().filter(|other| *other != id).collect();
        state.cut.extend(others.into_iter().flat_map(|other| [(id, other), (other, id)]));
    }

    /// Removes every cut. Faults stay.
    pub fn heal(&self) {
        self.net.state.lock().cut.clear();
    }

    /// Sends a query to an endpoint, as [`query`](crate::query) does over TCP. `None` if the endpoint does not exist or
    /// does not answer.
    #[must_use]
    pub fn query(&self, to: u64, kind: &str, payload: Bytes) -> Option<Bytes> {
        let endpoint = self.net.state.lock().endpoints.get(&to).cloned()?;
        endpoint.query(kind, payload)
    }
}

struct Net {
    seed: u64,
    state: Mutex<NetState>,
}

#[derive(Default)]
struct NetState {
    endpoints: BTreeMap<u64, Arc<Endpoint>>,
    faults: Faults,
    /// Each direction of a link draws its faults from a generator of its own.
    links: BTreeMap<(u64, u64), fastrand::Rng>,
    cut: BTreeSet<(u64, u64)>,
    checks_urls: bool,
}

/// The faults of one envelope: an element for each copy, with its delay, and `true` if it may overtake others.
type Deliveries = Vec<(Duration, bool)>;

impl NetState {
    fn link(&mut self, seed: u64, from: u64, to: u64) -> &mut fastrand::Rng {
        self.links.entry((from, to)).or_insert_with(|| {
            let seed = seed
                ^ from.rotate_left(17).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                ^ to.rotate_left(43);
            fastrand::Rng::with_seed(seed)
        })
    }
}

impl Net {
    /// The endpoint at the other end, unless the link is cut or no such endpoint exists.
    fn reach(&self, from: u64, to: u64) -> Option<Arc<Endpoint>> {
        let state = self.state.lock();
        if state.cut.contains(&(from, to)) { None } else { state.endpoints.get(&to).cloned() }
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.state.lock().cut.contains(&(from, to))
    }

    fn draw_deliveries(&self, from: u64, to: u64) -> Deliveries {
        let mut state = self.state.lock();
        let faults = state.faults.clone();
        faults.draw(state.link(self.seed, from, to))
    }

    fn delay(&self, from: u64, to: u64) -> Duration {
        let mut state = self.state.lock();
        let faults = state.faults.clone();
        faults.draw_delay(state.link(self.seed, from, to))
    }
}
