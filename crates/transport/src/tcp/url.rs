//! Peer URLs: `http://host:port` or `https://host:port`, as in etcd.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use crate::PeerError;

/// Whether [`TcpTransport`](crate::TcpTransport) can dial these URLs. Check this before a member is added, because a
/// member that no peer can reach still counts in every majority. Host names are not resolved.
///
/// # Errors
/// [`PeerError::NoUrl`], [`PeerError::BadUrl`], as from [`add_peer`](crate::Transport::add_peer).
///
/// ```
/// use oarlock_transport::check_peer_urls;
/// assert!(check_peer_urls(7, &["http://10.0.0.7:2380".into()]).is_ok());
/// assert!(check_peer_urls(7, &["10.0.0.7:2380".into()]).is_err(), "the scheme is missing");
/// ```
pub fn check_peer_urls(id: u64, urls: &[String]) -> Result<(), PeerError> {
    PeerUrl::parse_all(id, urls).map(drop)
}

/// A parsed peer URL. Two are equal if they name the same address, even if they are spelled differently.
#[derive(Clone, Debug)]
pub(super) struct PeerUrl {
    text: String,
    is_secure: bool,
    /// A name in lower case, or an address as the standard library formats it, with `%` and its zone if it has one.
    host: String,
    port: u16,
}

impl PartialEq for PeerUrl {
    fn eq(&self, other: &Self) -> bool {
        (self.is_secure, self.target()) == (other.is_secure, other.target())
    }
}

impl PeerUrl {
    pub(super) fn parse(url: &str) -> Result<Self, PeerError> {
        Self::parse_parts(url)
            .map_err(|reason| PeerError::BadUrl { url: url.chars().take(200).collect(), reason })
    }

    fn parse_parts(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or("no scheme, expected http://host:port")?;
        let is_secure = scheme.eq_ignore_ascii_case("https");
        if is_secure && cfg!(not(feature = "tls")) {
            return Err("https needs the feature `tls` of oarlock-transport");
        }
        if !is_secure && !scheme.eq_ignore_ascii_case("http") {
            return Err("unknown scheme, expected http://host:port");
        }

        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#', '@']) {
            return Err("has a path, a query or a user, expected http://host:port");
        }
        let (host, port) =
            authority.rsplit_once(':').ok_or("no port, expected http://host:port")?;

        // An IPv6 address is written in brackets, and resolved without them.
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let (name, zone) = match bare {
            Some(text) => ipv6(text).ok_or("what is in brackets is not an IPv6 address")?,
            None if host.contains([':', '[', ']']) => return Err("an IPv6 address needs brackets"),
            None => (host, None),
        };
        if host.is_empty() || host.len() > 255 || host.contains(char::is_whitespace) {
            return Err("no usable host, expected http://host:port");
        }

        let is_digits = port.bytes().all(|byte| byte.is_ascii_digit());
        let port = match port.parse() {
            Ok(port) if port > 0 && is_digits => port,
            _ => return Err("no usable port, expected http://host:port"),
        };

        let host = match (name.parse::<IpAddr>(), zone) {
            (Ok(address), Some(zone)) => format!("{address}%{zone}"),
            (Ok(address), None) => address.to_canonical().to_string(),
            (Err(_), _) => name.to_ascii_lowercase(),
        };
        Ok(Self { text: url.to_owned(), is_secure, host, port })
    }

    /// Parses the URLs of a peer, of which there must be at least one.
    pub(super) fn parse_all(id: u64, urls: &[String]) -> Result<Vec<Self>, PeerError> {
        if urls.is_empty() {
            return Err(PeerError::NoUrl { id });
        }
        urls.iter().map(|url| Self::parse(url)).collect()
    }

    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the connection is encrypted.
    pub(super) const fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// The host as a certificate names it, without a zone.
    pub(super) fn host(&self) -> &str {
        let zoned = self.host.split_once('%').filter(|(address, _)| address.contains(':'));
        zoned.map_or(&self.host, |(address, _)| address)
    }

    /// Host and port for the resolver.
    pub(super) fn target(&self) -> (&str, u16) {
        (&self.host, self.port)
    }
}

/// The address and the zone in the text between brackets. RFC 6874 writes `%25` before a zone, and most people `%`.
/// `oarlock-membership` has the same rule, and neither crate depends on the other.
fn ipv6(text: &str) -> Option<(&str, Option<&str>)> {
    let (address, zone) = match text.split_once('%') {
        Some((address, zone)) => (address, Some(zone_name(zone)?)),
        None => (text, None),
    };
    address.parse::<Ipv6Addr>().is_ok().then_some((address, zone))
}

/// The zone in the text after `%`, if it is a valid one.
fn zone_name(text: &str) -> Option<&str> {
    let zone = text.strip_prefix("25").filter(|rest| !rest.is_empty()).unwrap_or(text);
    let is_allowed =
        zone.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
    (is_allowed && !zone.is_empty()).then_some(zone)
}

/// The URLs of a peer, and the one in use. It stays in use until it fails, as in etcd's `urlPicker`.
#[derive(Debug)]
pub(super) struct Urls {
    all: Vec<PeerUrl>,
    picked: usize,
}

impl Urls {
    pub(super) const fn new(all: Vec<PeerUrl>) -> Self {
        Self { all, picked: 0 }
    }

    pub(super) fn pick(&self) -> Option<PeerUrl> {
        self.all.get(self.picked).cloned()
    }

    /// Selects the next URL, if the failed one is in use.
    pub(super) fn failed(&mut self, url: &PeerUrl) {
        if self.all.get(self.picked) == Some(url) {
            self.picked = (self.picked + 1) % self.all.len();
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.all.len()
    }

    /// The hosts of all URLs.
    pub(super) fn hosts(&self) -> Vec<String> {
        self.all.iter().map(|url| url.host().to_owned()).collect()
    }

    pub(super) fn contains(&self, url: &PeerUrl) -> bool {
        self.all.contains(url)
    }
}

impl fmt::Display for Urls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, url) in self.all.iter().enumerate() {
            if at > 0 {
                f.write_str(", ")?;
            }
            f.write_str(url.as_str())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn urls_are_hosts_and_ports() {
        for (url, host, port) in [
            ("http://127.0.0.1:2380", "127.0.0.1", 2380),
            ("HTTP://node-1.example:1/", "node-1.example", 1),
            ("http://[::1]:65535", "::1", 65535),
            ("http://[FE80::1%Eth0]:1", "fe80::1%Eth0", 1),
            ("http://[fe80::1%25eth0.7]:1", "fe80::1%eth0.7", 1),
            ("http://[fe80::1%25]:1", "fe80::1%25", 1),
        ] {
            let parsed = PeerUrl::parse(url).expect(url);
            assert_eq!((parsed.target(), parsed.as_str()), ((host, port), url));
        }
    }

    #[test]
    fn a_zone_reaches_the_resolver_but_no_certificate() {
        use std::net::{SocketAddr, ToSocketAddrs};
        let url = PeerUrl::parse("http://[fe80::1%251]:7").expect("a zone by its number");
        let resolved = url.target().to_socket_addrs().expect("no name to look up").next();
        assert!(matches!(resolved, Some(SocketAddr::V6(it)) if it.scope_id() == 1), "{resolved:?}");
        assert_eq!(url.host(), "fe80::1");
    }

    #[test]
    fn everything_else_is_refused_with_a_reason() {
        for url in [
            "",
            "127.0.0.1:2380",
            "unix://a:1",
            "http://a",
            "http://a:0",
            "http://a:65536",
            "http://:1",
            "http://a:1/raft",
            "http://u@a:1",
            "http://::1:1",
            "http://[a]:1",
            "http://[fe80::1%]:1",
            "http://a b:1",
            "http://[::1",
            "http://a:-1",
            "http://a:+1",
        ] {
            assert!(matches!(PeerUrl::parse(url), Err(PeerError::BadUrl { .. })), "{url:?}");
        }

        assert_matches!(PeerUrl::parse_all(7, &[]), Err(PeerError::NoUrl { id: 7 }));
    }

    #[test]
    fn spellings_of_one_address_are_equal() {
        let url = |url| PeerUrl::parse(url).expect(url);
        assert_eq!(url("http://[::1]:2380"), url("http://[0:0:0:0:0:0:0:1]:2380/"));
        assert_eq!(url("http://[::ffff:10.0.0.1]:2380"), url("HTTP://10.0.0.1:2380"));
        assert_eq!(url("http://Node-1:2380"), url("http://node-1:2380"));
        assert_ne!(url("http://[::1]:2380"), url("http://[::1]:2381"));
        assert_ne!(url("http://[::1]:2380"), url("http://127.0.0.1:2380"));
    }

    #[test]
    fn encrypted_connections_have_a_scheme_of_their_own() {
        let url = PeerUrl::parse("HTTPS://Node-1:2380");
        if cfg!(feature = "tls") {
            let url = url.expect("supported");
            assert!(url.is_secure(), "{url:?}");
            assert_eq!(url.target(), ("node-1", 2380));
            assert_ne!(url, PeerUrl::parse("http://node-1:2380").expect("supported"));
        } else {
            assert!(url.expect_err("no TLS").to_string().contains("feature `tls`"));
        }
    }

    #[test]
    fn a_url_stays_in_use_until_it_fails() {
        let all: Vec<PeerUrl> =
            ["http://a:1", "http://b:1"].map(|url| PeerUrl::parse(url).expect(url)).into();
        let mut urls = Urls::new(all.clone());
        assert_eq!((urls.pick().as_ref(), urls.pick().as_ref()), (Some(&all[0]), Some(&all[0])));
        urls.failed(&all[1]);
        assert_eq!(urls.pick().as_ref(), Some(&all[0]), "another one's failure changes nothing");
        urls.failed(&all[0]);
        assert_eq!(urls.pick().as_ref(), Some(&all[1]));
        urls.failed(&all[1]);
        assert_eq!(urls.pick().as_ref(), Some(&all[0]));
    }
}
