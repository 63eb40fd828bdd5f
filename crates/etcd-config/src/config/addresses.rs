//! Compares peer URLs by the addresses of their hosts. Source: `URLStringsEqual` in etcd's `pkg/netutil`.
//!
//! etcd compares the first address of each name. Here any common address counts, because their order may change.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use oarlock_membership::same_url;

use super::urls::split;

/// The most names in one lookup. Each takes a thread.
const MAX_NAMES: usize = 64;

/// How names are resolved.
#[derive(Clone, Copy)]
pub(super) struct Lookup {
    /// Returns the addresses of `host:port`; none if that fails.
    pub(super) resolve: fn(&str) -> Vec<IpAddr>,
    /// How long all names together may take.
    pub(super) bound: Duration,
}

impl Lookup {
    /// For a member that cannot start without the answer. A resolver waits 5 s before it tries its second server.
    pub(super) const PATIENT: Self = Self { resolve: by_system, bound: Duration::from_secs(10) };
    /// For a member that may have data, and then starts without the answer.
    pub(super) const BRIEF: Self = Self { resolve: by_system, bound: Duration::from_secs(2) };

    /// Resolves the URLs that differ from one of the other side only in their host.
    pub(super) fn addresses(self, ours: &[String], theirs: &[String]) -> Addresses {
        let pairs = ours.iter().flat_map(|one| theirs.iter().map(move |other| [one, other]));
        let urls: BTreeSet<_> =
            pairs.filter(|[one, other]| differ_in_host(one, other)).flatten().collect();

        let deadline = Instant::now() + self.bound;
        let (sender, answers) = mpsc::channel();
        let mut found = BTreeMap::new();
        for url in urls.into_iter().take(MAX_NAMES).cloned() {
            if let Ok(address) = split(&url).1.parse::<SocketAddr>() {
                found.insert(url, vec![address.ip().to_canonical()]);
                continue;
            }

            // The system's resolver cannot be interrupted, so a slow one is left behind.
            found.insert(url.clone(), Vec::new());
            let sender = sender.clone();
            let look_up = move || drop(sender.send(((self.resolve)(split(&url).1), url)));
            drop(thread::Builder::new().name("oarlock-lookup".into()).spawn(look_up));
        }
        drop(sender);

        while let Ok((addresses, url)) =
            answers.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            found.insert(url, addresses);
        }
        Addresses(found)
    }
}

fn by_system(host_port: &str) -> Vec<IpAddr> {
    let addresses = host_port.to_socket_addrs().into_iter().flatten();
    addresses.map(|address| address.ip().to_canonical()).collect()
}

/// Whether the URLs have one scheme and one port, and their hosts are spelled differently.
fn differ_in_host(one: &str, other: &str) -> bool {
    let has_same_scheme = split(one).0 == split(other).0;
    let has_same_port = one.rsplit(':').next() == other.rsplit(':').next();
    has_same_scheme && has_same_port && !same_url(one, other)
}

/// The addresses of the URLs that were looked up.
pub(super) struct Addresses(BTreeMap<String, Vec<IpAddr>>);

impl Addresses {
    /// Whether two URLs are spelled alike, or lead to one port at a common address.
    pub(super) fn are_same(&self, one: &str, other: &str) -> bool {
        let of = |url: &str| self.0.get(url).map_or(&[][..], Vec::as_slice);
        let has_common_address = of(one).iter().any(|address| of(other).contains(address));
        same_url(one, other) || (differ_in_host(one, other) && has_common_address)
    }

    /// Whether two members have the same URLs, in any order.
    pub(super) fn are_all_same(&self, one: &[String], other: &[String]) -> bool {
        let covers = |all: &[String], some: &[String]| {
            some.iter().all(|url| all.iter().any(|known| self.are_same(url, known)))
        };
        one.len() == other.len() && covers(one, other) && covers(other, one)
    }

    /// Whether the lookup of `url` was needed, and has failed.
    pub(super) fn has_failed(&self, url: &str) -> bool {
        self.0.get(url).is_some_and(Vec::is_empty)
    }
}
