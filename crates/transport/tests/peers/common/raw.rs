//! A second, independent implementation of the wire format, for misbehaving peers.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Instant;

use prost::Message;

pub(crate) const PREFACE: [u8; 8] = *b"OARLOCK\x01";
pub(crate) const HELLO: u8 = 1;
pub(crate) const WELCOME: u8 = 2;
pub(crate) const REFUSAL: u8 = 3;
pub(crate) const PING: u8 = 4;
pub(crate) const ALIVE: u8 = 5;
pub(crate) const ENVELOPE: u8 = 6;
pub(crate) const SNAPSHOT_START: u8 = 7;
pub(crate) const SNAPSHOT_CHUNK: u8 = 8;
pub(crate) const SNAPSHOT_END: u8 = 9;
pub(crate) const SNAPSHOT_ACCEPTED: u8 = 10;
pub(crate) const ANSWER: u8 = 11;
pub(crate) const SNAPSHOT_RESUME: u8 = 12;
pub(crate) const SNAPSHOT_RECEIVED: u8 = 13;

/// The places of the fields in the header of a frame.
pub(crate) mod field {
    use std::ops::Range;

    pub(crate) const BODY_LEN: Range<usize> = 4..8;
    pub(crate) const KIND: usize = 8;
    pub(crate) const RESERVED: Range<usize> = 9..12;
    pub(crate) const PAYLOAD_COUNT: Range<usize> = 16..20;
}

/// The directions of a connection, as they go into its keys.
pub(crate) const FROM_DIALLER: u8 = 1;
pub(crate) const TO_DIALLER: u8 = 2;

/// The purposes in a greeting.
pub(crate) mod purpose {
    pub(crate) const MESSAGE: u32 = 1;
    pub(crate) const APPEND: u32 = 2;
    pub(crate) const SNAPSHOT: u32 = 3;
    pub(crate) const QUERY: u32 = 4;
    pub(crate) const REVERSE_MESSAGE: u32 = 5;
    pub(crate) const REVERSE_APPEND: u32 = 6;
    pub(crate) const REVERSE_SNAPSHOT: u32 = 7;
    pub(crate) const REVERSE: [u32; 3] = [REVERSE_MESSAGE, REVERSE_APPEND, REVERSE_SNAPSHOT];
    pub(crate) const UNASSIGNED: u32 = 9;
}

/// The codes in a refusal.
pub(crate) mod code {
    pub(crate) const WRONG_CLUSTER: u32 = 1;
    pub(crate) const WRONG_MEMBER: u32 = 2;
    pub(crate) const REMOVED: u32 = 4;
    pub(crate) const INCOMPATIBLE: u32 = 5;
    pub(crate) const REJECTED: u32 = 6;
    pub(crate) const PROTOCOL: u32 = 7;
    pub(crate) const BUSY: u32 = 8;
    pub(crate) const NO_ANSWER: u32 = 10;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Greeting {
    #[prost(uint32, tag = "1")]
    pub purpose: u32,
    #[prost(fixed64, tag = "2")]
    pub cluster: u64,
    #[prost(fixed64, tag = "3")]
    pub from: u64,
    #[prost(fixed64, tag = "4")]
    pub to: u64,
    #[prost(fixed64, tag = "5")]
    pub incarnation: u64,
    #[prost(fixed64, tag = "6")]
    pub nonce: u64,
    #[prost(uint64, tag = "7")]
    pub max_frame: u64,
    #[prost(uint64, tag = "8")]
    pub max_payloads: u64,
    #[prost(string, repeated, tag = "9")]
    pub urls: Vec<String>,
    #[prost(bytes = "vec", tag = "10")]
    pub hello: Vec<u8>,
    #[prost(string, tag = "11")]
    pub query: String,
    #[prost(uint32, tag = "12")]
    pub group: u32,
    #[prost(bool, tag = "14")]
    pub resumes_snapshots: bool,
}

impl Greeting {
    /// A greeting with only the abilities that every member names.
    pub(crate) fn of_member() -> Self {
        Self { resumes_snapshots: true, ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RefusalRecord {
    #[prost(uint32, tag = "1")]
    pub code: u32,
    #[prost(fixed64, tag = "2")]
    pub a: u64,
    #[prost(fixed64, tag = "3")]
    pub b: u64,
    #[prost(string, tag = "4")]
    pub reason: String,
}

/// The initial value of a direction's checksums, and the number of the next frame.
#[derive(Clone, Copy)]
pub(crate) struct Key(pub(crate) u32, pub(crate) u32);

impl Key {
    pub(crate) const GREETING: Self = Self(0, 0);

    pub(crate) fn of(direction: u8, dialler: u64, acceptor: u64) -> Self {
        let bytes = [&[direction][..], &dialler.to_be_bytes(), &acceptor.to_be_bytes()].concat();
        Self(crc32fast::hash(&bytes), 0)
    }

    pub(crate) fn crc(&mut self, bytes: &[u8]) -> [u8; 4] {
        let mut hasher =
            crc32fast::Hasher::new_with_initial(self.0 ^ self.1.wrapping_mul(0x9e37_79b1));
        self.1 += 1;
        hasher.update(bytes);
        hasher.finalize().to_be_bytes()
    }
}

/// A complete frame.
pub(crate) fn frame(key: &mut Key, kind: u8, head: &[u8], payloads: &[&[u8]]) -> Vec<u8> {
    let number = |n: usize| u32::try_from(n).expect("small").to_be_bytes();
    let len = 4 * payloads.len()
        + head.len()
        + payloads.iter().map(|payload| payload.len()).sum::<usize>();
    let mut rest =
        [&number(len)[..], &[kind, 0, 0, 0], &number(head.len()), &number(payloads.len())].concat();
    for payload in payloads {
        rest.extend(number(payload.len()));
    }
    rest.extend(head);
    for payload in payloads {
        rest.extend(*payload);
    }
    [&key.crc(&rest)[..], &rest].concat()
}

/// A connection on which the test writes arbitrary bytes.
pub(crate) struct Raw {
    pub(crate) stream: TcpStream,
    pub(crate) send: Key,
    pub(crate) receive: Key,
}

impl Raw {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self::over(TcpStream::connect(address).expect("it listens"))
    }

    pub(crate) fn over(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(super::BOUND)).expect("a timeout");
        stream.set_write_timeout(Some(super::BOUND)).expect("a timeout");
        Self { stream, send: Key::GREETING, receive: Key::GREETING }
    }

    /// Connects, and sends the preface and a hello.
    pub(crate) fn greet(address: SocketAddr, hello: &Greeting) -> Self {
        let mut raw = Self::connect(address);
        raw.send_hello(hello);
        raw
    }

    fn send_hello(&mut self, hello: &Greeting) {
        self.write(&PREFACE);
        self.write(&frame(&mut Key::GREETING.clone(), HELLO, &hello.encode_to_vec(), &[]));
    }

    /// Makes a complete handshake.
    pub(crate) fn admitted(address: SocketAddr, hello: &Greeting) -> Self {
        Self::connect(address).shake_hands(hello).expect("a welcome")
    }

    /// Makes a complete handshake on a new connection. `None` if it is refused.
    pub(crate) fn shake_hands(mut self, hello: &Greeting) -> Option<Self> {
        self.send_hello(hello);
        let (kind, head) = self.read_answer().expect("an answer");
        if kind != WELCOME {
            return None;
        }
        let welcome = Greeting::decode(&head[..]).expect("a greeting");
        self.send = Key::of(FROM_DIALLER, hello.nonce, welcome.nonce);
        self.receive = Key::of(TO_DIALLER, hello.nonce, welcome.nonce);
        Some(self)
    }

    /// Accepts connections until one has the purpose of `welcome`, and completes its handshake.
    pub(crate) fn accept(listener: &TcpListener, welcome: &Greeting) -> Self {
        let deadline = Instant::now() + super::BOUND;
        loop {
            assert!(Instant::now() < deadline, "no connection with this purpose was made");
            let (stream, _) = listener.accept().expect("a connection");
            stream.set_read_timeout(Some(super::BOUND)).expect("a timeout");
            let mut raw = Self { stream, send: Key::GREETING, receive: Key::GREETING };
            let Ok((_, head)) = raw.read_answer() else { continue };
            let hello = Greeting::decode(&head[..]).expect("a greeting");
            if hello.purpose == welcome.purpose {
                raw.write(&PREFACE);
                raw.send(WELCOME, &welcome.encode_to_vec(), &[]);
                raw.send = Key::of(TO_DIALLER, hello.nonce, welcome.nonce);
                raw.receive = Key::of(FROM_DIALLER, hello.nonce, welcome.nonce);
                return raw;
            }
        }
    }

    /// As [`read`](Self::read), for a frame that must arrive.
    #[track_caller]
    pub(crate) fn next(&mut self) -> (u8, Vec<u8>) {
        self.read().expect("a frame")
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("it reads");
    }

    pub(crate) fn send(&mut self, kind: u8, head: &[u8], payloads: &[&[u8]]) {
        let bytes = frame(&mut self.send, kind, head, payloads);
        self.write(&bytes);
    }

    /// Whether bytes have arrived that are not read yet. Does not wait.
    pub(crate) fn has_input(&self) -> bool {
        self.stream.set_nonblocking(true).expect("a socket");
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_nonblocking(false).expect("a socket");
        peeked.is_ok_and(|count| count > 0)
    }

    /// Reads the other side's preface and first frame.
    pub(crate) fn read_answer(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut preface = [0; 8];
        self.stream.read_exact(&mut preface)?;
        assert_eq!(preface, PREFACE);
        self.read()
    }

    /// Reads the next frame, and returns its kind, and its head followed by its payloads. Its checksum must be right.
    pub(crate) fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut header = [0; 20];
        self.stream.read_exact(&mut header)?;
        let len = u32::from_be_bytes(header[field::BODY_LEN].try_into().expect("four bytes"));
        let mut body = vec![0; len as usize];
        self.stream.read_exact(&mut body)?;
        let crc = self.receive.crc(&[&header[4..], &body].concat());
        assert_eq!(crc, header[..4], "checksum");
        let payloads =
            u32::from_be_bytes(header[field::PAYLOAD_COUNT].try_into().expect("four bytes"));
        Ok((header[field::KIND], body[4 * payloads as usize..].to_vec()))
    }

    /// The next frame that is neither a sign of life nor an acknowledgement.
    #[track_caller]
    pub(crate) fn next_answer(&mut self) -> (u8, Vec<u8>) {
        let first = if self.receive.0 == 0 { self.read_answer() } else { self.read() };
        let mut next = first.expect("a frame");
        while [ALIVE, SNAPSHOT_RECEIVED].contains(&next.0) {
            next = self.next();
        }
        next
    }

    /// Expects a refusal as the [next answer](Self::next_answer), and then the end of the connection.
    #[track_caller]
    pub(crate) fn refusal(mut self) -> RefusalRecord {
        let next = self.next_answer();
        self.refusal_in(&next)
    }

    /// Expects a refusal in the frame that was read last, and then the end of the connection.
    #[track_caller]
    pub(crate) fn refusal_in(mut self, (kind, body): &(u8, Vec<u8>)) -> RefusalRecord {
        assert_eq!(*kind, REFUSAL, "expected a refusal");
        self.assert_ended();
        RefusalRecord::decode(&body[..]).expect("a refusal")
    }

    #[track_caller]
    pub(crate) fn assert_ended(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Write);
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => assert!(rest.is_empty(), "more came: {rest:?}"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}"),
        }
    }
}
