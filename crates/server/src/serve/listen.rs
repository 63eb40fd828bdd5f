//! Listens on the URLs of a flag, or says what to do.

use std::io;

use oarlock_etcd_config::{ListenAddress, ListenUrl};
use oarlock_grpc::{BindError, Holder, ListenSocket, Port};
use oarlock_transport::Accepts;

use crate::exit::{Failure, Kind};

/// When a bound port begins to accept connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Begin {
    Now,
    WhenServed,
}

/// Listens on all of `urls`, which are the value of `flag`. Two that have the same address share a listener.
/// Also returns `urls`, with the ports that the system has chosen.
///
/// # Errors
/// If one address is occupied: the reason, and what to do.
pub(crate) fn listen(
    flag: &str,
    urls: &[ListenUrl],
    begin: Begin,
) -> Result<(Vec<Port>, Vec<ListenUrl>), Failure> {
    let mut ports: Vec<(&ListenAddress, Port)> = Vec::new();
    let mut bound = Vec::new();
    for url in urls {
        let accepts = if url.is_secure { Accepts::Tls } else { Accepts::PlainText };
        if let Some((_, port)) = ports.iter_mut().find(|(known, _)| **known == url.address) {
            if port.accepts != accepts {
                port.accepts = Accepts::Either;
            }
            bound.push(bound_url(flag, url, &port.listener)?);
            continue;
        }

        let Some(listener) = open_url(url, urls).map_err(|cause| failure(flag, url, cause))? else {
            continue;
        };
        if begin == Begin::Now {
            listener.listen().map_err(|error| failure(flag, url, (error, None)))?;
        }
        bound.push(bound_url(flag, url, &listener)?);
        ports.push((&url.address, Port { listener, accepts }));
    }
    Ok((ports.into_iter().map(|(_, port)| port).collect(), bound))
}

/// `url`, with the port of its `listener`.
fn bound_url(flag: &str, url: &ListenUrl, listener: &ListenSocket) -> Result<ListenUrl, Failure> {
    let ListenSocket::Tcp(listener) = listener else { return Ok(url.clone()) };
    let address = listener.local_addr().map_err(|error| failure(flag, url, (error, None)))?;
    Ok(url.bound_to(address.port()))
}

fn open_url(url: &ListenUrl, all: &[ListenUrl]) -> Result<Option<ListenSocket>, BindError> {
    match &url.address {
        ListenAddress::Tcp(address) => {
            // `[::]` serves IPv4 too, unless an IPv4 address has the same port.
            let mut addresses = all.iter().filter_map(ListenUrl::tcp);
            let only_v6 = addresses.any(|other| other.is_ipv4() && other.port() == address.port());
            ListenSocket::on_port_or_ipv4(*address, only_v6)
        }
        ListenAddress::Unix(file) => ListenSocket::in_file(file).map(Some),
    }
}

fn failure(flag: &str, url: &ListenUrl, (error, holder): BindError) -> Failure {
    let failure = |kind| {
        Failure::new(kind, format_args!("cannot listen on {}: {error}", url.url)).caused_by(&error)
    };
    match (error.kind(), holder) {
        (_, Some(Holder::Connection | Holder::TimeWait)) => failure(Kind::InUse).help(format!(
            "nobody listens there, but an outgoing connection uses the port: start again later, and keep the port \
             from being given out (net.ipv4.ip_local_reserved_ports), or give another one with {flag}"
        )),
        (io::ErrorKind::AddrInUse, _) => failure(Kind::InUse).help(format!(
            "another process listens there: stop it, or give another address with {flag}"
        )),
        _ if url.tcp().is_none() => failure(Kind::Usage).help(format!(
            "a socket needs a path of at most 107 bytes, in a directory that this user may write to: change {flag}"
        )),
        (io::ErrorKind::AddrNotAvailable, _) => {
            // DHCP or a VPN may yet assign it, and a supervisor tries again after this code.
            failure(Kind::Io).help(format!(
                "this machine has no such address: start again when it has, or change {flag}"
            ))
        }
        (io::ErrorKind::PermissionDenied, _) => {
            failure(Kind::Usage).help(format!("ports below 1024 are for root: change {flag}"))
        }
        _ => failure(Kind::Io),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

    use super::*;

    fn at(address: SocketAddr) -> ListenUrl {
        ListenUrl {
            url: format!("http://{address}"),
            address: ListenAddress::Tcp(address),
            is_secure: false,
        }
    }

    #[test]
    fn a_listener_is_another_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let taken = listener.local_addr().expect("bound");
        let failure = listen("--listen-peer-urls", &[at(taken)], Begin::Now).expect_err("taken");
        assert_eq!(failure.kind(), Kind::InUse);
        assert!(failure.help_text().is_some_and(|help| help.contains("another process listens")));
    }

    #[test]
    fn the_unspecified_address_of_ipv6_serves_both_kinds_and_may_stand_beside_that_of_ipv4() {
        let both = ListenSocket::on_port((Ipv6Addr::UNSPECIFIED, 0).into(), false);
        let both = both.inspect(|both| both.listen().expect("bound"));
        let Ok(ListenSocket::Tcp(both)) = both else { return }; // no IPv6 here
        let port = both.local_addr().expect("bound").port();
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("IPv4 is served");
        let urls = [IpAddr::from(Ipv6Addr::UNSPECIFIED), Ipv4Addr::UNSPECIFIED.into()];
        let (open, _) =
            listen("--flag", &urls.map(|ip| at((ip, 0).into())), Begin::Now).expect("both");
        let ListenSocket::Tcp(first) = &open[0].listener else { panic!("no port") };
        assert!(socket2::SockRef::from(first).only_v6().expect("IPv6"));
    }
}
