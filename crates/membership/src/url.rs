//! Takes peer URLs apart, checks them, and compares them by the address that they name.

use std::net::{IpAddr, Ipv6Addr};

/// The parts of a URL such as `https://[fe80::1%25eth0]:2380`, for a program that listens on it or resolves it.
///
/// The standard library and the system's resolver misread the zone of a URL, so give them these parts instead of its
/// text. [`check_peer_url`] says whether the parts are valid.
///
/// ```
/// let url = oarlock_membership::UrlParts::of("https://[fe80::1%25eth0]:2380").expect("it has a scheme");
/// assert_eq!((url.host(), url.zone(), url.port()), ("fe80::1", Some("eth0"), Some(2380)));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct UrlParts<'a> {
    scheme: &'a str,
    /// The host as it is spelled, with its brackets and its zone.
    spelled_host: &'a str,
    host: &'a str,
    /// The address, if the host is a valid one. Only then are brackets and zone taken off `host`.
    address: Option<IpAddr>,
    zone: Option<&'a str>,
    port: Option<&'a str>,
    /// All that follows the host and the port.
    path: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Takes `url` apart. Returns `None` if it has no `://`.
    #[must_use]
    pub fn of(url: &'a str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));

        // Skips the colons inside an address in brackets.
        let (spelled_host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, Some(port)),
            _ => (authority, None),
        };

        let (host, address, zone) = match ipv6(spelled_host) {
            Some((host, address, zone)) => (host, Some(IpAddr::V6(address)), zone),
            None => (spelled_host, spelled_host.parse().ok().map(IpAddr::V4), None),
        };
        Some(Self { scheme, spelled_host, host, address, zone, port, path })
    }

    /// Whether the scheme is `https`.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.scheme.eq_ignore_ascii_case("https")
    }

    /// The name or the address, without brackets and zone, as a certificate has it.
    #[must_use]
    pub const fn host(&self) -> &'a str {
        self.host
    }

    /// The host, unless it is a name.
    #[must_use]
    pub const fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// The name or number of the network interface, if an IPv6 address has one.
    #[must_use]
    pub const fn zone(&self) -> Option<&'a str> {
        self.zone
    }

    /// The port, if it is a number from 0 to 65535.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.port.filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
    }
}

/// The text, the value and the zone of an IPv6 address in brackets. RFC 6874 writes `%25` before a zone, and most
/// people `%`.
fn ipv6(host: &str) -> Option<(&str, Ipv6Addr, Option<&str>)> {
    let text = host.strip_prefix('[')?.strip_suffix(']')?;
    let Some((address, zone)) = text.split_once('%') else {
        return Some((text, text.parse().ok()?, None));
    };

    let zone = zone.strip_prefix("25").filter(|rest| !rest.is_empty()).unwrap_or(zone);
    let is_name = !zone.is_empty()
        && zone.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
    is_name.then_some((address, address.parse().ok()?, Some(zone)))
}

/// What is wrong with a peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlFault {
    /// The URL does not begin with `http://` or `https://`.
    #[error("does not begin with http:// or https://")]
    Scheme,
    /// The URL is not a host and a port.
    #[error("is not of the form scheme://host:port")]
    HostPort,
    /// The port is not a number from 1 to 65535.
    #[error("has no valid port")]
    Port,
    /// Something follows the port.
    #[error("must not have anything after the port, not even a slash")]
    Path,
}

/// Checks that a peer URL is `http://host:port` or `https://host:port` and nothing more.
///
/// So does `NewURLs` in etcd's `client/pkg/types/urls.go`, which also allows unix sockets. A link-local IPv6 address
/// may have a zone, as in `[fe80::1%25eth0]` or `[fe80::1%eth0]`. `oarlock-transport` can dial every URL that passes.
///
/// # Errors
/// [`UrlFault`].
///
/// ```
/// use oarlock_membership::{UrlFault, check_peer_url};
/// assert_eq!(check_peer_url("http://[::1]:2380"), Ok(()));
/// assert_eq!(check_peer_url("http://10.0.0.1"), Err(UrlFault::HostPort));
/// ```
pub fn check_peer_url(url: &str) -> Result<(), UrlFault> {
    let url = UrlParts::of(url).filter(|url| matches!(url.scheme, "http" | "https"));
    let url = url.ok_or(UrlFault::Scheme)?;
    if !url.path.is_empty() {
        return Err(UrlFault::Path);
    }

    let is_reserved = |c: char| c.is_whitespace() || matches!(c, ':' | '[' | ']' | '@');
    let is_name = !url.host.is_empty() && !url.host.contains(is_reserved);
    let is_host = (url.address.is_some() || is_name) && url.spelled_host.len() <= 255;
    if !is_host || url.port.is_none() {
        return Err(UrlFault::HostPort);
    }

    match url.port() {
        Some(1..) => Ok(()),
        _ => Err(UrlFault::Port),
    }
}

/// Whether two URLs name the same address, even if they spell it differently.
///
/// An IPv6 address has many spellings, and one that is mapped from IPv4 equals that IPv4 address. Host names and
/// schemes ignore case. Names are not resolved, and a missing port does not mean a default one. These are etcd's rules
/// (`urlsHostNormalizedEqual` in `pkg/netutil`), except that etcd also resolves names where it can wait.
///
/// Member ids, and decisions that depend on the log, use the text of URLs instead, because every version must get the
/// same result.
///
/// ```
/// use oarlock_membership::same_url;
/// assert!(same_url("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380"));
/// assert!(!same_url("http://[::1]:2380", "http://localhost:2380"));
/// ```
#[must_use]
pub fn same_url(one: &str, other: &str) -> bool {
    one == other || normal(one) == normal(other)
}

/// Whether two lists name the same addresses, in any order.
///
/// ```
/// use oarlock_membership::same_urls;
/// assert!(same_urls(&["http://a:1", "http://[::A]:1"], &["http://[::a]:1", "http://a:1"]));
/// assert!(!same_urls(&["http://a:1"], &["http://a:1", "http://a:1"]));
/// ```
#[must_use]
pub fn same_urls(one: &[impl AsRef<str>], other: &[impl AsRef<str>]) -> bool {
    fn sorted(urls: &[impl AsRef<str>]) -> Vec<String> {
        let mut urls: Vec<_> = urls.iter().map(|url| normal(url.as_ref())).collect();
        urls.sort_unstable();
        urls
    }
    one.len() == other.len() && sorted(one) == sorted(other)
}

/// Whether the host of a URL is `0.0.0.0` or `[::]`. A process can listen there, but other machines cannot dial it.
///
/// ```
/// use oarlock_membership::is_unspecified;
/// assert!(is_unspecified("http://0.0.0.0:2380") && is_unspecified("https://[0::0]:2380"));
/// assert!(!is_unspecified("http://10.0.0.0:2380"));
/// ```
#[must_use]
pub fn is_unspecified(url: &str) -> bool {
    let url = normal(url);
    url.contains("://0.0.0.0:") || url.contains("://[::]:")
}

/// The URL in a normal form: equal for all spellings of an address.
pub(crate) fn normal(url: &str) -> String {
    let Some(parts) = UrlParts::of(url) else { return url.to_owned() };

    let host = match (parts.address, parts.zone) {
        (Some(address), Some(zone)) => format!("[{address}%25{zone}]"),
        (Some(IpAddr::V6(address)), None) => {
            address.to_ipv4_mapped().map_or(format!("[{address}]"), |v4| v4.to_string())
        }
        _ => parts.host.to_ascii_lowercase(),
    };
    let port = parts.port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}://{host}{port}{}", parts.scheme.to_ascii_lowercase(), parts.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_host_a_zone_and_a_port() {
        for (url, host, is_address, zone, port) in [
            ("http://Node-1:2380", "Node-1", false, None, Some(2380)),
            ("http://10.0.0.1:0", "10.0.0.1", true, None, Some(0)),
            ("http://[::1]", "::1", true, None, None),
            ("http://[fe80::1%eth0]:1/raft", "fe80::1", true, Some("eth0"), Some(1)),
            ("http://[fe80::1%253]:1", "fe80::1", true, Some("3"), Some(1)),
            ("http://[fe80::1%25]:1", "fe80::1", true, Some("25"), Some(1)),
            ("http://[10.0.0.1]:+1", "[10.0.0.1]", false, None, None),
        ] {
            let parts = UrlParts::of(url).expect(url);
            let found = (parts.host(), parts.address().is_some(), parts.zone(), parts.port());
            assert_eq!(found, (host, is_address, zone, port), "{url}");
        }
    }

    #[test]
    fn spellings_of_one_place_are_the_same() {
        for (one, other) in [
            ("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380"),
            ("http://[2001:DB8::1]:2380", "http://[2001:db8::1]:2380"),
            // The examples of etcd's tests.
            (
                "https://[c262:266f:fa53:0ee6:966e:e3f0:d68f:b046]:2380",
                "https://[c262:266f:fa53:ee6:966e:e3f0:d68f:b046]:2380",
            ),
            ("https://[2001:db8::1]", "https://[2001:0db8:0:00:000:0000:0:01]"),
            ("http://[::ffff:10.0.0.1]:2380", "http://10.0.0.1:2380"),
            ("http://[::ffff:a00:1]:2380", "http://10.0.0.1:2380"),
            ("http://[FE80::0:1%eth0]:2380", "http://[fe80::1%25eth0]:2380"),
            ("HTTP://Node-1.example:2380", "http://node-1.EXAMPLE:2380"),
        ] {
            assert!(same_url(one, other) && same_url(other, one), "{one} and {other}");
        }
    }

    #[test]
    fn different_places_are_different() {
        for (one, other) in [
            ("http://[::1]:2380", "http://[::2]:2380"),
            ("http://[::1]:2380", "http://[::1]:2381"),
            ("http://[::1]:2380", "https://[::1]:2380"),
            ("http://[::1]:2380", "http://127.0.0.1:2380"),
            ("http://[fe80::1%eth0]:2380", "http://[fe80::1%eth1]:2380"),
            ("http://a:80", "http://a"),
            ("http://a:1/raft", "http://a:1/Raft"),
            ("http://a:1", "http://a:1/"),
            ("a:1", "A:1"),
            ("", "http://"),
        ] {
            assert!(!same_url(one, other), "{one} and {other}");
        }
    }
}
