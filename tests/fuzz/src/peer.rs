//! Greetings, frames and snapshots for a TCP transport, with right checksums.
//!
//! The encoder here is not the transport's: it follows `docs/internals/formats/protocol.md`.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, LazyLock};

use oarlock_transport::{
    FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, TcpOptions, TcpTransport, Transport,
};

use super::input::Bytes;
use super::member::BOUND;
use super::protobuf::{self, Value};

const CLUSTER: u64 = 9;
const OWN: u64 = 1;
/// Each envelope of this peer has the checksum of its payloads as its head.
const HONEST: u64 = 2;
const OTHER: u64 = 3;
const NONCE: u64 = 5;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const ENVELOPE: u8 = 6;

/// The transport, and the port at which it dials its peers. Nobody accepts there.
static TRANSPORT: LazyLock<(TcpTransport, TcpListener)> = LazyLock::new(|| {
    let transport =
        TcpTransport::bind(Identity::new(OWN, CLUSTER), "127.0.0.1:0", TcpOptions::new());
    let transport = transport.expect("a free port");
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", silent.local_addr().expect("bound"));
    transport.start(Arc::new(Owner)).expect("starts");
    for peer in [HONEST, OTHER] {
        transport.add_peer(peer, std::slice::from_ref(&url)).expect("a peer");
    }
    (transport, silent)
});

struct Owner;

impl Handler for Owner {
    fn hello(&self, _: u64) -> bytes::Bytes {
        bytes::Bytes::new()
    }

    fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> {
        Ok(())
    }

    fn receive(
        &self,
        from: u64,
        _: Lane,
        head: bytes::Bytes,
        payloads: Vec<bytes::Bytes>,
    ) -> Result<(), FrameFault> {
        assert!(from != HONEST || head == checksum(&payloads)[..], "another envelope has arrived");
        Ok(())
    }

    fn receive_snapshot(
        &self,
        _: u64,
        _: bytes::Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        let read = io::copy(content, &mut io::sink()).map_err(|_| Refusal::Busy)?;
        assert!([read, u64::MAX].contains(&len), "{read} bytes of {len} count as whole");
        Ok(())
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<bytes::Bytes> {
        Some("members".into())
    }
}

fn checksum(payloads: &[impl AsRef<[u8]>]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    for payload in payloads {
        crc.update(&payload.as_ref().len().to_be_bytes());
        crc.update(payload.as_ref());
    }
    crc.finalize().to_be_bytes()
}

/// The purpose of the connection, whether the peer is honest, and changes of its greeting. Then frames: the kind, the
/// head, the payloads, and a change of the header.
pub fn peer(data: &[u8]) {
    let mut data = Bytes(data);
    let purpose = data.byte() % 8;
    let from = if data.byte() % 4 == 0 { HONEST } else { OTHER };
    let mut greeting = protobuf::encode(&[
        (1, Value::Varint(purpose.into())),
        (2, Value::Fixed(CLUSTER)),
        (3, Value::Fixed(from)),
        (4, Value::Fixed(OWN)),
        (6, Value::Fixed(NONCE)),
        (7, Value::Varint(1 << 20)),
        (8, Value::Varint(1000)),
        (11, Value::Nested("members".into())),
        (14, Value::Varint(1)),
    ]);
    for _ in 0..data.byte() % 4 {
        greeting = protobuf::changed(&greeting, &mut data);
    }
    let from = fixed(&greeting, 3);

    let mut stream = TcpStream::connect(TRANSPORT.0.local_addrs()[0]).expect("it listens");
    stream.set_read_timeout(Some(BOUND)).expect("a socket");
    let Ok(key) = shake_hands(&mut stream, &greeting) else { return };

    let mut out = Vec::new();
    for number in 0..u32::from(data.byte() % 16) {
        let mut kind = data.byte() % 15;
        let mut head = data.field();
        let payloads = Vec::from_iter((0..data.byte() % 4).map(|_| data.field()));
        if from == HONEST {
            (kind, head) = (ENVELOPE, checksum(&payloads).into());
        }

        let mut frame = frame(kind, &head, &payloads);
        let lie = usize::from(data.byte()).checked_sub(200).filter(|_| from != HONEST);
        if let Some(byte) = lie.and_then(|at| frame.get_mut(at)) {
            *byte = data.byte();
        }
        seal(&frame, key ^ number.wrapping_mul(0x9e37_79b1), &mut out);
    }

    // The transport may have closed the connection already.
    let _ = stream.write_all(&out).and_then(|()| stream.shutdown(Shutdown::Write));
    let rest = io::copy(&mut stream, &mut io::sink());
    assert!(!rest.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock), "it stays open");
}

/// The last value of a field of the type `fixed64`, or 0.
fn fixed(message: &[u8], field: u32) -> u64 {
    let mut fields = protobuf::fields(message).unwrap_or_default().into_iter();
    match fields.rfind(|(number, _)| *number == field) {
        Some((_, Value::Fixed(value))) => value,
        _ => 0,
    }
}

/// Returns the key of the frames from the dialler.
fn shake_hands(stream: &mut TcpStream, greeting: &[u8]) -> io::Result<u32> {
    let mut out = b"OARLOCK\x01".to_vec();
    seal(&frame(HELLO, greeting, &[]), 0, &mut out);
    stream.write_all(&out)?;

    let mut start = [0; 8 + 20];
    stream.read_exact(&mut start)?;
    let mut welcome =
        vec![0; u32::from_be_bytes([start[12], start[13], start[14], start[15]]) as usize];
    stream.read_exact(&mut welcome)?;
    if start[16] != WELCOME {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }

    let nonces = [greeting, &welcome].map(|message| fixed(message, 6).to_be_bytes());
    Ok(crc32fast::hash(&[&[1], nonces.as_flattened()].concat()))
}

/// A frame without its checksum.
fn frame(kind: u8, head: &[u8], payloads: &[Vec<u8>]) -> Vec<u8> {
    let length = |len: usize| (len as u32).to_be_bytes();
    let mut body = Vec::from_iter(payloads.iter().flat_map(|payload| length(payload.len())));
    body.extend(head);
    body.extend(payloads.concat());

    let header = [length(body.len()), [kind, 0, 0, 0], length(head.len()), length(payloads.len())];
    [header.as_flattened(), &body].concat()
}

fn seal(frame: &[u8], start: u32, out: &mut Vec<u8>) {
    let mut crc = crc32fast::Hasher::new_with_initial(start);
    crc.update(frame);
    out.extend(crc.finalize().to_be_bytes());
    out.extend(frame);
}
