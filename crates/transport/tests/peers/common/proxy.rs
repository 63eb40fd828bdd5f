//! A proxy between two members that simulates network faults.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The direction of bytes: from the dialler, or back to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    There,
    Back,
}

/// Forwards connections to a member until it is told otherwise.
pub(crate) struct Proxy {
    address: SocketAddr,
    wires: Arc<Wires>,
}

struct Wires {
    target: SocketAddr,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Two sockets for each connection: the one to the dialler, then the one to the target.
    open: Vec<TcpStream>,
    /// Counts the calls of `cut_diallers_only`. The end of an earlier connection is not passed on.
    half_cuts: u32,
    /// Each connection is closed when it would carry more bytes than this.
    byte_limit: [Option<usize>; 2],
    /// Bytes are read and discarded, and no end is reported: an unplugged cable, or a firewall that lost its state.
    swallow: [bool; 2],
    /// Nothing is read, as by a stopped receiver.
    stall: [bool; 2],
    /// One bit flips after so many bytes.
    flip: [Option<usize>; 2],
    delay: Duration,
    /// Bytes a second on each connection.
    rate: Option<u32>,
    ended: bool,
}

impl Proxy {
    pub(crate) fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let wires = Arc::new(Wires { target, state: Mutex::default(), changed: Condvar::new() });
        let inner = Arc::clone(&wires);
        thread::spawn(move || inner.accept(&listener));
        Self { address, wires }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Closes all present connections. New ones are possible.
    pub(crate) fn cut(&self) {
        end(&mut self.wires.state.lock().open);
    }

    /// Closes the present connections for their diallers. The target is not told.
    pub(crate) fn cut_diallers_only(&self) {
        self.set(|state| {
            state.half_cuts += 1;
            for to_dialler in state.open.iter().step_by(2) {
                let _ = to_dialler.shutdown(Shutdown::Both);
            }
        });
    }

    /// Closes each connection when it has carried so many bytes in this direction.
    pub(crate) fn cut_each_after(&self, way: Way, bytes: usize) {
        self.set(|state| state.byte_limit[way as usize] = Some(bytes));
    }

    /// Discards everything in these directions from now on. Existing connections stay dead after that ends.
    pub(crate) fn swallow(&self, ways: &[Way]) {
        self.set(|state| {
            for way in ways {
                state.swallow[*way as usize] = true;
            }
        });
    }

    /// Reads nothing in this direction from now on.
    pub(crate) fn stall(&self, way: Way) {
        self.set(|state| state.stall[way as usize] = true);
    }

    /// Flips one bit in this direction after so many more bytes.
    pub(crate) fn flip(&self, way: Way, after: usize) {
        self.set(|state| state.flip[way as usize] = Some(after));
    }

    /// Whether the planned bits have flipped.
    pub(crate) fn has_flipped(&self) -> bool {
        self.wires.state.lock().flip == [None; 2]
    }

    /// Delays all bytes in both directions.
    pub(crate) fn delay(&self, delay: Duration) {
        self.set(|state| state.delay = delay);
    }

    /// Limits each connection to so many bytes per second.
    pub(crate) fn rate(&self, bytes: u32) {
        self.set(|state| state.rate = Some(bytes));
    }

    /// Forwards everything again. Bytes that were discarded stay lost, so their connections end.
    pub(crate) fn heal(&self) {
        self.set(|state| {
            (state.swallow, state.stall) = ([false; 2], [false; 2]);
            end(&mut state.open);
        });
    }

    fn set(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.wires.state.lock());
        self.wires.changed.notify_all();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.set(|state| {
            state.ended = true;
            end(&mut state.open);
        });
        let _ = TcpStream::connect(self.address); // wakes the listener
    }
}

fn end(open: &mut Vec<TcpStream>) {
    for stream in open.drain(..) {
        let _ = stream.shutdown(Shutdown::Both);
    }
}

impl Wires {
    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for near in listener.incoming().map_while(Result::ok) {
            if self.state.lock().ended {
                return;
            }
            let Ok(far) = TcpStream::connect(self.target) else { continue };
            let mut state = self.state.lock(); // no byte passes before `cut` can find the connection
            for (from, to, way) in [(&near, &far, Way::There), (&far, &near, Way::Back)] {
                let clone = |stream: &TcpStream| stream.try_clone().expect("a descriptor");
                let (wires, from, to) = (Arc::clone(&self), clone(from), clone(to));
                let _ = from.set_nodelay(true);
                thread::spawn(move || wires.carry(way, from, to));
            }
            state.open.extend([near, far]);
        }
    }

    fn carry(&self, way: Way, mut from: TcpStream, mut to: TcpStream) {
        let mut buffer = [0; 16 << 10];
        let (mut carried, half_cuts) = (0, self.state.lock().half_cuts);
        loop {
            let mut state = self.state.lock();
            while state.stall[way as usize] && !state.ended {
                self.changed.wait(&mut state);
            }
            drop(state);

            let count = match from.read(&mut buffer) {
                Ok(0) | Err(_) => break,
                Ok(count) => count,
            };

            let mut state = self.state.lock();
            if state.swallow[way as usize] {
                continue;
            }
            carried += count;
            if state.byte_limit[way as usize].is_some_and(|limit| carried > limit) {
                // All handles are dropped, so that a blocked writer gets a reset.
                let addresses =
                    |stream: &TcpStream| (stream.local_addr().ok(), stream.peer_addr().ok());
                let own = [addresses(&from), addresses(&to)];
                state.open.retain(|stream| !own.contains(&addresses(stream)));
                return end(&mut vec![from, to]);
            }

            if let Some(after) = state.flip[way as usize] {
                state.flip[way as usize] = after.checked_sub(count);
                if after < count {
                    buffer[after] ^= 1 << (after % 8);
                }
            }

            let slow = state.rate.map(|rate| Duration::from_secs(1) * count as u32 / rate);
            let time = state.delay + slow.unwrap_or_default();
            drop(state);
            thread::sleep(time);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }

        let state = self.state.lock();
        if !state.swallow[way as usize] && state.half_cuts == half_cuts {
            let _ = to.shutdown(Shutdown::Write);
        }
    }
}
