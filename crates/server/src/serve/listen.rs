//! Opens the server's listening sockets, and finds out what occupies a port.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    os::unix::{fs::FileTypeExt, net::UnixListener},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use oarlock_etcd_config::{ListenAddress, ListenUrl};
use oarlock_grpc::{ListenSocket, Port};
use oarlock_transport::Accepts;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::exit::{Failure, Kind};

/// How long the kernel keeps a closed connection in TIME_WAIT (60 s, `TCP_TIMEWAIT_LEN` in Linux's
/// `include/net/tcp.h`), plus a margin.
const TIME_WAIT: Duration = Duration::from_secs(62);
/// The pause between attempts to get the port meanwhile.
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// The kernel's lists of connections (`proc(5)`).
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// What occupies an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    /// Another process listens there, or the reason is unknown.
    Listener,
    /// An outgoing connection uses the address as its local one.
    Connection,
    /// Only ended connections, for which the kernel reserves the address for a minute.
    TimeWait,
}

/// Listens on all of `urls`, which are the value of `flag`. Two that differ only in their scheme share a listener.
/// Also returns `urls`, with the ports that the system has chosen.
///
/// # Errors
/// If one address is occupied: the reason, and what to do.
pub(crate) fn listen(
    flag: &str,
    urls: &[ListenUrl],
) -> Result<(Vec<Port>, Vec<ListenUrl>), Failure> {
    let (mut ports, mut bound) = (Vec::<(&ListenAddress, Port)>::new(), Vec::new());
    for url in urls {
        let accepts = if url.is_secure { Accepts::Tls } else { Accepts::PlainText };
        let at = ports
            .iter()
            .position(|(known, port)| **known == url.address && port.accepts != accepts);
        match at {
            Some(at) => ports[at].1.accepts = Accepts::Either,
            None => {
                // If it is listed twice, listening fails.
                let listener = open_url(url, urls).map_err(|cause| failure(flag, url, cause))?;
                ports.push((&url.address, Port { listener, accepts }));
            }
        }
        bound.push(match &ports[at.unwrap_or(ports.len() - 1)].1.listener {
            ListenSocket::Tcp(listener) => {
                let address =
                    listener.local_addr().map_err(|error| failure(flag, url, (error, None)))?;
                url.bound_to(address.port())
            }
            ListenSocket::Unix(_) => url.clone(),
        });
    }
    Ok((ports.into_iter().map(|(_, port)| port).collect(), bound))
}

fn open_url(
    url: &ListenUrl,
    all: &[ListenUrl],
) -> Result<ListenSocket, (io::Error, Option<Holder>)> {
    match &url.address {
        ListenAddress::Tcp(address) => {
            // `[::]` serves IPv4 too, unless an IPv4 address has the same port.
            let takes_ipv4 = |it: SocketAddr| it.is_ipv4() && it.port() == address.port();
            let only_v6 = all.iter().filter_map(ListenUrl::tcp).any(takes_ipv4);
            bind(*address, only_v6, TIME_WAIT).map(ListenSocket::Tcp)
        }
        ListenAddress::Unix(file) => {
            bind_file(file).map(ListenSocket::Unix).map_err(|error| (error, None))
        }
    }
}

fn failure(flag: &str, url: &ListenUrl, (error, holder): (io::Error, Option<Holder>)) -> Failure {
    let failure = |kind| Failure::new(kind, format_args!("cannot listen on {}: {error}", url.url));
    match (error.kind(), holder) {
        (_, Some(Holder::Connection | Holder::TimeWait)) => failure(Kind::InUse).help(format!(
            "nobody listens there, but an outgoing connection uses the port: start again later, and keep the port \
             from being given out (net.ipv4.ip_local_reserved_ports), or give another one with {flag}"
        )),
        (io::ErrorKind::AddrInUse, _) => failure(Kind::InUse).help(format!(
            "another process listens there, or this one does for another of its URLs: stop the other, or give another \
             address with {flag}"
        )),
        _ if url.tcp().is_none() => failure(Kind::Usage).help(format!(
            "a socket needs a path of at most 107 bytes, in a directory that this user may write to: change {flag}"
        )),
        (io::ErrorKind::AddrNotAvailable, _) => {
            failure(Kind::Usage).help(format!("this machine has no such address: change {flag}"))
        }
        (io::ErrorKind::PermissionDenied, _) => {
            failure(Kind::Usage).help(format!("ports below 1024 are for root: change {flag}"))
        }
        _ => failure(Kind::Io),
    }
}

/// Listens in `file`. Replaces the socket that an ended process left there, and nothing else.
fn bind_file(file: &Path) -> io::Result<UnixListener> {
    if let Ok(found) = file.symlink_metadata() {
        if !found.file_type().is_socket() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "that file is no socket"));
        }
        // Without blocking, since the queue of a listener may be full.
        let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        probe.set_nonblocking(true)?;
        let answer = probe.connect(&SockAddr::unix(file)?);
        if answer.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            fs::remove_file(file)?;
        }
    }
    UnixListener::bind(file)
}

/// Listens on one address. Waits for at most `max_wait` if only ended connections occupy it.
fn bind(
    address: SocketAddr,
    only_v6: bool,
    max_wait: Duration,
) -> Result<TcpListener, (io::Error, Option<Holder>)> {
    let deadline = Instant::now() + max_wait;
    let mut told = false;
    loop {
        let error = match open(address, only_v6) {
            Ok(listener) => return Ok(listener),
            Err(error) => error,
        };
        let holder = (error.kind() == io::ErrorKind::AddrInUse).then(|| holder(address));
        if holder != Some(Holder::TimeWait) || Instant::now() >= deadline {
            return Err((error, holder));
        }
        if !told {
            log::warn!(
                target: "oarlock_server::listen",
                "the kernel still keeps the port of {address} for a connection that has ended; waiting for up to {} s",
                max_wait.as_secs()
            );
            told = true;
        }
        thread::sleep(TRY_AGAIN);
    }
}

/// As [`TcpListener::bind`], whose queue holds 128 connections, and which leaves `only_v6` to a setting of the system.
fn open(address: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    socket.bind(&address.into())?;
    socket.listen(i32::MAX)?; // the system lowers it to its own limit
    Ok(socket.into())
}

fn holder(address: SocketAddr) -> Holder {
    // Without these tables, the reason is unknown.
    let tables: String = TABLES.iter().flat_map(fs::read_to_string).collect();
    holder_in(&tables, address)
}

/// The strongest use of `address` in the kernel's lists. Each line has a number, the local address, the remote one, and
/// the state.
fn holder_in(tables: &str, address: SocketAddr) -> Holder {
    const TIME_WAIT: &str = "06";
    const LISTEN: &str = "0A";
    let mut holder = None;
    for line in tables.lines() {
        let mut fields = line.split_whitespace().skip(1);
        let (own, _other, state) = (fields.next(), fields.next(), fields.next());
        let Some((own, state)) = own.and_then(parse_address).zip(state) else { continue };
        let (own_ip, ip) = (own.ip().to_canonical(), address.ip().to_canonical());
        let same = own_ip == ip || own_ip.is_unspecified() || ip.is_unspecified();
        if !same || own.port() != address.port() {
            continue;
        }
        match state {
            LISTEN => return Holder::Listener,
            TIME_WAIT => holder = holder.or(Some(Holder::TimeWait)),
            _ => holder = Some(Holder::Connection),
        }
    }
    holder.unwrap_or(Holder::Listener)
}

/// Parses an address such as `0100007F:0947` for 127.0.0.1:2375: the address as 32-bit numbers in the machine's byte
/// order, and the port as a number.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| {
        let word = u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?;
        Some(word.to_ne_bytes())
    };
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(8)?, word(16)?, word(24)?];
            IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(words.concat()).ok()?))
        }
        _ => return None,
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use rustix::net::{AddressFamily, SocketType, bind as bind_socket, connect, socket};

    use super::*;

    fn at(address: SocketAddr) -> ListenUrl {
        ListenUrl {
            url: format!("http://{address}"),
            address: ListenAddress::Tcp(address),
            is_secure: false,
        }
    }

    /// An outgoing connection from a port that the kernel chose, and its other end.
    fn connection() -> (std::net::TcpStream, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let other = listener.local_addr().expect("bound");
        let client = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        bind_socket(&client, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        connect(&client, &other).expect("accepted");
        (client.into(), listener.accept().expect("connected").0)
    }

    /// The operator must not search for another process that does not exist.
    #[test]
    fn a_port_in_time_wait_is_not_blamed_on_another_process() {
        let (client, mut server) = connection();
        let port = client.local_addr().expect("connected");
        let (_, holder) = bind(port, false, Duration::ZERO).expect_err("connected");
        assert_eq!(holder, Some(Holder::Connection));
        drop(client); // the side that closes first gets TIME_WAIT
        server.read_to_end(&mut Vec::new()).expect("closed");
        drop(server);
        let (error, holder) = bind(port, false, Duration::ZERO).expect_err("kept by the kernel");
        assert_eq!((error.kind(), holder), (io::ErrorKind::AddrInUse, Some(Holder::TimeWait)));
    }

    #[test]
    fn a_listener_is_another_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let taken = listener.local_addr().expect("bound");
        let (_, holder) = bind(taken, false, Duration::from_secs(60)).expect_err("taken");
        assert_eq!(holder, Some(Holder::Listener));
        let failure = listen("--listen-peer-urls", &[at(taken)]).expect_err("taken");
        assert_eq!(failure.kind(), Kind::InUse);
        assert!(failure.help_text().is_some_and(|help| help.contains("another process listens")));
    }

    #[test]
    fn the_unspecified_address_of_ipv6_serves_both_kinds_and_may_stand_beside_that_of_ipv4() {
        let Ok(both) = open((Ipv6Addr::UNSPECIFIED, 0).into(), false) else { return }; // no IPv6 here
        let port = both.local_addr().expect("bound").port();
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("IPv4 is served");
        let urls = [IpAddr::from(Ipv6Addr::UNSPECIFIED), Ipv4Addr::UNSPECIFIED.into()];
        let (open, _) = listen("--flag", &urls.map(|ip| at((ip, 0).into()))).expect("both");
        let ListenSocket::Tcp(first) = &open[0].listener else { panic!("no port") };
        assert!(socket2::SockRef::from(first).only_v6().expect("IPv6"));
    }

    #[test]
    fn the_strongest_claim_counts() {
        // As a little-endian machine prints it.
        let row =
            |own: &str, state: &str| format!("  12: {own} 0100007F:B59B {state} 00000000:0\n");
        let local = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let header = "  sl  local_address rem_address   st tx_queue rx_queue\n";
        let ended = row("0100007F:094B", "06");
        let cases = [
            (ended.clone(), Holder::TimeWait),
            (ended.clone() + &row("0100007F:094B", "01"), Holder::Connection),
            (ended.clone() + &row("00000000:094B", "0A"), Holder::Listener),
            (ended.clone() + &row("0200007F:094B", "0A"), Holder::TimeWait), // another address
            (ended.clone() + &row("0100007F:094C", "0A"), Holder::TimeWait), // another port
            (ended + &row(&format!("{}:094B", "0".repeat(32)), "0A"), Holder::Listener),
            (String::new(), Holder::Listener),
            ("garbage\n:\n 1: 0100007F 0 06\n".to_owned(), Holder::Listener),
        ];
        if cfg!(target_endian = "little") {
            for (rows, holder) in cases {
                assert_eq!(holder_in(&format!("{header}{rows}"), local(2379)), holder, "{rows}");
            }
        }
    }
}
