//! How gRPC uses HTTP/2 (`PROTOCOL-HTTP2.md` of grpc/grpc).

use axum::http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_TYPE};
use bytes::Bytes;
use hyper::body::Frame;
use tonic::Status;

/// The bytes before each message: one for whether it is compressed, and four for its length.
pub const MESSAGE_HEADER: usize = 5;

// A name that is given as text would be parsed for each request.
pub(crate) static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Whether the content type is gRPC's, which `application/grpc-web` is not.
#[inline]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    matches!(kind.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// The last frame of a response's body.
pub fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // A text that is no valid header is left out. The code is written before.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

/// The position in a stream of gRPC messages, which may be cut anywhere.
#[derive(Debug, Default)]
pub struct MessagePosition {
    /// The bytes of the present header that have passed.
    header: usize,
    /// The bytes of the present message that are left. Within a header, the digits of its length so far.
    left: u32,
}

impl MessagePosition {
    /// Whether the bytes so far are whole messages.
    pub(crate) const fn is_between_messages(&self) -> bool {
        self.header == 0 && self.left == 0
    }

    /// Passes `data`, and returns how many of its bytes belong to no header.
    pub fn message_bytes(&mut self, mut data: &[u8]) -> u64 {
        let mut bytes = 0;
        while let Some((byte, rest)) = data.split_first() {
            if self.header == 0 && self.left > 0 {
                let taken = data.len().min(self.left as usize);
                bytes += taken as u64;
                data = &data[taken..];
                self.left -= taken as u32;
            } else {
                // The first byte, the flag for compression, is shifted out by the four of the length.
                self.left = self.left << 8 | u32::from(*byte);
                self.header = (self.header + 1) % MESSAGE_HEADER;
                data = rest;
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_not_counted_wherever_a_stream_is_cut() {
        let compressed = [&[1, 0, 0, 1, 2][..], &[7; 258]].concat();
        let empty = [0; MESSAGE_HEADER];
        let short = [0, 0, 0, 0, 3, 9, 9, 9];
        let stream = [&compressed[..], &empty, &short].concat();

        for size in 1..=stream.len() {
            let mut framing = MessagePosition::default();
            let bytes: u64 = stream.chunks(size).map(|piece| framing.message_bytes(piece)).sum();
            assert_eq!(bytes, 261, "in pieces of {size}");
        }
    }
}
