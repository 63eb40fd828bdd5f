//! URLs in flags.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
};

use oarlock_membership::check_peer_url;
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

    let (is_secure, host_port) = split(&url);
    let localhost = host_port.starts_with("localhost:");
    if !localhost && host_port.parse::<SocketAddr>().is_err() {
        return Err(invalid(format!(
            "{flag}: expected an IP address or localhost in the URL to bind to, not {url}"
        )));
    }

    let addresses =
        host_port.to_socket_addrs().map_err(|error| invalid(format!("{flag}: {url}: {error}")))?;
    // For localhost, prefers the IPv4 address, because people and scripts use "http://127.0.0.1".
    let address = addresses.min_by_key(SocketAddr::is_ipv6);
    let address = address.ok_or_else(|| invalid(format!("{flag}: {url} has no address")))?;
    Ok(ListenUrl { address: ListenAddress::Tcp(address), is_secure, url })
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
    urls.iter().filter(|url| split(url).0).cloned().collect()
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
        let (_, host_port) = split(if socket_file(url).is_some() { "localhost" } else { url });
        let (host, _) = host_port.rsplit_once(':').unwrap_or((host_port, ""));
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// Whether a checked URL begins with `https`, and what follows the scheme.
pub(super) fn split(url: &str) -> (bool, &str) {
    match url.split_once("://") {
        Some((scheme, rest)) => (scheme == "https", rest),
        None => (false, url),
    }
}
