//! Frames of HTTP/2 to a running member, after a right preface: the filter of frames, and gRPC's headers and messages.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use oarlock_etcd_proto::schema::METHODS;

use super::input::Bytes;
use super::member::{BOUND, SERVED};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The headers whose values our own code reads.
const NAMES: [&str; 6] =
    [":authority", "grpc-timeout", "grpc-encoding", "hasleader", "origin", "content-length"];

/// A sequence of parts, each of which is any frame, the headers of a call, a message, or a round trip.
pub fn grpc(data: &[u8]) {
    let mut data = Bytes(data);
    let mut connection = SERVED.connect();
    connection.set_read_timeout(Some(BOUND)).expect("a socket");

    let mut out = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    frame(&mut out, SETTINGS, 0, 0, &[]);
    let mut next_stream = 1;
    let mut stream = 1;
    while !data.is_empty() {
        match data.byte() % 4 {
            0 => frame(&mut out, data.byte() % 11, data.byte(), data.byte().into(), &data.field()),
            1 => {
                stream = next_stream;
                next_stream += 2;
                frame(&mut out, HEADERS, END_HEADERS, stream, &headers(&mut data));
            }
            2 => {
                let [is_packed, is_last] = [data.byte() & 1, data.byte() & END_STREAM];
                let message = data.field();
                let len = (message.len() as u32).to_be_bytes();
                frame(
                    &mut out,
                    DATA,
                    is_last,
                    stream,
                    &[&[is_packed][..], &len, &message].concat(),
                );
            }
            _ => round_trip(&mut connection, &mut out),
        }
    }

    // The first lets the calls begin, and the second gives them some time.
    round_trip(&mut connection, &mut out);
    round_trip(&mut connection, &mut out);
}

fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
}

/// The headers of a call, with one whose value is from `data`, and then any bytes.
fn headers(data: &mut Bytes<'_>) -> Vec<u8> {
    let path = data.pick(METHODS).path;
    let name = *data.pick(&NAMES);
    let value = data.field();
    let usual =
        [(":method", "POST"), (":scheme", "http"), (":path", path)].map(|(n, v)| (n, v.as_bytes()));
    let chosen = (!value.is_empty()).then_some((name, &value[..]));
    let last = [("content-type", &b"application/grpc"[..]), ("token", SERVED.token.as_bytes())];

    let mut block = Vec::new();
    for (name, value) in usual.into_iter().chain(chosen).chain(last) {
        block.push(0x40); // a literal that enters the dynamic table
        for text in [name.as_bytes(), value] {
            // RFC 7541, section 5.1. No text has more than 254 bytes.
            let text = &text[..text.len().min(254)];
            block.push(text.len().min(127) as u8);
            block.extend(text.len().checked_sub(127).map(|rest| rest as u8));
            block.extend(text);
        }
    }
    block.extend(data.field());
    block
}

/// Sends `out`, and waits until the member has read it or has ended the connection.
fn round_trip(connection: &mut TcpStream, out: &mut Vec<u8>) {
    frame(out, PING, 0, 0, b"the end.");
    let mut exchange = || -> io::Result<()> {
        connection.write_all(&std::mem::take(out))?;
        loop {
            let mut head = [0; 9];
            connection.read_exact(&mut head)?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            connection.read_exact(&mut payload)?;
            if head[3] == GOAWAY || (head[3..5] == [PING, ACK] && payload == b"the end.") {
                return Ok(());
            }
        }
    };

    let is_silent = exchange().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
    assert!(!is_silent, "the member neither answers nor closes");
}
