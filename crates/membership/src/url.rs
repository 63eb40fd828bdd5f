//! Compares URLs by the address that they name.

use std::net::Ipv6Addr;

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
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let scheme = scheme.to_ascii_lowercase();
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));

    // Skips the colons inside an address in brackets.
    let port_at = match authority.rfind(':') {
        Some(at) if !authority[at..].contains(']') => at,
        _ => authority.len(),
    };
    let (host, port) = authority.split_at(port_at);

    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = match bracketed.and_then(ipv6) {
        Some((address, Some(zone))) => format!("[{address}%25{zone}]"),
        Some((address, None)) => {
            address.to_ipv4_mapped().map_or(format!("[{address}]"), |v4| v4.to_string())
        }
        None => host.to_ascii_lowercase(),
    };
    format!("{scheme}://{host}{port}{path}")
}

/// The address and the zone in the text between brackets. RFC 6874 writes `%25` before a zone, and most people `%`.
pub(crate) fn ipv6(text: &str) -> Option<(Ipv6Addr, Option<&str>)> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some((text.parse().ok()?, None));
    };
    let zone = zone.strip_prefix("25").filter(|rest| !rest.is_empty()).unwrap_or(zone);
    let is_name = !zone.is_empty()
        && zone.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
    is_name.then_some((address.parse().ok()?, Some(zone)))
}

#[cfg(test)]
mod tests {
    use super::*;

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
