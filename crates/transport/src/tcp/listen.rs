//! Listens on the addresses of peer URLs.

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use super::url::PeerUrl;
use super::{Accepts, TcpError};
use crate::log;

/// Listens on the addresses of all URLs. Two that differ only in their scheme share a listener.
pub(super) fn on_urls(urls: &[String]) -> Result<Vec<(TcpListener, Accepts)>, TcpError> {
    let mut parsed: Vec<(PeerUrl, Accepts)> = Vec::new();
    for text in urls {
        let url = PeerUrl::parse(text).map_err(|error| {
            listen_error(text, io::Error::new(io::ErrorKind::InvalidInput, error))
        })?;
        let accepts = if url.is_secure() { Accepts::Tls } else { Accepts::PlainText };
        match parsed.iter_mut().find(|(known, _)| known.target() == url.target()) {
            Some((_, known)) if *known != accepts => *known = Accepts::Either,
            _ => parsed.push((url, accepts)), // if it is listed twice, listening fails
        }
    }

    let mut listeners = Vec::new();
    for (url, accepts) in parsed {
        let name = url.as_str();
        let addresses =
            url.target().to_socket_addrs().map_err(|error| listen_error(name, error))?;
        let bound = on_name(name, addresses).map_err(|error| listen_error(name, error))?;
        listeners.extend(bound.into_iter().map(|listener| (listener, accepts)));
    }
    Ok(listeners)
}

pub(super) fn listen_error(address: impl fmt::Display, source: io::Error) -> TcpError {
    TcpError::Listen { address: address.to_string(), source }
}

/// Listens on all addresses of a name.
///
/// Some of them may not exist on this machine: `localhost` is also `::1`, even in containers without IPv6. One working
/// address is enough, unless another one is in use or forbidden, because another process would answer there.
fn on_name(
    name: &str,
    addresses: impl Iterator<Item = SocketAddr>,
) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut missing = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    for address in addresses {
        match TcpListener::bind(address) {
            Ok(listener) => listeners.push(listener),
            Err(error) => {
                let kind = error.kind();
                let is_taken =
                    matches!(kind, io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied);
                if is_taken {
                    return Err(error);
                }
                log::info!(
                    "does not listen for peers on {address}, one address of {name}: {error}"
                );
                missing = Err(error);
            }
        }
    }
    if listeners.is_empty() { missing } else { Ok(listeners) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address for documentation (RFC 5737), which no machine has.
    const UNASSIGNED: &str = "192.0.2.1:0";

    fn listen(addresses: &[SocketAddr]) -> io::Result<Vec<SocketAddr>> {
        let listeners = on_name("test", addresses.iter().copied())?;
        listeners.iter().map(TcpListener::local_addr).collect()
    }

    #[test]
    fn one_address_of_a_name_is_enough_unless_another_is_taken() {
        let [unassigned, free] =
            [UNASSIGNED, "127.0.0.1:0"].map(|address| address.parse().expect("an address"));
        for order in [[unassigned, free], [free, unassigned]] {
            let found = listen(&order).expect("one works");
            assert!(matches!(&found[..], [one] if one.ip() == free.ip()), "{found:?}");
        }
        let error = listen(&[unassigned]).expect_err("none works");
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
        assert_eq!(listen(&[]).expect_err("no address").kind(), io::ErrorKind::NotFound);

        let taken = TcpListener::bind(free).expect("a port");
        let taken = taken.local_addr().map(|address| (taken, address)).expect("bound");
        let error = listen(&[free, taken.1]).expect_err("somebody else answers there");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
