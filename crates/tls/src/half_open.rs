//! Limits the accepted connections whose handshake has not ended. Shared with the crates above; no stable API.
//!
//! Any host that reaches a port can open connections and send nothing. Their number is limited, so a new connection
//! replaces an idle one, preferably of the address that has the most. A short handshake is thus not interrupted by
//! connections from elsewhere.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// The limits of one port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most handshakes in progress.
    pub total: usize,
    /// The most of them from one address.
    pub per_address: usize,
    /// How long a handshake can be replaced only for an address that has fewer than its own.
    pub protected_for: Duration,
}

/// There is no room for another handshake.
#[derive(Debug)]
pub struct Full;

impl Limits {
    /// The key of the handshake that a new one from `from` replaces, or `None` if there is room. `open` has the key,
    /// the address and the start of each handshake in progress, oldest first.
    pub fn to_evict<K>(
        &self,
        from: IpAddr,
        open: impl ExactSizeIterator<Item = (K, IpAddr, Instant)> + Clone,
    ) -> Result<Option<K>, Full> {
        let from = owner(from);
        let mut open = open.map(|(key, address, since)| (key, owner(address), since));
        let mut counts = HashMap::new();
        for (_, owner, _) in open.clone() {
            *counts.entry(owner).or_insert(0) += 1;
        }

        let own = counts.get(&from).copied().unwrap_or(0);
        let most = counts.values().max().copied().unwrap_or(0);
        let has_share = own >= self.per_address;
        if !has_share && open.len() < self.total {
            return Ok(None);
        }

        // An address that has its share replaces one of its own. Any other takes from the address that has the most.
        let is_candidate = |owner| if has_share { owner == from } else { counts[&owner] == most };
        let (oldest, _, since) = open.find(|(_, owner, _)| is_candidate(*owner)).ok_or(Full)?;

        // An address loses a handshake at once if it has more of them than the new connection's address will have.
        let at_once = !has_share && most > own + 1;
        let may_evict = at_once || since.elapsed() >= self.protected_for;
        if may_evict { Ok(Some(oldest)) } else { Err(Full) }
    }
}

/// The address under which a connection is counted. For IPv6 it is the /64 network, in which a machine can choose any
/// address.
fn owner(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX)).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_ipv6_is_one_owner() {
        let address = |text: &str| owner(text.parse().expect("an address"));
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:1"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:0:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), address("10.0.0.1"));
    }
}
