//! URLs in flags.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    path::PathBuf,
};

use oarlock_membership::{UrlParts, check_peer_url};
use oarlock_transport::check_peer_urls;

use super::Certificates;
use crate::error::{ConfigError, invalid};

/// A URL for clients or members, and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    /// As the flag has it.
    pub url: String,
    /// The address to bind to.
    pub address: ListenAddress,
    /// Whether it begins with `https` or `unixs`.
    pub is_secure: bool,
}

/// An address to bind to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// Port 0 asks for a free one.
    Tcp(SocketAddr),
    /// The file of a Unix socket.
    Unix(PathBuf),
}

impl ListenUrl {
    /// Whether it reaches beyond loopback.
    pub fn is_public(&self) -> bool {
        self.tcp().is_some_and(|address| !address.ip().to_canonical().is_loopback())
    }

    /// The address, unless it is a Unix socket.
    pub const fn tcp(&self) -> Option<SocketAddr> {
        match self.address {
            ListenAddress::Tcp(address) => Some(address),
            ListenAddress::Unix(_) => None,
        }
    }
}

/// Who connects to a URL. Members know no Unix sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Clients,
    Members,
}

/// Parses a list of the URLs of other members, and checks each.
pub(super) fn urls(flag: &str, list: &str) -> Result<Vec<String>, ConfigError> {
    checked(flag, list, |url| check_peer_url(url).map_err(|fault| fault.to_string()))
}

/// Parses a list of this member's own URLs, which may have port 0, or name a Unix socket for clients.
pub(super) fn advertised(flag: &str, list: &str, side: Side) -> Result<Vec<String>, ConfigError> {
    checked(flag, list, |url| match (socket_file(url), side) {
        (Some(_), Side::Members) => {
            Err("names a Unix socket, and members connect only by TCP".into())
        }
        (Some(""), Side::Clients) => Err("names no file".into()),
        (Some(_), Side::Clients) => Ok(()),
        (None, _) => check_peer_url(&with_port(url, 1)).map_err(|fault| fault.to_string()),
    })
}

fn checked(
    flag: &str,
    list: &str,
    check: impl Fn(&str) -> Result<(), String>,
) -> Result<Vec<String>, ConfigError> {
    // As in etcd, a URL that is listed twice counts once.
    let mut urls: Vec<String> = Vec::new();
    for url in list.split(',').map(str::trim) {
        if !url.is_empty() && !urls.iter().any(|known| known == url) {
            urls.push(url.to_owned());
        }
    }

    if urls.is_empty() {
        return Err(invalid(format!("{flag} must name at least one URL")));
    }
    for url in &urls {
        check(url).map_err(|fault| invalid(format!("{flag}: the URL {url:?} {fault}")))?;
    }
    Ok(urls)
}

/// `url` with `port` in place of port 0.
pub(super) fn with_port(url: &str, port: u16) -> String {
    match url.strip_suffix(":0").filter(|_| socket_file(url).is_none()) {
        Some(rest) => format!("{rest}:{port}"),
        None => url.to_owned(),
    }
}

/// The file that a `unix` or `unixs` URL names. As in etcd, `unix://store:1` is `store:1` in the working directory.
fn socket_file(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("unix:").or_else(|| url.strip_prefix("unixs:"))?;
    Some(rest.strip_prefix("//").unwrap_or(rest))
}

/// Refuses URLs that are valid peer URLs, but that this transport cannot dial. Invalid URLs are reported elsewhere.
pub(super) fn dialable(flag: &str, urls: &[String]) -> Result<(), ConfigError> {
    let mut good = urls.iter().filter(|url| check_peer_url(url).is_ok());
    good.try_for_each(|url| {
        check_peer_urls(0, std::slice::from_ref(url))
            .map_err(|error| invalid(format!("{flag}: {error}")))
    })
}

/// Checks URLs to listen on, and resolves them.
pub(super) fn listen(flag: &str, list: &str, side: Side) -> Result<Vec<ListenUrl>, ConfigError> {
    advertised(flag, list, side)?.into_iter().map(|url| resolve(flag, url)).collect()
}

fn resolve(flag: &str, url: String) -> Result<ListenUrl, ConfigError> {
    if let Some(file) = socket_file(&url) {
        let address = ListenAddress::Unix(file.into());
        return Ok(ListenUrl { address, is_secure: url.starts_with("unixs"), url });
    }

    let parts = UrlParts::of(&url);
    let parts = parts.filter(|parts| parts.address().is_some() || parts.host() == "localhost");
    let Some((parts, port)) = parts.and_then(|parts| Some((parts, parts.port()?))) else {
        return Err(invalid(format!(
            "{flag}: expected an IP address or localhost in the URL to bind to, not {url}"
        )));
    };

    let mut address = match (parts.address(), parts.zone()) {
        (Some(address), Some(zone)) => in_zone(address, zone).ok_or_else(|| {
            invalid(format!(
                "{flag}: {url}: this machine has no interface {zone:?} for that address"
            ))
            .help("name the interface of a link-local address, as `ip -6 address` shows it")
        })?,
        (Some(address), None) => SocketAddr::new(address, 0),
        (None, _) => localhost().map_err(|error| invalid(format!("{flag}: {url}: {error}")))?,
    };
    address.set_port(port);
    Ok(ListenUrl { address: ListenAddress::Tcp(address), is_secure: parts.is_secure(), url })
}

/// Prefers the IPv4 address, because people and scripts use "http://127.0.0.1".
fn localhost() -> io::Result<SocketAddr> {
    let addresses = ("localhost", 0).to_socket_addrs()?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or(io::Error::other("the name has no address"))
}

/// `address` with the number of the interface `zone`, if this machine has it. No name server is asked.
pub(super) fn in_zone(address: IpAddr, zone: &str) -> Option<SocketAddr> {
    (format!("{address}%{zone}"), 0).to_socket_addrs().ok()?.next()
}

/// Refuses `https` without certificates, which come from these flags.
pub(super) fn check_tls(
    urls: &[ListenUrl],
    certificates: Option<&Certificates>,
    flags: &str,
) -> Result<(), ConfigError> {
    match urls.iter().find(|url| url.is_secure && certificates.is_none()) {
        Some(ListenUrl { url, .. }) => {
            Err(invalid(format!("TLS key/cert ({flags}) must be provided for {url}")))
        }
        None => Ok(()),
    }
}

/// The URLs that begin with `https`.
pub(super) fn secure(urls: &[String]) -> Vec<String> {
    urls.iter().filter(|url| is_secure(url)).cloned().collect()
}

/// The hosts in these URLs, each once.
pub(super) fn hosts<'a>(
    listen: impl IntoIterator<Item = &'a ListenUrl>,
    advertised: &[String],
) -> Vec<String> {
    let mut hosts = Vec::new();
    let listen = listen.into_iter().map(|listen| &listen.url);
    for url in listen.chain(advertised) {
        // Clients of a Unix socket check the certificate against this name, unless they are told another.
        let parts = UrlParts::of(url).filter(|_| socket_file(url).is_none());
        let host = parts.map_or("localhost", |parts| parts.host()).to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// Whether a URL begins with `https`.
pub(super) fn is_secure(url: &str) -> bool {
    UrlParts::of(url).is_some_and(|parts| parts.is_secure())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(zone: &str) -> Result<u32, ConfigError> {
        let listeners = listen("--flag", &format!("http://[fe80::5{zone}]:7"), Side::Members)?;
        match listeners[0].tcp() {
            Some(SocketAddr::V6(address)) if address.port() == 7 => Ok(address.scope_id()),
            other => panic!("{zone}: {other:?}"),
        }
    }

    #[test]
    fn a_listener_has_the_zone_that_the_transport_dials() {
        for (zone, expected) in [("", 0), ("%3", 3), ("%253", 3), ("%25", 25), ("%25253", 253)] {
            assert_eq!(interface(zone).expect(zone), expected, "{zone}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_listener_may_name_its_interface() {
        for zone in ["%lo", "%25lo"] {
            assert_eq!(interface(zone).expect(zone), 1, "{zone}");
        }

        let error = interface("%25absent0").expect_err("no such interface");
        assert!(error.message.contains("no interface \"absent0\""), "{error:?}");
    }

    #[test]
    fn certificates_name_hosts_without_their_zones() {
        let urls =
            ["https://[fe80::5%25eth0]:7", "https://[fe80::5%3]:0", "https://a:7", "unixs://s:1"];
        assert_eq!(hosts([], &urls.map(String::from)), ["fe80::5", "a", "localhost"]);
    }
}
