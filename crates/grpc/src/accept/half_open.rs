//! The accepted connections whose handshake has not ended.
//!
//! Any host that reaches the port can open connections and send nothing. Their number is limited, so a new connection
//! replaces an idle one, preferably of the address that has the most.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::{Duration, Instant},
};

use tokio::task::{AbortHandle, Id};

/// How long a handshake cannot be replaced by a connection from its own address. Across the world, a handshake takes
/// about half a second.
const PROTECTED_FOR: Duration = Duration::from_secs(1);

/// The handshakes in progress at one listener, in the order of their arrival.
#[derive(Debug)]
pub(super) struct HalfOpen {
    max: usize,
    handshakes: Vec<Handshake>,
}

#[derive(Debug)]
struct Handshake {
    client: SocketAddr,
    since: Instant,
    handshake: AbortHandle,
}

/// There is no room for another handshake.
#[derive(Debug)]
pub(super) struct Full;

impl HalfOpen {
    /// For at most `max` handshakes, of which one address may have half.
    pub(super) fn new(max: usize) -> Self {
        Self { max: max.max(2), handshakes: Vec::new() }
    }

    /// Makes room for another client. Returns the client whose handshake was aborted for that, if any.
    pub(super) fn evict_for(&mut self, client: SocketAddr) -> Result<Option<SocketAddr>, Full> {
        let to_evict = self.to_evict(owner(client)).ok_or(Full)?;
        Ok(to_evict.map(|to_evict| {
            let entry = self.handshakes.remove(to_evict);
            entry.handshake.abort();
            entry.client
        }))
    }

    pub(super) fn insert(&mut self, client: SocketAddr, handshake: AbortHandle) {
        self.handshakes.push(Handshake { client, since: Instant::now(), handshake });
    }

    /// Forgets a handshake that has ended.
    pub(super) fn remove(&mut self, handshake: Id) {
        self.handshakes.retain(|entry| entry.handshake.id() != handshake);
    }

    /// The handshake that a new one from this address replaces. `Some(None)` if there is room, `None` if none may be
    /// replaced.
    fn to_evict(&self, from: IpAddr) -> Option<Option<usize>> {
        let mut counts = HashMap::new();
        for entry in &self.handshakes {
            *counts.entry(owner(entry.client)).or_insert(0) += 1;
        }
        let own = counts.get(&from).copied().unwrap_or(0);
        let most = counts.values().max().copied().unwrap_or(0);
        let has_share = own >= self.max / 2;
        if !has_share && self.handshakes.len() < self.max {
            return Some(None);
        }
        let oldest = self.handshakes.iter().position(|entry| match has_share {
            true => owner(entry.client) == from,
            false => counts.get(&owner(entry.client)) == Some(&most),
        })?;
        // An address loses a handshake at once if it has more of them than the new client's address will have.
        let at_once = !has_share && most > own + 1;
        (at_once || self.handshakes[oldest].since.elapsed() >= PROTECTED_FOR)
            .then_some(Some(oldest))
    }
}

/// The address under which a client is counted. For IPv6 it is the /64 network, in which a machine can choose any
/// address.
fn owner(client: SocketAddr) -> IpAddr {
    match client.ip().to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX)).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    const MAX: usize = 8;

    struct Port {
        half_open: HalfOpen,
        handshakes: JoinSet<()>,
    }

    impl Port {
        fn new() -> Self {
            Self { half_open: HalfOpen::new(MAX), handshakes: JoinSet::new() }
        }

        /// A silent connection, if there is room for it.
        fn connect(&mut self, from: [u8; 4]) -> Option<Id> {
            let client = SocketAddr::from((from, 1));
            self.half_open.evict_for(client).ok()?;
            let handshake = self.handshakes.spawn(std::future::pending());
            let id = handshake.id();
            self.half_open.insert(client, handshake);
            Some(id)
        }

        async fn aborted(&mut self) -> Id {
            self.handshakes.join_next().await.expect("there are some").expect_err("aborted").id()
        }
    }

    #[tokio::test]
    async fn silent_connections_keep_nobody_out() {
        let mut port = Port::new();
        let first = port.connect([10, 0, 0, 1]).expect("there is room");
        for from in [1, 1, 1, 2, 2, 2, 2] {
            port.connect([10, 0, 0, from]).expect("there is room");
        }
        port.connect([10, 0, 0, 3]).expect("it has fewer than the others");
        assert_eq!(port.aborted().await, first, "the oldest of those with the most");
        assert_eq!(port.half_open.handshakes.len(), MAX);
    }

    #[tokio::test]
    async fn one_address_has_half_of_the_places() {
        let mut port = Port::new();
        let all: Vec<_> = std::iter::from_fn(|| port.connect([10, 0, 0, 1])).collect();
        assert_eq!(all.len(), MAX / 2);
        port.half_open.remove(all[1]);
        assert!(port.connect([10, 0, 0, 1]).is_some(), "a handshake has ended");
        assert!(port.connect([10, 0, 0, 1]).is_none(), "all are new");
        std::thread::sleep(PROTECTED_FOR);
        assert!(port.connect([10, 0, 0, 1]).is_some());
        assert_eq!(port.aborted().await, all[0]);
    }

    #[test]
    fn a_network_of_ipv6_is_one_owner() {
        let address = |text: &str| owner((text.parse::<IpAddr>().expect("an address"), 1).into());
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:1"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:0:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), address("10.0.0.1"));
    }
}
