//! The wire format, without sockets, threads or clocks.
//!
//! ```text
//! connection   dialler: preface, Hello, ...       acceptor: preface, Welcome | Refusal, ...
//! preface      8 B: "OARLOCK" | version
//! frame        20 B: crc | len | kind | 0 0 0 | head len | payloads;  then len bytes of body
//! body         payloads x 4 B: their lengths | head | payload | payload | ...
//! ```
//!
//! Numbers are big-endian. The checksum (CRC-32) covers all bytes after it. Its initial value depends on the
//! connection's key and the frame's number, so a frame from another connection, or one out of order, has a wrong
//! checksum. It protects against accidents, not against forgery. The lengths of the parts must add up to `len`, which
//! is checked before the rest of the body is awaited. The preface and the encoding of a [`Refusal`](crate::Refusal)
//! are the same in every version.

mod frame;
pub use frame::FrameError;
pub(crate) use frame::{
    ChecksumKey, FrameLimits, HEADER_LEN, Header, Kind, append_frame, body_len, read_body,
    read_header, seal,
};

mod greeting;
pub(crate) use greeting::{Greeting, Purpose, Requests};

mod preface;
pub use preface::{ForeignProtocol, PREFACE_PREFIX};
pub(crate) use preface::{PREFACE, PREFACE_LEN, PrefaceError, check_preface};

mod snapshot;
pub(crate) use snapshot::{ContentDigest, SnapshotStart, decode_u64};
