//! Opens listening sockets, and finds out what occupies a port.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    os::fd::OwnedFd,
    os::unix::{fs::FileTypeExt, net::UnixListener},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::io::Errno;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};

use crate::{accept::ListenSocket, guest::above_stdio};

/// How long the kernel keeps a closed connection in TIME_WAIT (60 s, `TCP_TIMEWAIT_LEN` in Linux's
/// `include/net/tcp.h`), plus a margin.
const TIME_WAIT: Duration = Duration::from_secs(62);
/// The pause between attempts to get the port meanwhile.
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// The kernel's lists of connections (`proc(5)`).
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// What occupies an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Another process listens there, or the reason is unknown.
    Listener,
    /// An outgoing connection uses the address as its local one.
    Connection,
    /// Only ended connections, for which the kernel reserves the address for a minute.
    TimeWait,
}

/// Why a socket does not listen: the system's error and, if a port is in use, what occupies it.
pub type BindError = (io::Error, Option<Holder>);

impl ListenSocket {
    /// Binds a port, and waits for up to a minute if only ended connections occupy it. `[::]` serves IPv4 too,
    /// unless `only_v6`.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn on_port(address: SocketAddr, only_v6: bool) -> Result<Self, BindError> {
        bind(address, only_v6, TIME_WAIT).map(Self::Tcp)
    }

    /// As [`on_port`](Self::on_port), but on a kernel without IPv6, `[::]` becomes `0.0.0.0`. With `only_v6`, it
    /// becomes no socket.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn on_port_or_ipv4(address: SocketAddr, only_v6: bool) -> Result<Option<Self>, BindError> {
        let bound = Self::on_port(address, only_v6);
        let lacks_ipv6 = bound
            .as_ref()
            .is_err_and(|(error, _)| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT));
        if !lacks_ipv6 || address.ip() != Ipv6Addr::UNSPECIFIED {
            return bound.map(Some);
        }

        log::warn!(
            target: "oarlock_server::listen",
            "this kernel has no IPv6, so port {} is served only over IPv4, and not on {address}", address.port()
        );
        (!only_v6)
            .then(|| Self::on_port((Ipv4Addr::UNSPECIFIED, address.port()).into(), false))
            .transpose()
    }

    /// Binds `file`. Replaces a socket there that does not listen, as an ended process leaves it, and nothing else.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn in_file(file: &Path) -> Result<Self, BindError> {
        above_stdio(|| bind_file(file)).map(Self::Unix).map_err(|error| (error, None))
    }

    /// Lets the system queue connections, which it has refused so far. A second call has no effect.
    ///
    /// # Errors
    /// The system's error.
    pub fn listen(&self) -> io::Result<()> {
        const BACKLOG: i32 = i32::MAX; // the system lowers it to its own limit
        match self {
            Self::Tcp(listener) => {
                let socket = SockRef::from(listener);
                // Connections inherit the option, and so do not keep the port from the next process.
                socket.set_reuse_address(true)?;
                socket.listen(BACKLOG)
            }
            Self::Unix(listener) => SockRef::from(listener).listen(BACKLOG),
        }
    }
}

fn bind_file(file: &Path) -> io::Result<UnixListener> {
    if let Ok(found) = file.symlink_metadata() {
        if !found.file_type().is_socket() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "that file is not a socket"));
        }

        // Without blocking, since the queue of a listener may be full.
        let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        probe.set_nonblocking(true)?;
        let answer = probe.connect(&SockAddr::unix(file)?);
        if answer.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            fs::remove_file(file)?;
        }
    }

    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(file)?)?;
    Ok(OwnedFd::from(socket).into())
}

/// Binds one address. Waits for at most `max_wait` if only ended connections occupy it.
fn bind(address: SocketAddr, only_v6: bool, max_wait: Duration) -> Result<TcpListener, BindError> {
    let deadline = Instant::now() + max_wait;
    let mut told = false;
    loop {
        let error = match above_stdio(|| open(address, only_v6)) {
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

/// Unlike [`TcpListener::bind`], this does not listen, and does not leave `only_v6` to a setting of the system.
fn open(address: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }

    // Linux lets sockets with SO_REUSEADDR share a port until one listens. So the option is set only if connections of
    // an earlier process are in the way, and only for the call.
    if socket.bind(&address.into()).is_err() {
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.set_reuse_address(false)?;
    }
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
        let local = fields.next().and_then(parse_address);
        let state = fields.nth(1);
        let Some((local, state)) = local.zip(state) else { continue };
        if !overlaps(local, address) {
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

/// Whether two addresses have the same port, and the same IP address or a wildcard.
fn overlaps(first: SocketAddr, second: SocketAddr) -> bool {
    let first_ip = first.ip().to_canonical();
    let second_ip = second.ip().to_canonical();
    let shares_ip =
        first_ip == second_ip || first_ip.is_unspecified() || second_ip.is_unspecified();
    shares_ip && first.port() == second.port()
}

/// Parses an address such as `0100007F:0947` for 127.0.0.1:2375: the address as 32-bit numbers in the machine's byte
/// order, and the port as a number.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(parse_word(ip, 0)?)),
        32 => {
            let words =
                [parse_word(ip, 0)?, parse_word(ip, 8)?, parse_word(ip, 16)?, parse_word(ip, 24)?];
            IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(words.concat()).ok()?))
        }
        _ => return None,
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}

/// The bytes of the eight hexadecimal digits that begin at `at`.
fn parse_word(digits: &str, at: usize) -> Option<[u8; 4]> {
    let word = u32::from_str_radix(digits.get(at..at + 8)?, 16).ok()?;
    Some(word.to_ne_bytes())
}

#[cfg(test)]
mod tests {
    use std::{
        env,
        io::{Read, Write},
    };

    use rustix::net::{AddressFamily, SocketType, bind as bind_socket, connect, socket};

    use super::*;

    /// An outgoing connection from a port that the kernel chose, and its other end.
    fn connection() -> (std::net::TcpStream, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let other = listener.local_addr().expect("bound");
        let client = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        bind_socket(&client, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        connect(&client, &other).expect("accepted");
        (client.into(), listener.accept().expect("connected").0)
    }

    /// Whether `file` exists. If not, records the test as skipped, as `oarlock_tests::require` does. The unit tests of
    /// a published crate cannot use that crate.
    fn require(file: &str) -> bool {
        if Path::new(file).exists() {
            return true;
        }
        assert!(env::var("OARLOCK_REQUIRE").as_deref() != Ok("all"), "the test needs {file}");
        let binary = env::current_exe().ok();
        let is_target = |dir: &&Path| dir.join("CACHEDIR.TAG").exists();
        let default = || Some(binary?.ancestors().find(is_target)?.join("skipped-tests.txt"));
        if let Some(skips) = env::var_os("OARLOCK_SKIPS").map(Into::into).or_else(default) {
            let line = format!("{file}\t{}\n", thread::current().name().unwrap_or("a test"));
            let skips = fs::File::options().create(true).append(true).open(skips);
            skips
                .and_then(|mut skips| skips.write_all(line.as_bytes()))
                .expect("the list of skips");
        }
        false
    }

    /// The operator must not search for another process that does not exist.
    #[test]
    fn a_port_in_time_wait_is_not_blamed_on_another_process() {
        if !require(TABLES[0]) {
            return;
        }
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
    fn a_listener_is_not_waited_for() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let taken = listener.local_addr().expect("bound");
        let (_, holder) = bind(taken, false, Duration::from_mins(1)).expect_err("taken");
        assert_eq!(holder, Some(Holder::Listener));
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
