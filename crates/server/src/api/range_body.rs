//! Encodes the answer to a `Range` piece by piece, as fast as its client reads.
//!
//! tonic encodes a message at once. For a long list, that copies all values and occupies a core that writes need.
//! The bytes here are the same as tonic's. This module knows neither the store nor the connection.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    vec,
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, header::CONTENT_TYPE},
    response::Response,
};
use bytes::{BufMut, Bytes};
use hyper::body::Frame;
use oarlock_kv::pb::{KeyValue, RangeResponse};
use prost::{Message, encoding::message};
use tonic::Status;

use super::{Error, kv::MAX_ANSWER};
use crate::batch::MESSAGE_HEADER;

/// The size of a piece in bytes, unless one key with its value is larger. `malloc` maps blocks of 64 KiB separately.
const PIECE: usize = 60 << 10;
/// The field number of `RangeResponse.kvs`.
const KVS_FIELD: u32 = 2;

/// The gRPC response for `answer`, with its extensions.
pub(super) fn response(answer: tonic::Response<RangeResponse>) -> Result<Response, Status> {
    let (_, message, extensions) = answer.into_parts();
    let mut response = Response::new(Body::new(RangeBody::new(message)?));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *response.extensions_mut() = extensions;
    Ok(response)
}

/// The parts of an answer that were not sent yet, in their order.
struct RangeBody {
    /// gRPC's header of the message, and the fields before the keys.
    head: Vec<u8>,
    kvs: vec::IntoIter<KeyValue>,
    /// The fields after the keys.
    tail: Vec<u8>,
    /// The encoded size of the three parts above.
    remaining: usize,
    trailers: Option<HeaderMap>,
}

impl RangeBody {
    fn new(mut message: RangeResponse) -> Result<Self, Error> {
        let bytes = message.encoded_len();
        let len =
            u32::try_from(bytes).map_err(|_| Error::AnswerTooLarge { bytes, max: MAX_ANSWER })?;
        let mut head = vec![0]; // not compressed
        head.put_u32(len);
        RangeResponse { header: message.header.take(), ..Default::default() }.encode_raw(&mut head);
        let kvs = std::mem::take(&mut message.kvs).into_iter();
        let ok = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
        Ok(Self {
            head,
            kvs,
            tail: message.encode_to_vec(),
            remaining: MESSAGE_HEADER + bytes,
            trailers: Some(HeaderMap::from_iter([ok])),
        })
    }

    fn next_piece(&mut self) -> Bytes {
        let mut piece = Vec::with_capacity(self.remaining.min(PIECE));
        piece.append(&mut self.head);
        while let Some(kv) = self.kvs.as_slice().first() {
            let len = message::encoded_len(KVS_FIELD, kv);
            if !piece.is_empty() && piece.len() + len > PIECE {
                break;
            }
            piece.reserve_exact(len + self.tail.len());
            message::encode(KVS_FIELD, kv, &mut piece);
            self.kvs.next();
        }
        if self.kvs.as_slice().is_empty() {
            piece.append(&mut self.tail);
        }
        self.remaining -= piece.len();
        piece.into()
    }
}

impl HttpBody for RangeBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.remaining {
            0 => self.trailers.take().map(Frame::trailers),
            _ => Some(Frame::data(self.next_piece())),
        };
        Poll::Ready(frame.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use oarlock_kv::pb::ResponseHeader;

    use super::*;

    #[tokio::test]
    async fn the_pieces_are_small_and_together_the_encoded_message() {
        /// An upper bound for the fields around a value, in bytes.
        const OTHER_FIELDS: usize = 32;
        for (keys, value_len) in [(0, 0), (1, 0), (2000, 100), (3, PIECE - 1), (3, 2 * PIECE)] {
            let value = Bytes::from(vec![b'v'; value_len]);
            let kv = |version| KeyValue { version, value: value.clone(), ..Default::default() };
            let message = RangeResponse {
                header: Some(ResponseHeader { revision: 1, ..Default::default() }),
                kvs: (0..keys).map(kv).collect(),
                more: keys > 0,
                count: keys,
            };
            let encoded = message.encode_to_vec();
            let expected = [&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat();
            let (mut body, mut sent) = (RangeBody::new(message).expect("it fits"), Vec::new());
            let trailers = loop {
                let Ok(frame) = body.frame().await.expect("trailers come last");
                let Some(piece) = frame.data_ref() else { break frame.into_trailers() };
                assert!(piece.len() <= PIECE.max(value_len) + OTHER_FIELDS, "{}", piece.len());
                sent.extend_from_slice(piece);
            };
            assert!(sent == expected, "{keys} values of {value_len} bytes");
            assert_eq!(trailers.expect("trailers")["grpc-status"], "0");
            assert!(body.frame().await.is_none());
        }
    }
}
