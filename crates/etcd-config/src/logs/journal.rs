//! Sends lines to systemd's journal, with their priority. Source: <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>.

use std::{io, os::unix::net::UnixDatagram, path::PathBuf};

use log::Level;

/// Where journald listens.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

#[derive(Debug)]
pub(super) struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
}

impl Journal {
    /// The socket is not connected, so that it outlives a restart of journald.
    pub(super) fn new(path: impl Into<PathBuf>) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, path: path.into() })
    }

    /// Sends a text without line ends. Fails at once if journald is missing or behind.
    pub(super) fn send(&self, level: Level, line: &str) -> io::Result<()> {
        let priority = match level {
            Level::Error => 3,
            Level::Warn => 4,
            Level::Info => 6,
            Level::Debug | Level::Trace => 7,
        };
        let entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=oarlock\nMESSAGE={line}\n");
        self.socket.send_to(entry.as_bytes(), &self.path).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_arrives_with_its_priority_and_a_full_journal_blocks_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::new(dir.path().join("socket")).expect("a socket");
        journal.send(Level::Warn, "lost").expect_err("nothing listens");
        let journald = UnixDatagram::bind(&journal.path).expect("bound");
        journal.send(Level::Warn, "a line").expect("sent");
        let mut entry = [0; 100];
        let length = journald.recv(&mut entry).expect("received");
        assert_eq!(&entry[..length], b"PRIORITY=4\nSYSLOG_IDENTIFIER=oarlock\nMESSAGE=a line\n");
        assert!((0..100_000).any(|_| journal.send(Level::Info, "unread").is_err()));
    }
}
