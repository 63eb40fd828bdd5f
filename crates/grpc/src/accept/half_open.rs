//! The accepted connections whose handshake has not ended. [`Limits`] chooses the one that makes room.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use oarlock_tls::half_open::{Full, Limits};
use tokio::task::{AbortHandle, Id};

/// How long a handshake cannot be replaced by a connection from its own address. Across the world, a handshake takes
/// about half a second.
const PROTECTED_FOR: Duration = Duration::from_secs(1);

/// The handshakes in progress at one listener, in the order of their arrival.
#[derive(Debug)]
pub(super) struct HalfOpen {
    limits: Limits,
    handshakes: Vec<Handshake>,
}

#[derive(Debug)]
struct Handshake {
    client: SocketAddr,
    since: Instant,
    handshake: AbortHandle,
}

impl HalfOpen {
    /// For at most `max` handshakes, of which one address may have half.
    pub(super) fn new(max: usize) -> Self {
        let total = max.max(2);
        let limits = Limits { total, per_address: total / 2, protected_for: PROTECTED_FOR };
        Self { limits, handshakes: Vec::new() }
    }

    /// Makes room for another client. Returns the client whose handshake was aborted for that, if any.
    pub(super) fn evict_for(&mut self, client: SocketAddr) -> Result<Option<SocketAddr>, Full> {
        let open = self.handshakes.iter().enumerate();
        let open = open.map(|(at, entry)| (at, entry.client.ip(), entry.since));
        let Some(victim) = self.limits.to_evict(client.ip(), open)? else { return Ok(None) };

        let entry = self.handshakes.remove(victim);
        entry.handshake.abort();
        Ok(Some(entry.client))
    }

    pub(super) fn insert(&mut self, client: SocketAddr, handshake: AbortHandle) {
        self.handshakes.push(Handshake { client, since: Instant::now(), handshake });
    }

    /// Forgets a handshake that has ended.
    pub(super) fn remove(&mut self, handshake: Id) {
        self.handshakes.retain(|entry| entry.handshake.id() != handshake);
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
}
