//! The client's side of an HTTP/2 connection with unary calls of one gRPC method. Sections are those of RFC 9113.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Instant;

use bytes::{Buf, BufMut};
use mio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The bytes before the payload of a frame (4.1), and before a gRPC message.
const FRAME_HEADER: usize = 9;
const MESSAGE_HEADER: usize = 5;

/// The longest payload that every server accepts (4.2).
const MAX_PAYLOAD: usize = 16 << 10;

/// The first size of all flow-control windows (6.9.2). No request or answer here fills the window of its stream.
const FIRST_WINDOW: usize = 65_535;

/// How much this client adds to the connection's window at a time.
const WINDOW_STEP: usize = 4 << 20;

// Kinds of frames, and their flags (6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// `:method: POST` and `:scheme: http` in HPACK's static table (RFC 7541, appendix A).
const POST_HTTP: [u8; 2] = [0x83, 0x86];

/// The other headers in the dynamic table, the oldest first (RFC 7541, 2.3.3): six with a token, else the last five.
const KNOWN_HEADERS: [u8; 6] = [0xc3, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe];

pub(super) struct Connection {
    pub(super) socket: TcpStream,
    /// The headers of the next request.
    headers: Vec<u8>,
    known_headers: &'static [u8],
    next_stream: u32,
    /// When each open call began, and what has arrived of its answer.
    open: HashMap<u32, (Instant, Vec<u8>)>,
    input: Vec<u8>,
    output: Vec<u8>,
    send_window: usize,
    /// The bytes of answers since the last `WINDOW_UPDATE`.
    received: usize,
}

impl Connection {
    pub(super) fn open(address: &str, path: &str, token: Option<&str>) -> io::Result<Self> {
        let socket = std::net::TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut output = PREFACE.to_vec();
        frame(&mut output, SETTINGS, 0, 0, &[]);
        frame(&mut output, WINDOW_UPDATE, 0, 0, &(2 * WINDOW_STEP as u32).to_be_bytes());
        let mut connection = Self {
            socket: TcpStream::from_std(socket),
            headers: first_headers(address, path, token),
            known_headers: &KNOWN_HEADERS[usize::from(token.is_none())..],
            next_stream: 1,
            open: HashMap::new(),
            input: Vec::new(),
            output,
            send_window: FIRST_WINDOW,
            received: 0,
        };
        connection.flush()?;
        Ok(connection)
    }

    /// Begins a call, which leaves with the next [`flush`](Self::flush).
    pub(super) fn call(&mut self, message: &[u8], now: Instant) -> io::Result<()> {
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let window = self.send_window.checked_sub(body.len());
        self.send_window = window.ok_or_else(|| io::Error::other("the server's window is full"))?;
        let stream = self.next_stream;
        self.next_stream += 2;
        frame(&mut self.output, HEADERS, END_HEADERS, stream, &self.headers);
        self.headers.splice(POST_HTTP.len().., self.known_headers.iter().copied());
        let mut pieces = body.chunks(MAX_PAYLOAD);
        while let Some(piece) = pieces.next() {
            let flags = if pieces.len() == 0 { END_STREAM } else { 0 };
            frame(&mut self.output, DATA, flags, stream, piece);
        }
        self.open.insert(stream, (now, Vec::new()));
        Ok(())
    }

    /// Writes as much as the socket takes.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(len) => drop(self.output.drain(..len)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads what has arrived. Adds the start and the message of each call that has ended to `answers`.
    pub(super) fn receive(
        &mut self,
        buffer: &mut [u8],
        answers: &mut Vec<(Instant, Vec<u8>)>,
    ) -> io::Result<()> {
        self.read(buffer)?;
        let mut rest = &self.input[..];
        while let Some(mut header) = rest.get(..FRAME_HEADER)
            && let Some((payload, after)) =
                rest[FRAME_HEADER..].split_at_checked(header.get_uint(3) as usize)
        {
            rest = after;
            let (kind, flags, stream) = (header.get_u8(), header.get_u8(), header.get_u32());
            match kind {
                DATA => {
                    self.received += payload.len();
                    self.open.entry(stream).and_modify(|(_, body)| body.extend(payload));
                }
                // The trailers are not decoded: a unary call that fails has no message.
                HEADERS if flags & END_STREAM != 0 => match self.open.remove(&stream) {
                    Some((begun, mut body)) if body.len() >= MESSAGE_HEADER => {
                        body.drain(..MESSAGE_HEADER);
                        answers.push((begun, body));
                    }
                    _ => return Err(io::Error::other("a call failed; see the server's log")),
                },
                SETTINGS if flags & ACK == 0 => frame(&mut self.output, SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => frame(&mut self.output, PING, ACK, 0, payload),
                WINDOW_UPDATE if stream == 0 => self.send_window += { payload }.get_u32() as usize,
                RST_STREAM if !self.open.contains_key(&stream) => {}
                RST_STREAM | GOAWAY => return Err(ErrorKind::ConnectionReset.into()),
                _ => {}
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        if self.received >= WINDOW_STEP {
            self.received -= WINDOW_STEP;
            frame(&mut self.output, WINDOW_UPDATE, 0, 0, &(WINDOW_STEP as u32).to_be_bytes());
        }
        Ok(())
    }

    /// Empties the socket. A short read shows that nothing is left (`epoll(7)`).
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        loop {
            let len = match self.socket.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                read => read?,
            };
            self.input.extend(&buffer[..len]);
            if len < buffer.len() {
                return Ok(());
            }
        }
    }
}

fn frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    output.put_uint(payload.len() as u64, 3);
    output.extend([kind, flags]);
    output.put_u32(stream);
    output.extend(payload);
}

/// The headers of the first request, which enter the dynamic table (RFC 7541, 6.2.1).
fn first_headers(address: &str, path: &str, token: Option<&str>) -> Vec<u8> {
    const NEW_INDEXED_NAME: u8 = 0x40;
    /// The longest length in the first byte of a text; the rest follows as a varint (RFC 7541, 5.1).
    const MAX_SHORT: usize = 127;
    let mut block = POST_HTTP.to_vec();
    let headers = [
        [":path", path],
        [":authority", address],
        ["content-type", "application/grpc"],
        ["user-agent", "oarlock-bench"],
        ["te", "trailers"],
    ];
    for header in headers.into_iter().chain(token.map(|token| ["token", token])) {
        block.push(NEW_INDEXED_NAME);
        for text in header {
            block.push(text.len().min(MAX_SHORT) as u8);
            if let Some(rest) = text.len().checked_sub(MAX_SHORT) {
                prost::encoding::encode_varint(rest as u64, &mut block);
            }
            block.extend(text.as_bytes());
        }
    }
    block
}
