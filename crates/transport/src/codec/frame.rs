//! Frames: encodes, reads and checks them.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

pub(crate) const HEADER_LEN: usize = 20;
/// The buffer that is allocated for a body before its bytes arrive.
const INITIAL_CAPACITY: usize = 64 << 10;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hello = 1,
    Welcome = 2,
    Refusal = 3,
    /// Sent by the dialler when it has nothing else to send.
    Ping = 4,
    /// Sent by the acceptor at intervals while it receives bytes.
    Alive = 5,
    Envelope = 6,
    SnapshotStart = 7,
    SnapshotChunk = 8,
    SnapshotEnd = 9,
    /// The snapshot is stored completely and accepted.
    SnapshotAccepted = 10,
    /// The answer to a query.
    Answer = 11,
    /// Continues a snapshot on a new connection. The head is the transfer's id.
    SnapshotResume = 12,
    /// The head is the number of bytes of the content that the receiver has.
    SnapshotReceived = 13,
}

impl Kind {
    const fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Hello,
            2 => Self::Welcome,
            3 => Self::Refusal,
            4 => Self::Ping,
            5 => Self::Alive,
            6 => Self::Envelope,
            7 => Self::SnapshotStart,
            8 => Self::SnapshotChunk,
            9 => Self::SnapshotEnd,
            10 => Self::SnapshotAccepted,
            11 => Self::Answer,
            12 => Self::SnapshotResume,
            13 => Self::SnapshotReceived,
            _ => return None,
        })
    }
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The connection ended between two frames. This is normal.
    #[error("the connection was closed")]
    Closed,
    /// The connection ended within a frame.
    #[error("the connection ended within a frame")]
    Truncated,
    /// The body is larger than allowed. Nothing was allocated for it.
    #[error("a frame of {len} bytes, {limit} are allowed")]
    Oversize {
        /// The length that the header declares, in bytes.
        len: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The frame has more payloads than allowed. Nothing was allocated for them.
    #[error("a frame of {count} payloads, {limit} are allowed")]
    TooManyPayloads {
        /// The number that the header declares.
        count: u64,
        /// The most payloads that a frame may have.
        limit: u64,
    },
    /// The checksum does not match: the frame is damaged, out of order, or from another connection.
    #[error("a frame's checksum does not match")]
    Checksum,
    /// A length, a kind or a reserved byte has a value that no correct peer writes.
    #[error("malformed frame: {0}")]
    Malformed(&'static str),
    /// The frame did not arrive in time.
    #[error("a frame did not arrive in time")]
    Timeout,
    /// The connection failed.
    #[error("the connection failed")]
    Io(#[source] io::Error),
}

impl FrameError {
    /// A short name for metrics; `None` for errors that happen with correct peers too.
    #[must_use]
    pub const fn label(&self) -> Option<&'static str> {
        match self {
            Self::Closed | Self::Io(_) => None,
            Self::Truncated => Some("truncated"),
            Self::Oversize { .. } | Self::TooManyPayloads { .. } => Some("oversize"),
            Self::Checksum => Some("checksum"),
            Self::Malformed(_) => Some("malformed"),
            Self::Timeout => Some("timeout"),
        }
    }
}

impl From<io::Error> for FrameError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::Timeout,
            _ => Self::Io(error),
        }
    }
}

/// The limits of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameLimits {
    /// The size of the body in bytes.
    pub(crate) body: usize,
    pub(crate) payloads: usize,
}

impl FrameLimits {
    /// Enough for greetings, refusals and a query. It limits the memory that a peer can use before it is admitted.
    pub(crate) const HANDSHAKE: Self = Self { body: 64 << 10, payloads: 1 };
}

/// The key of the checksums, one for each direction of a connection.
#[derive(Clone, Debug)]
pub(crate) struct ChecksumKey {
    key: u32,
    frames: u32,
}

impl ChecksumKey {
    /// The key of the frames that are sent before both sides know the other's nonce.
    pub(crate) const fn greeting() -> Self {
        Self { key: 0, frames: 0 }
    }

    /// The keys of both directions: from the dialler, and to it.
    pub(crate) fn pair(dialler: u64, acceptor: u64) -> (Self, Self) {
        (Self::for_direction(1, dialler, acceptor), Self::for_direction(2, dialler, acceptor))
    }

    fn for_direction(direction: u8, dialler: u64, acceptor: u64) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&[direction]);
        hasher.update(&dialler.to_be_bytes());
        hasher.update(&acceptor.to_be_bytes());
        Self { key: hasher.finalize(), frames: 0 }
    }

    /// A hasher for the next frame. Each frame number gives a different initial value.
    fn next(&mut self) -> crc32fast::Hasher {
        let start = self.key ^ self.frames.wrapping_mul(0x9e37_79b1);
        self.frames = self.frames.wrapping_add(1);
        crc32fast::Hasher::new_with_initial(start)
    }
}

/// The body's length, or `None` if the frame's numbers do not fit into 32 bits.
pub(crate) fn body_len<P: AsRef<[u8]>>(head: &[u8], payloads: &[P]) -> Option<u32> {
    let lens = payloads.len().checked_mul(4)?.checked_add(head.len())?;
    let sum =
        payloads.iter().try_fold(lens, |sum, payload| sum.checked_add(payload.as_ref().len()))?;
    u32::try_from(sum).ok()
}

/// Appends a frame's header and payload lengths to `out`. The caller sends head and payloads after them, unchanged.
///
/// Returns `false`, and appends nothing, if the frame's numbers do not fit into 32 bits.
pub(crate) fn seal<P: AsRef<[u8]>>(
    key: &mut ChecksumKey,
    kind: Kind,
    head: &[u8],
    payloads: &[P],
    out: &mut Vec<u8>,
) -> bool {
    let start = out.len();
    if !begin_frame(kind, head, payloads, out) {
        return false;
    }
    let unwritten = std::iter::once(head).chain(payloads.iter().map(P::as_ref));
    set_checksum(key, &mut out[start..], unwritten);
    true
}

/// Appends a whole frame to `out`, or nothing if [`seal`] would refuse it. The checksum of the copy takes one call,
/// which is cheaper than one for each small payload.
pub(crate) fn append_frame(
    key: &mut ChecksumKey,
    kind: Kind,
    head: &[u8],
    payloads: &[Bytes],
    out: &mut Vec<u8>,
) {
    let start = out.len();
    if begin_frame(kind, head, payloads, out) {
        out.extend_from_slice(head);
        for payload in payloads {
            out.extend_from_slice(payload);
        }
        set_checksum(key, &mut out[start..], []);
    }
}

/// Appends a header without its checksum, and the lengths of the payloads. Returns whether the numbers fit.
fn begin_frame<P: AsRef<[u8]>>(kind: Kind, head: &[u8], payloads: &[P], out: &mut Vec<u8>) -> bool {
    // Every other number is smaller than the body's length, except the number of empty payloads.
    let Some(len) = body_len(head, payloads) else { return false };

    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(&[kind as u8, 0, 0, 0]);
    out.extend_from_slice(&(head.len() as u32).to_be_bytes());
    out.extend_from_slice(&(payloads.len() as u32).to_be_bytes());
    for payload in payloads {
        out.extend_from_slice(&(payload.as_ref().len() as u32).to_be_bytes());
    }
    true
}

/// Completes the header of a frame that consists of `written` and the `unwritten` parts.
fn set_checksum<'a>(
    key: &mut ChecksumKey,
    written: &mut [u8],
    unwritten: impl IntoIterator<Item = &'a [u8]>,
) {
    let mut hasher = key.next();
    hasher.update(&written[4..]);
    for part in unwritten {
        hasher.update(part);
    }
    written[..4].copy_from_slice(&hasher.finalize().to_be_bytes());
}

/// A frame's header, within the limits. Its checksum is not verified yet.
#[derive(Clone, Debug)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) len: usize,
    bytes: [u8; HEADER_LEN],
    head: usize,
    payloads: usize,
}

impl Header {
    fn parse(bytes: [u8; HEADER_LEN], limits: FrameLimits) -> Result<Self, FrameError> {
        let len = header_field(&bytes, 4);
        let head = header_field(&bytes, 12);
        let payloads = header_field(&bytes, 16);

        // Reserved for the Raft group of an envelope. Only group 0 exists.
        if bytes[9..12] != [0; 3] {
            return Err(FrameError::Malformed("a frame for another group than 0"));
        }
        let kind = Kind::from_code(bytes[8]).ok_or(FrameError::Malformed("unknown kind"))?;

        if len > limits.body as u64 {
            return Err(FrameError::Oversize { len, limit: limits.body as u64 });
        }
        if payloads > limits.payloads as u64 {
            return Err(FrameError::TooManyPayloads {
                count: payloads,
                limit: limits.payloads as u64,
            });
        }
        if head + 4 * payloads > len {
            return Err(FrameError::Malformed("the parts are longer than the whole"));
        }

        // All three fit into `usize`, because they are within the limits.
        Ok(Self {
            kind,
            len: len as usize,
            bytes,
            head: head as usize,
            payloads: payloads as usize,
        })
    }
}

/// The 32-bit number at offset `at`, widened so that sums of such numbers cannot overflow.
fn header_field(header: &[u8; HEADER_LEN], at: usize) -> u64 {
    u64::from(u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]))
}

/// Reads a header. [`FrameError::Closed`] if the connection ends before its first byte.
pub(crate) fn read_header(
    reader: &mut impl BufRead,
    limits: FrameLimits,
) -> Result<Header, FrameError> {
    loop {
        match reader.fill_buf() {
            Ok([]) => return Err(FrameError::Closed),
            Ok(_) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }

    let mut bytes = [0; HEADER_LEN];
    reader.read_exact(&mut bytes)?;
    Header::parse(bytes, limits)
}

/// Reads the body that belongs to `header` and checks it. Head and payloads are slices of one buffer, which grows only
/// as bytes arrive.
pub(crate) fn read_body(
    reader: &mut impl BufRead,
    header: &Header,
    key: &mut ChecksumKey,
) -> Result<(Bytes, Vec<Bytes>), FrameError> {
    let mut body = Vec::with_capacity(header.len.min(INITIAL_CAPACITY));
    read_up_to(reader, &mut body, 4 * header.payloads)?;

    // The checksum can only be verified at the frame's end. With a damaged length, that end might lie minutes of small
    // frames ahead, so the length is first compared with those of the parts.
    let payload_bytes: u64 = payload_lens(&body).map(u64::from).sum();
    let parts = payload_bytes + (body.len() + header.head) as u64;
    if parts != header.len as u64 {
        return Err(FrameError::Malformed("the parts do not add up to the whole"));
    }

    read_up_to(reader, &mut body, header.len)?;
    let mut hasher = key.next();
    hasher.update(&header.bytes[4..]);
    hasher.update(&body);
    if hasher.finalize().to_be_bytes() != header.bytes[..4] {
        return Err(FrameError::Checksum);
    }

    let mut body = Bytes::from(body);
    let lens = body.split_to(4 * header.payloads);
    let head = body.split_to(header.head);
    let payloads = payload_lens(&lens).map(|len| body.split_to(len as usize)).collect();
    Ok((head, payloads))
}

/// Reads until `body` has `len` bytes.
fn read_up_to(reader: &mut impl BufRead, body: &mut Vec<u8>, len: usize) -> Result<(), FrameError> {
    while body.len() < len {
        let want = len.min(INITIAL_CAPACITY.max(body.len() * 2)) - body.len();
        body.reserve_exact(want);
        if reader.by_ref().take(want as u64).read_to_end(body)? != want {
            return Err(FrameError::Truncated);
        }
    }
    Ok(())
}

fn payload_lens(table: &[u8]) -> impl Iterator<Item = u32> {
    table.as_chunks().0.iter().copied().map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::ops::Range;

    use proptest::prelude::*;

    use super::*;

    const LIMITS: FrameLimits = FrameLimits { body: 1 << 16, payloads: 8 };

    fn frame(key: &mut ChecksumKey, kind: Kind, head: &[u8], payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        assert!(seal(key, kind, head, payloads, &mut bytes));
        bytes.extend_from_slice(head);
        for payload in payloads {
            bytes.extend_from_slice(payload);
        }
        bytes
    }

    fn read(
        mut bytes: &[u8],
        key: &mut ChecksumKey,
        limits: FrameLimits,
    ) -> Result<(Kind, Bytes, Vec<Bytes>), FrameError> {
        let header = read_header(&mut bytes, limits)?;
        let (head, payloads) = read_body(&mut bytes, &header, key)?;
        Ok((header.kind, head, payloads))
    }

    /// Returns fewer bytes than asked for, as a socket may.
    struct Cut<'a, I> {
        stream: &'a [u8],
        cuts: I,
    }

    impl<'a, I: Iterator<Item = &'a usize>> Read for Cut<'a, I> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let most = self.cuts.next().map_or(1, |cut| (*cut).min(buffer.len()));
            self.stream.read(&mut buffer[..most])
        }
    }

    proptest! {
        #[test]
        fn frames_round_trip(
            head in prop::collection::vec(any::<u8>(), 0..300),
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3000), 0..8),
            nonces in any::<(u64, u64)>(),
        ) {
            let (mut sending, _) = ChecksumKey::pair(nonces.0, nonces.1);
            let mut receiving = sending.clone();
            for _ in 0..3 {
                let bytes = frame(&mut sending, Kind::Envelope, &head, &payloads);
                let (kind, got_head, got) = read(&bytes, &mut receiving, LIMITS).expect("intact");
                prop_assert_eq!(kind, Kind::Envelope);
                prop_assert_eq!(&got_head[..], &head[..]);
                prop_assert_eq!(&got, &payloads);
            }
        }

        /// TCP has no frames: one read may return a single byte or several frames.
        #[test]
        fn frames_are_read_alike_however_the_stream_is_cut(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3000), 1..5),
            cuts in prop::collection::vec(1usize..700, 1..20),
        ) {
            let (mut sending, _) = ChecksumKey::pair(1, 2);
            let mut receiving = sending.clone();
            let stream: Vec<u8> = frames
                .iter()
                .flat_map(|payload| frame(&mut sending, Kind::Envelope, b"head", std::slice::from_ref(payload)))
                .collect();
            let mut reader = io::BufReader::with_capacity(512, Cut { stream: &stream, cuts: cuts.iter().cycle() });
            for payload in &frames {
                let header = read_header(&mut reader, LIMITS).expect("whole");
                let (_, payloads) = read_body(&mut reader, &header, &mut receiving).expect("intact");
                prop_assert_eq!(&payloads[0][..], &payload[..]);
            }
            prop_assert!(matches!(read_header(&mut reader, LIMITS), Err(FrameError::Closed)));
        }

        #[test]
        fn a_changed_byte_is_noticed(
            payload in prop::collection::vec(any::<u8>(), 0..100), at in any::<prop::sample::Index>(), flip in 1u8..,
        ) {
            let mut bytes = frame(&mut ChecksumKey::greeting(), Kind::Envelope, b"head", &[payload]);
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            prop_assert!(read(&bytes, &mut ChecksumKey::greeting(), LIMITS).is_err(), "byte {at} of {}", bytes.len());
        }

        #[test]
        fn arbitrary_bytes_neither_panic_nor_allocate_beyond_the_cap(
            bytes in prop::collection::vec(any::<u8>(), 0..400),
        ) {
            let _ = read(&bytes, &mut ChecksumKey::greeting(), LIMITS);
        }

        /// As above, but with valid checksums, which a faulty peer can produce.
        #[test]
        fn arbitrary_lengths_under_a_good_checksum_do_no_harm(
            head in any::<u32>(), count in 0u32..16, body in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            const BODY_LEN: Range<usize> = 4..8;
            const KIND: usize = 8;
            const HEAD_LEN: Range<usize> = 12..16;
            const PAYLOAD_COUNT: Range<usize> = 16..20;

            let mut bytes = vec![0; HEADER_LEN];
            bytes[BODY_LEN].copy_from_slice(&(body.len() as u32).to_be_bytes());
            bytes[KIND] = Kind::Envelope as u8;
            bytes[HEAD_LEN].copy_from_slice(&(head % 256).to_be_bytes());
            bytes[PAYLOAD_COUNT].copy_from_slice(&count.to_be_bytes());
            bytes.extend_from_slice(&body);
            let mut hasher = ChecksumKey::greeting().next();
            hasher.update(&bytes[4..]);
            let crc = hasher.finalize().to_be_bytes();
            bytes[..4].copy_from_slice(&crc);
            if let Ok((_, head, payloads)) = read(&bytes, &mut ChecksumKey::greeting(), LIMITS) {
                let parts = payloads.iter().map(Bytes::len).sum::<usize>() + head.len() + 4 * payloads.len();
                prop_assert_eq!(parts, body.len());
            }
        }
    }

    #[test]
    fn limits_hold_exactly() {
        let sealed = |len: usize, payloads: usize| {
            let payloads: Vec<Vec<u8>> = (0..payloads).map(|_| Vec::new()).collect();
            frame(
                &mut ChecksumKey::greeting(),
                Kind::Envelope,
                &vec![0; len - 4 * payloads.len()],
                &payloads,
            )
        };

        let read = |bytes: &[u8]| read(bytes, &mut ChecksumKey::greeting(), LIMITS);
        for len in [LIMITS.body - 1, LIMITS.body] {
            assert!(read(&sealed(len, 0)).is_ok(), "{len}");
        }
        assert_matches!(
            read(&sealed(LIMITS.body + 1, 0)),
            Err(FrameError::Oversize { len: 65_537, limit: 65_536 })
        );

        for count in [LIMITS.payloads - 1, LIMITS.payloads] {
            assert!(read(&sealed(100, count)).is_ok(), "{count}");
        }
        assert_matches!(
            read(&sealed(100, 9)),
            Err(FrameError::TooManyPayloads { count: 9, limit: 8 })
        );
    }

    #[test]
    fn frames_of_another_connection_or_out_of_turn_fail() {
        let (mut ours, back) = ChecksumKey::pair(1, 2);
        let (other, _) = ChecksumKey::pair(1, 3);
        let first = frame(&mut ours.clone(), Kind::Ping, b"", &[]);
        assert!(read(&first, &mut ours.clone(), LIMITS).is_ok());
        for mut key in [back, other, ChecksumKey::greeting()] {
            assert_matches!(read(&first, &mut key, LIMITS), Err(FrameError::Checksum));
        }
        read(&first, &mut ours, LIMITS).expect("the first time");
        assert!(
            matches!(read(&first, &mut ours, LIMITS), Err(FrameError::Checksum)),
            "a second time"
        );
    }

    #[test]
    fn an_end_between_frames_is_not_an_end_within_one() {
        let bytes = frame(&mut ChecksumKey::greeting(), Kind::Envelope, b"head", &[vec![7; 100]]);
        assert_matches!(read(&[], &mut ChecksumKey::greeting(), LIMITS), Err(FrameError::Closed));
        for end in 1..bytes.len() {
            let result = read(&bytes[..end], &mut ChecksumKey::greeting(), LIMITS);
            assert!(matches!(result, Err(FrameError::Truncated)), "cut at {end}: {result:?}");
        }
    }

    /// A receiver that believed a damaged length would take the following frames for the rest of this one, for minutes.
    #[test]
    fn a_damaged_length_is_noticed_without_waiting_for_more_bytes() {
        let limits = FrameLimits { body: 16 << 20, payloads: 1 << 16 };
        for payloads in [vec![], vec![vec![]], vec![vec![7; 100], vec![8; 3]]] {
            let bytes = frame(&mut ChecksumKey::greeting(), Kind::Envelope, b"head", &payloads);
            for bit in 0..8 * bytes.len() {
                let mut bytes = bytes.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let result = read(&bytes, &mut ChecksumKey::greeting(), limits);
                assert!(
                    !matches!(result, Ok(_) | Err(FrameError::Truncated)),
                    "bit {bit}: {result:?}"
                );
            }
        }
    }

    /// The buffer grows only as bytes arrive, whatever length the header declares.
    #[test]
    fn a_body_grows_as_it_arrives() {
        struct Watched<'a>(&'a [u8], usize);
        impl Read for Watched<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                self.1 = self.1.max(buffer.len());
                self.0.read(buffer)
            }
        }

        impl BufRead for Watched<'_> {
            fn fill_buf(&mut self) -> io::Result<&[u8]> {
                Ok(self.0)
            }
            fn consume(&mut self, amount: usize) {
                self.0.consume(amount);
            }
        }

        let limits = FrameLimits { body: 16 << 20, payloads: 1 };
        let bytes = frame(&mut ChecksumKey::greeting(), Kind::Envelope, &vec![1; 16 << 20], &[]);
        let mut few = Watched(&bytes[..100_000], 0);
        let header = read_header(&mut few, limits).expect("a good header");

        assert_matches!(
            read_body(&mut few, &header, &mut ChecksumKey::greeting()),
            Err(FrameError::Truncated)
        );
        assert!(few.1 <= 2 * 100_000, "asked for {} bytes at once when 100,000 had come", few.1);
    }
}
