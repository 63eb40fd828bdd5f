//! TLS on a blocking socket that one thread reads and another one writes.
//!
//! rustls has one object for both directions. It is locked only while bytes in memory are encrypted or decrypted, never
//! while a thread waits for the socket. So a thread that waits for bytes does not hold up one that sends.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{
    ClientConfig, ClientConnection, Connection, InvalidMessage, ServerConfig, ServerConnection,
};

use super::{Sent, TlsFailure};
use crate::tls::{Certificate, HandshakeFault, RevocationCheck};

/// How many bytes are encrypted before the system gets them. Large appends then take few system calls.
const SEND_BUFFER: usize = 64 << 10;
/// How many bytes are taken from the system at once: some records, each of at most 16 KiB.
const RECEIVE_BUFFER: usize = 64 << 10;

/// This process's role in a TLS handshake, and the check that follows it.
pub(in super::super) enum Side<'a> {
    Accepts(Option<RevocationCheck>, Arc<ServerConfig>),
    /// The host must be named in the other side's certificate.
    Dials(Option<RevocationCheck>, Arc<ClientConfig>, &'a str),
}

/// The state of TLS on one connection.
pub(in super::super) struct Secure {
    connection: Mutex<Connection>,
    incoming: Mutex<ReceiveBuffer>,
    outgoing: Mutex<SendBuffer>,
    revocation: Mutex<Option<RevocationCheck>>,
}

/// Encrypted bytes that have arrived and are not decrypted yet.
#[derive(Default)]
struct ReceiveBuffer {
    /// Allocated for the first bytes, and used again for the next ones.
    buffer: Vec<u8>,
    used: usize,
    end: usize,
}

/// Encrypted bytes that the system has not taken yet.
#[derive(Default)]
struct SendBuffer {
    bytes: Vec<u8>,
    sent: usize,
}

impl std::fmt::Debug for Secure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secure").finish_non_exhaustive()
    }
}

impl Secure {
    pub(in super::super) fn new(side: Side<'_>) -> Result<Self, TlsFailure> {
        let (revocation, connection) = match side {
            Side::Accepts(check, config) => {
                (check, ServerConnection::new(config).map(Connection::Server))
            }
            Side::Dials(check, config, host) => match ServerName::try_from(host) {
                Ok(name) => {
                    (check, ClientConnection::new(config, name.to_owned()).map(Connection::Client))
                }
                Err(_) => (check, Err(rustls::Error::UnsupportedNameType)),
            },
        };

        let mut connection = connection.map_err(|error| refused(&error))?;
        connection.set_buffer_limit(Some(SEND_BUFFER));
        Ok(Self {
            connection: Mutex::new(connection),
            incoming: Mutex::default(),
            outgoing: Mutex::default(),
            revocation: Mutex::new(revocation),
        })
    }

    /// Makes the handshake, until the deadline.
    pub(in super::super) fn handshake(
        &self,
        socket: &TcpStream,
        deadline: Instant,
    ) -> Result<(), TlsFailure> {
        loop {
            match self.send(socket, &[]) {
                Ok(Sent { unsent: false, .. }) => {}
                Ok(_) => continue,
                Err(error)
                    if error.kind() == io::ErrorKind::Interrupted && Instant::now() < deadline =>
                {
                    continue;
                }
                Err(error) => return Err(TlsFailure::Io(error)),
            }
            if !self.connection.lock().is_handshaking() {
                return Ok(());
            }

            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(TlsFailure::Io(io::ErrorKind::TimedOut.into()));
            }
            super::unless_closed(socket.set_read_timeout(Some(left))).map_err(TlsFailure::Io)?;
            let mut incoming = self.incoming.lock();
            match incoming.receive(socket) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if is_temporary(&error) => {
                    return Err(TlsFailure::Io(io::ErrorKind::TimedOut.into()));
                }
                received => received.map_err(TlsFailure::Io)?,
            }
            if incoming.is_empty() {
                return Err(TlsFailure::Io(io::ErrorKind::UnexpectedEof.into()));
            }

            let decrypted = self.decrypt(&mut incoming, &mut []);
            drop(incoming);
            let error = match decrypted {
                Ok(Decrypted::Bytes(_)) => continue,
                // rustls takes nothing more, and has no whole message.
                Ok(Decrypted::End) => InvalidMessage::HandshakePayloadTooLarge.into(),
                Err(error) => error,
            };
            let _ = self.send(socket, &[]); // tells the other side why
            return Err(refused(&error));
        }
    }

    /// Reads as [`Read::read`] does. An end without TLS's `close_notify` counts as an end: frames have lengths.
    pub(in super::super) fn read(
        &self,
        socket: &TcpStream,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        self.read_when(socket, || Ok(()), buffer)
    }

    /// As [`read`](Self::read), but calls `before` whenever it has to wait for the socket. Most calls need not wait,
    /// since a record holds more than they take.
    pub(in super::super) fn read_when(
        &self,
        socket: &TcpStream,
        before: impl Fn() -> io::Result<()>,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let mut incoming = self.incoming.lock();
        loop {
            let end = match self.decrypt(&mut incoming, buffer) {
                Ok(Decrypted::Bytes(0)) => false,
                Ok(Decrypted::Bytes(count)) => return Ok(count),
                Ok(Decrypted::End) => true,
                Err(error) => {
                    drop(incoming);
                    let _ = self.send(socket, &[]); // tells the other side why
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            };
            if end || buffer.is_empty() {
                return Ok(0);
            }

            before()?;
            incoming.receive(socket)?;
            if incoming.is_empty() {
                return Ok(0);
            }
        }
    }

    /// Decrypts the received bytes, as far as `buffer` has space. During a handshake, stops at its end.
    fn decrypt(
        &self,
        incoming: &mut ReceiveBuffer,
        buffer: &mut [u8],
    ) -> Result<Decrypted, rustls::Error> {
        let mut connection = self.connection.lock();
        let mut have = 0;
        loop {
            if have < buffer.len() {
                match connection.reader().read(&mut buffer[have..]) {
                    Ok(0) if have == 0 => return Ok(Decrypted::End),
                    Ok(0) => return Ok(Decrypted::Bytes(have)),
                    Ok(count) => {
                        have += count;
                        continue;
                    }
                    Err(_) => {} // nothing is decrypted
                }
            }

            let is_full =
                if buffer.is_empty() { !connection.is_handshaking() } else { have == buffer.len() };
            if incoming.is_empty() || is_full {
                return Ok(Decrypted::Bytes(have));
            }

            let mut rest = &incoming.buffer[incoming.used..incoming.end];
            // Fails only if decrypted bytes were not read, which are read above.
            let taken = connection.read_tls(&mut rest).unwrap_or(0);
            incoming.used += taken;
            connection.process_new_packets()?;
            if taken == 0 {
                return Ok(Decrypted::End); // bytes after `close_notify` are ignored
            }
        }
    }

    /// Encrypts as much as there is space for, once the system has taken all earlier encrypted bytes.
    pub(in super::super) fn send(
        &self,
        socket: &TcpStream,
        slices: &[IoSlice<'_>],
    ) -> io::Result<Sent> {
        let mut outgoing = self.outgoing.lock();
        let mut taken = 0;
        if outgoing.bytes.is_empty() {
            let mut connection = self.connection.lock();
            if !slices.is_empty() {
                taken = connection.writer().write_vectored(slices)?;
            }
            while connection.wants_write() {
                connection.write_tls(&mut outgoing.bytes)?;
            }
        }
        if outgoing.bytes.is_empty() {
            return Ok(Sent { taken, unsent: false });
        }

        match { socket }.write(&outgoing.bytes[outgoing.sent..]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => outgoing.sent += count,
            // Encrypted bytes count as progress; the next call reports a socket that remains full.
            Err(error) if taken > 0 && is_temporary(&error) => {}
            Err(error) => return Err(error),
        }
        if outgoing.sent == outgoing.bytes.len() {
            outgoing.bytes.clear();
            outgoing.sent = 0;
        }
        Ok(Sent { taken, unsent: !outgoing.bytes.is_empty() })
    }

    /// Sends TLS's `close_notify`, if there is space for it.
    pub(in super::super) fn finish(&self, socket: &TcpStream) {
        self.connection.lock().send_close_notify();
        let _ = self.send(socket, &[]);
    }

    /// Whether the other side's certificate has been revoked since the handshake.
    pub(in super::super) fn is_revoked(&self) -> bool {
        let Some(check) = &mut *self.revocation.lock() else { return false };
        let chain = self.connection.lock().peer_certificates().unwrap_or_default().to_vec();
        check.is_revoked(&chain)
    }

    /// Whether the other side's certificate is valid for one of these hosts. Fails with a description of it. Succeeds
    /// if certificates are not checked here at all.
    pub(in super::super) fn is_for_any(&self, hosts: &[String]) -> Result<(), String> {
        let Some(certificate) = Certificate::of_peer(self.connection.lock().peer_certificates())
        else {
            return Ok(());
        };
        if hosts.iter().any(|host| certificate.is_for_host(host)) {
            Ok(())
        } else {
            Err(certificate.to_string())
        }
    }
}

/// The result of [`Secure::decrypt`].
enum Decrypted {
    Bytes(usize),
    /// The other side sends nothing more.
    End,
}

impl ReceiveBuffer {
    const fn is_empty(&self) -> bool {
        self.used == self.end
    }

    /// Takes bytes from the system, if none are left.
    fn receive(&mut self, mut socket: &TcpStream) -> io::Result<()> {
        if self.is_empty() {
            self.used = 0;
            self.end = 0;
            self.buffer.resize(RECEIVE_BUFFER, 0);
            self.end = socket.read(&mut self.buffer)?;
        }
        Ok(())
    }
}

fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn refused(error: &rustls::Error) -> TlsFailure {
    let fault = HandshakeFault::from(error);
    TlsFailure::Refused { label: fault.label(), reason: fault.to_string() }
}
