//! Lines over TCP. A request is one line of words. An answer is one or more lines, and then an empty one.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub const OK: &str = "ok";
/// The request had no effect, and may be sent again.
pub const RETRY: &str = "retry";
/// The request may have had its effect, or may still have it.
pub const UNKNOWN: &str = "unknown";

/// In bytes. Two keys have to fit into a descriptor.
pub const MAX_KEY: usize = 1 << 10;
/// In bytes.
pub const MAX_LINE: usize = 64 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection may be silent.
const IO_TIMEOUT: Duration = Duration::from_mins(1);

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Self::new(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?)
    }

    /// Sends a request, and returns the answer. After an error, the connection is of no more use.
    pub fn call(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{request}\n").as_bytes())?;

        let mut lines = Vec::new();
        loop {
            let line = self.read_line()?;
            if line.is_empty() {
                return Ok(lines.join("\n"));
            }
            lines.push(line);
        }
    }

    pub fn answer(&mut self, answer: &str) -> io::Result<()> {
        self.0.get_mut().write_all(format!("{answer}\n\n").as_bytes())
    }

    /// A line without its end is an error, so that half a value is never stored.
    pub fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.by_ref().take(MAX_LINE as u64).read_line(&mut line)?;
        match line.pop() {
            Some('\n') => Ok(line),
            _ => Err(io::Error::other("the connection has ended, or a line is too long")),
        }
    }
}
