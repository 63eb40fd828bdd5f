//! Hello, welcome and refusal. They are protobuf, so that later versions can add fields.

use bytes::Bytes;
use prost::Message;

use super::FrameLimits;
use crate::{Identity, Lane, PeerInfo, Refusal};

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Lane(Lane),
    Snapshot,
    Query,
    /// A lane on which the acceptor sends, because it cannot dial the receiver.
    ReverseLane(Lane),
    /// A snapshot that the acceptor sends, because it cannot dial the receiver.
    ReverseSnapshot,
}

impl Purpose {
    /// The purposes with which the acceptor sends.
    pub(crate) const REVERSE: [Self; 3] =
        [Self::ReverseLane(Lane::Message), Self::ReverseLane(Lane::Append), Self::ReverseSnapshot];

    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Lane(lane) => lane.label(),
            Self::Snapshot => "snapshot",
            Self::Query => "query",
            Self::ReverseLane(Lane::Message) => "reverse message",
            Self::ReverseLane(Lane::Append) => "reverse append",
            Self::ReverseSnapshot => "reverse snapshot",
        }
    }

    /// Whether the acceptor sends.
    pub(crate) const fn is_reverse(self) -> bool {
        matches!(self, Self::ReverseLane(_) | Self::ReverseSnapshot)
    }

    /// The purpose from the receiver's view, whichever side dialled.
    pub(crate) const fn received(self) -> Self {
        match self {
            Self::ReverseLane(lane) => Self::Lane(lane),
            Self::ReverseSnapshot => Self::Snapshot,
            purpose => purpose,
        }
    }

    const fn code(self) -> u32 {
        match self {
            Self::Lane(Lane::Message) => 1,
            Self::Lane(Lane::Append) => 2,
            Self::Snapshot => 3,
            Self::Query => 4,
            Self::ReverseLane(Lane::Message) => 5,
            Self::ReverseLane(Lane::Append) => 6,
            Self::ReverseSnapshot => 7,
        }
    }

    fn from_code(code: u32) -> Option<Self> {
        let direct =
            [Self::Lane(Lane::Message), Self::Lane(Lane::Append), Self::Snapshot, Self::Query];
        direct.into_iter().chain(Self::REVERSE).find(|purpose| purpose.code() == code)
    }
}

/// The head of `Hello` and of `Welcome`. Field 13 is reserved.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Greeting {
    /// The code of a [`Purpose`].
    #[prost(uint32, tag = "1")]
    pub(crate) purpose: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) cluster: u64,
    #[prost(fixed64, tag = "3")]
    pub(crate) from: u64,
    #[prost(fixed64, tag = "4")]
    pub(crate) to: u64,
    #[prost(fixed64, tag = "5")]
    pub(crate) incarnation: u64,
    /// One half of the input for the connection's keys.
    #[prost(fixed64, tag = "6")]
    pub(crate) nonce: u64,
    /// The largest body that the sender reads, in bytes.
    #[prost(uint64, tag = "7")]
    pub(crate) max_frame: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) max_payloads: u64,
    #[prost(string, repeated, tag = "9")]
    pub(crate) urls: Vec<String>,
    #[prost(bytes = "bytes", tag = "10")]
    pub(crate) hello: Bytes,
    /// The kind of the query in the frame's payload.
    #[prost(string, tag = "11")]
    pub(crate) query: String,
    /// The Raft group. Only group 0 exists.
    #[prost(uint32, tag = "12")]
    pub(crate) group: u32,
    /// Whether the sender of the greeting receives snapshots that have a transfer id, and so can be resumed.
    /// Every member sets it, but no query does.
    #[prost(bool, tag = "14")]
    pub(crate) resumes_snapshots: bool,
}

/// The head of `Alive`: requests to the dialler of a message lane.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Requests {
    /// Codes of the reverse connections that the dialler should open.
    #[prost(uint32, repeated, tag = "1")]
    open: Vec<u32>,
}

impl Requests {
    pub(crate) fn new(purposes: &[Purpose]) -> Self {
        Self { open: purposes.iter().map(|purpose| purpose.code()).collect() }
    }

    /// The requested reverse connections. Unknown codes of later versions are skipped.
    pub(crate) fn read(head: &Bytes) -> Vec<Purpose> {
        let Ok(Self { open }) = Self::decode(head.clone()) else { return Vec::new() };
        Purpose::REVERSE.into_iter().filter(|purpose| open.contains(&purpose.code())).collect()
    }
}

/// The limit for the owner's hello, in bytes.
const MAX_HELLO: usize = 4 << 10;
const MAX_REASON: usize = 512;

/// The refusal of a greeting without `resumes_snapshots`. Both sides log it, so it names neither.
const TOO_OLD: &str = "commit 33947b4 cannot run beside a release after commit 4602a063: upgrade the cluster \
    through that commit, or stop all members and start them with the new release";

impl Greeting {
    /// A greeting to member `to`. Fails if the hello is beyond the limit, because the peer must judge all of it (M1).
    pub(crate) fn new(
        purpose: Purpose,
        us: &Identity,
        to: u64,
        hello: Bytes,
    ) -> Result<Self, Refusal> {
        if hello.len() > MAX_HELLO {
            return Err(violation(&format!(
                "the hello of member {:x} has {} bytes: let its `Handler::hello` return at most {MAX_HELLO}",
                us.id,
                hello.len()
            )));
        }

        Ok(Self {
            purpose: purpose.code(),
            cluster: us.cluster,
            from: us.id,
            to,
            incarnation: us.incarnation,
            nonce: crate::identity::random_id(),
            urls: us.urls.iter().take(PeerInfo::MAX_URLS).cloned().collect(),
            hello,
            resumes_snapshots: true,
            ..Self::default()
        })
    }

    /// A query. The sender may have no member id.
    pub(crate) fn query(kind: &str) -> Self {
        Self { purpose: Purpose::Query.code(), query: kind.to_owned(), ..Self::default() }
    }

    /// Decodes the head of a frame.
    pub(crate) fn read(head: &Bytes) -> Result<(Purpose, Self), Refusal> {
        let greeting =
            Self::decode(head.clone()).map_err(|_| violation("the greeting cannot be decoded"))?;
        if greeting.hello.len() > MAX_HELLO || greeting.urls.len() > PeerInfo::MAX_URLS {
            return Err(violation("the greeting's hello or its list of urls is too long"));
        }
        let purpose = Purpose::from_code(greeting.purpose)
            .ok_or_else(|| violation("a connection of unknown purpose"))?;
        Ok((purpose, greeting))
    }

    /// Refuses a connection for any Raft group but 0.
    pub(crate) fn check_group(&self) -> Result<(), Refusal> {
        match self.group {
            0 => Ok(()),
            group => Err(Refusal::rejected(format!("group {group} is not served here, only 0 is"))),
        }
    }

    /// Refuses a member that cannot resume snapshots (C5).
    pub(crate) fn check_release(&self) -> Result<(), Refusal> {
        if self.resumes_snapshots { Ok(()) } else { Err(violation(TOO_OLD)) }
    }

    /// The limits of the frames that the sender reads.
    pub(crate) fn limits(&self) -> FrameLimits {
        FrameLimits {
            body: usize::try_from(self.max_frame).unwrap_or(usize::MAX),
            payloads: usize::try_from(self.max_payloads).unwrap_or(usize::MAX),
        }
    }

    pub(crate) fn into_info(self) -> PeerInfo {
        let max_frame = self.limits().body;
        let Self { from, cluster, incarnation, urls, hello, .. } = self;
        PeerInfo { id: from, cluster, incarnation, urls, hello, max_frame, is_anonymous: false }
    }
}

fn violation(reason: &str) -> Refusal {
    Refusal::Protocol { reason: reason.to_owned() }
}

/// The fields of a refusal: `a` and `b` are its numbers in order of declaration.
#[derive(Clone, PartialEq, Message)]
struct RefusalRecord {
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(fixed64, tag = "2")]
    a: u64,
    #[prost(fixed64, tag = "3")]
    b: u64,
    #[prost(string, tag = "4")]
    reason: String,
}

impl Refusal {
    /// The bytes in which a transport of your own can send the refusal. They are those of the TCP protocol, and every
    /// version decodes them. A reason is cut to 512 bytes.
    ///
    /// ```
    /// use oarlock_transport::Refusal;
    /// assert_eq!(Refusal::decode(&Refusal::Removed.encode()), Refusal::Removed);
    /// assert!(matches!(Refusal::decode(b"\xff"), Refusal::Rejected { .. }));
    /// ```
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (code, a, b, reason) = match self {
            Self::WrongCluster { ours, theirs } => (1, *ours, *theirs, ""),
            Self::WrongMember { expected, actual } => (2, *expected, *actual, ""),
            Self::UnknownMember => (3, 0, 0, ""),
            Self::Removed => (4, 0, 0, ""),
            Self::Incompatible { ours, theirs } => (5, u64::from(*ours), u64::from(*theirs), ""),
            Self::Rejected { reason } => (6, 0, 0, reason.as_str()),
            Self::Protocol { reason } => (7, 0, 0, reason.as_str()),
            Self::Busy => (8, 0, 0, ""),
            Self::Stopping => (9, 0, 0, ""),
            Self::NoAnswer => (10, 0, 0, ""),
            Self::WrongCertificate { reason } => (11, 0, 0, reason.as_str()),
            Self::NoSecret => (12, 0, 0, ""),
        };
        let reason = shorten(reason).to_owned();
        RefusalRecord { code, a, b, reason }.encode_to_vec().into()
    }

    /// Decodes the bytes of [`encode`](Self::encode). Unreadable ones, or a refusal that a later version added, become
    /// [`Rejected`](Self::Rejected), because they still mean a refusal.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let Ok(RefusalRecord { code, a, b, reason }) = RefusalRecord::decode(bytes) else {
            return Self::rejected("refused, in words that cannot be read");
        };
        let reason = shorten(&reason).to_owned();
        match code {
            1 => Self::WrongCluster { ours: a, theirs: b },
            2 => Self::WrongMember { expected: a, actual: b },
            3 => Self::UnknownMember,
            4 => Self::Removed,
            5 => Self::Incompatible {
                ours: u16::try_from(a).unwrap_or(u16::MAX),
                theirs: u16::try_from(b).unwrap_or(u16::MAX),
            },
            6 => Self::Rejected { reason },
            7 => Self::Protocol { reason },
            8 => Self::Busy,
            9 => Self::Stopping,
            10 => Self::NoAnswer,
            11 => Self::WrongCertificate { reason },
            12 => Self::NoSecret,
            _ => Self::Rejected { reason: format!("refused, with code {code} {reason}") },
        }
    }
}

/// Cuts a reason to [`MAX_REASON`] bytes, between characters.
fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_REASON)]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refusals() -> impl Strategy<Value = Refusal> {
        prop_oneof![
            any::<(u64, u64)>().prop_map(|(ours, theirs)| Refusal::WrongCluster { ours, theirs }),
            any::<(u64, u64)>()
                .prop_map(|(expected, actual)| Refusal::WrongMember { expected, actual }),
            any::<(u16, u16)>().prop_map(|(ours, theirs)| Refusal::Incompatible { ours, theirs }),
            "[a-zä]{0,100}".prop_map(|reason| Refusal::Rejected { reason }),
            "[a-z ]{0,100}".prop_map(|reason| Refusal::Protocol { reason }),
            Just(Refusal::UnknownMember),
            Just(Refusal::Removed),
            Just(Refusal::Busy),
            Just(Refusal::Stopping),
            Just(Refusal::NoAnswer),
        ]
    }

    proptest! {
        #[test]
        fn refusals_round_trip(refusal in refusals()) {
            prop_assert_eq!(Refusal::decode(&refusal.encode()), refusal);
        }

        #[test]
        fn any_bytes_are_some_refusal_and_perhaps_a_greeting(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            let _ = Refusal::decode(&bytes).label();
            let _ = Greeting::read(&bytes);
            prop_assert!(Requests::read(&bytes).len() <= Purpose::REVERSE.len());
        }
    }

    #[test]
    fn long_reasons_are_cut_at_a_character() {
        let refusal = Refusal::rejected("ä".repeat(MAX_REASON));
        let Refusal::Rejected { reason } = Refusal::decode(&refusal.encode()) else { panic!() };
        assert_eq!(reason, "ä".repeat(MAX_REASON / 2));
    }

    #[test]
    fn requests_name_what_is_wanted_and_unknown_ones_are_skipped() {
        for wanted in [&Purpose::REVERSE[..], &Purpose::REVERSE[1..2], &[]] {
            assert_eq!(Requests::read(&Requests::new(wanted).encode_to_vec().into()), wanted);
        }
        let later = Requests { open: vec![1, 4, 77, 6] };
        let known = [Purpose::ReverseLane(Lane::Append)];
        assert_eq!(Requests::read(&later.encode_to_vec().into()), known);
    }

    #[test]
    fn greetings_round_trip_and_are_bounded() {
        let us = Identity::new(1, 2).incarnation(3).urls(["http://a:1"; 20]);
        let ordinary = [
            Purpose::Lane(Lane::Message),
            Purpose::Lane(Lane::Append),
            Purpose::Snapshot,
            Purpose::Query,
        ];

        for purpose in ordinary.into_iter().chain(Purpose::REVERSE) {
            let greeting =
                Greeting::new(purpose, &us, 9, Bytes::from_static(b"hi")).expect("short");
            let read = Greeting::read(&greeting.encode_to_vec().into()).expect("readable");
            assert_eq!(read, (purpose, greeting));
        }
        let unknown = Greeting { purpose: 77, ..Greeting::default() };
        assert!(Greeting::read(&unknown.encode_to_vec().into()).is_err());

        let long =
            Greeting { purpose: 1, hello: vec![0; MAX_HELLO + 1].into(), ..Greeting::default() };
        assert!(Greeting::read(&long.encode_to_vec().into()).is_err());
        let too_long = Greeting::new(Purpose::Snapshot, &us, 9, vec![0; MAX_HELLO + 1].into());
        assert!(matches!(too_long, Err(Refusal::Protocol { .. })), "{too_long:?}");
    }
}
