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

use oarlock_membership::{UrlParts, same_url};

use super::urls::in_zone;

/// The most names in one lookup. Each takes a thread.
const MAX_NAMES: usize = 64;

/// How names are resolved.
#[derive(Clone, Copy)]
pub(super) struct Lookup {
    /// Returns the addresses of a name; none if that fails.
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
        let urls: BTreeSet<_> = comparable(ours, theirs).collect();

        let deadline = Instant::now() + self.bound;
        let (sender, answers) = mpsc::channel();
        let mut found = BTreeMap::new();
        for url in urls.into_iter().take(MAX_NAMES).cloned() {
            let Some(parts) = UrlParts::of(&url) else { continue };
            if let Some(ip) = parts.address() {
                let address = Address::new(ip, parts.zone());
                found.insert(url, vec![address]);
                continue;
            }

            // The system's resolver cannot be interrupted, so a slow one is left behind.
            found.insert(url.clone(), Vec::new());
            let sender = sender.clone();
            let name = parts.host().to_owned();
            let look_up = move || drop(sender.send(((self.resolve)(&name), url)));
            drop(thread::Builder::new().name("oarlock-lookup".into()).spawn(look_up));
        }
        drop(sender);

        while let Ok((addresses, url)) =
            answers.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            found.insert(url, addresses.into_iter().map(|ip| Address::new(ip, None)).collect());
        }
        Addresses(found)
    }
}

fn by_system(name: &str) -> Vec<IpAddr> {
    (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
}

/// The URLs of either side that differ from one of the other side only in their host.
fn comparable<'a>(ours: &'a [String], theirs: &'a [String]) -> impl Iterator<Item = &'a String> {
    let pairs = ours.iter().flat_map(|one| theirs.iter().map(move |other| [one, other]));
    pairs.filter(|[one, other]| differ_in_host(one, other)).flatten()
}

/// Whether the URLs have one scheme and one port, and their hosts are spelled differently.
fn differ_in_host(one: &str, other: &str) -> bool {
    let scheme_and_port = |url| UrlParts::of(url).map(|parts| (parts.is_secure(), parts.port()));
    scheme_and_port(one) == scheme_and_port(other) && !same_url(one, other)
}

/// An address of a host.
struct Address {
    ip: IpAddr,
    /// The number of the interface, or its name if this machine does not have it.
    zone: Option<String>,
}

impl Address {
    fn new(ip: IpAddr, zone: Option<&str>) -> Self {
        let zone = zone.map(|zone| match in_zone(ip, zone) {
            Some(SocketAddr::V6(address)) => address.scope_id().to_string(),
            _ => zone.to_owned(),
        });
        Self { ip: ip.to_canonical(), zone }
    }

    /// An address without a zone, such as that of a name, may be on any interface.
    fn matches(&self, other: &Self) -> bool {
        let zones = self.zone.as_ref().zip(other.zone.as_ref());
        self.ip == other.ip && zones.is_none_or(|(one, other)| one == other)
    }
}

/// The addresses of the URLs that were looked up.
pub(super) struct Addresses(BTreeMap<String, Vec<Address>>);

impl Addresses {
    /// Whether two URLs are spelled alike, or lead to one port at a common address.
    pub(super) fn are_same(&self, one: &str, other: &str) -> bool {
        let of = |url: &str| self.0.get(url).map_or(&[][..], Vec::as_slice);
        let has_common_address =
            of(one).iter().any(|one| of(other).iter().any(|other| one.matches(other)));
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

    /// A URL whose failed lookup leaves open whether two members have a URL in common.
    pub(super) fn failure_between<'a>(
        &self,
        one: &'a [String],
        other: &'a [String],
    ) -> Option<&'a String> {
        comparable(one, other).find(|url| self.has_failed(url))
    }

    /// The addresses of the names among `urls`, as clauses to append to an error.
    pub(super) fn in_words<'a>(&self, urls: impl Iterator<Item = &'a String>) -> String {
        let clause = |url: &String| {
            let name = UrlParts::of(url).filter(|parts| parts.address().is_none())?;
            let ips: Vec<_> = self.0.get(url)?.iter().map(|it| it.ip.to_string()).collect();
            Some(format!("; {} resolves to {}", name.host(), ips.join(" and ")))
        };
        urls.filter_map(clause).collect()
    }
}
