//! Ports that belong to one test process, also while the server that listens on them is down, and what else a test
//! needs of its machine. Also the one way in which tests wait for a condition.
#![forbid(unsafe_code)]

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

mod machine;
pub use machine::{raise_file_limit, require_addresses, require_proc, require_that, skip};

mod wait;
pub use wait::{poll, wait_for, wait_until};

// Included, and not imported, so that the tests of `wal` and `kv` need not build the simulator.
#[path = "../../../crates/sim/src/seeds.rs"]
pub mod seeds;

/// Below the range that the system gives to outgoing connections, so that none of those takes a port.
const PORTS: Range<u16> = 15_000..30_000;

/// Ports are reserved in blocks, so that a process needs few files for them.
const BLOCK: u16 = 20;

/// The blocks of one process. A UDP socket on the first port of a block keeps other processes out of it, until the
/// system closes the socket at the end of this one.
#[derive(Default)]
struct Reservation {
    sockets: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Reservation {
    fn take(&mut self) -> Option<u16> {
        loop {
            let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
            if let Some(port) = self.unused.find(is_free) {
                return Some(port);
            }
            // Not always the first block: the servers of a test that has just ended may still be dialled.
            let blocks = PORTS.step_by(BLOCK.into());
            let count = blocks.len();
            let mut blocks = blocks.cycle().skip(std::process::id() as usize % count).take(count);
            let bind = |first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
            let (first, socket) = blocks.find_map(bind)?;
            self.sockets.push(socket);
            self.unused = first..first + BLOCK;
        }
    }
}

/// A port on which nobody listens, and which no other test is given while this process lives. Calls
/// [`raise_file_limit`], since sockets will follow.
///
/// # Errors
/// If all ports are taken.
pub fn free_port() -> io::Result<u16> {
    static OURS: Mutex<Option<Reservation>> = Mutex::new(None);
    raise_file_limit();
    let port = OURS.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default().take();
    port.ok_or_else(|| io::Error::other("no free port on 127.0.0.1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn two_processes_get_no_port_twice_though_nobody_listens() {
        let mut processes = [Reservation::default(), Reservation::default()];
        let mut ports = BTreeSet::new();
        for turn in 0..100 {
            let port = processes[turn % 2].take().expect("one of many");
            assert!(ports.insert(port), "{port} is given twice");
        }
    }
}
