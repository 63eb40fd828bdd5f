//! A TCP proxy on loopback that delays all bytes, as a distant link does. It sleeps on threads, because tokio's timers
//! count whole milliseconds.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes, and when they are due.
type Chunk = (Instant, Vec<u8>);

/// Returns a port whose callers are connected to the port `target`, with `delay` in each direction. The proxy listens
/// until the process ends.
pub(super) fn start(target: u16, delay: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let _ = connect(&caller, target, delay); // the caller sees its connection close
        }
    });
    Ok(port)
}

fn connect(caller: &TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
    for (from, to) in [(caller, &server), (&server, caller)] {
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        to.set_nodelay(true)?;

        let (sender, in_flight) = channel();
        thread::spawn(move || read(from, &sender, delay));
        thread::spawn(move || write(to, &in_flight));
    }
    Ok(())
}

/// Reads on while earlier chunks wait, so that their delays do not add up.
fn read(mut from: TcpStream, in_flight: &Sender<Chunk>, delay: Duration) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    while let len @ 1.. = from.read(&mut buffer)? {
        let chunk = (Instant::now() + delay, buffer[..len].to_vec());
        in_flight.send(chunk).map_err(io::Error::other)?;
    }
    Ok(())
}

fn write(mut to: TcpStream, in_flight: &Receiver<Chunk>) -> io::Result<()> {
    for (due, bytes) in in_flight {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        to.write_all(&bytes)?;
    }
    to.shutdown(Shutdown::Both)
}
