//! The description of a node in a handshake.

use bytes::Bytes;
use oarlock_membership::{History, Levels};
use prost::Message;

use super::WireError;
use crate::{LogSummary, Secret};

/// The data that two nodes exchange in every handshake, opaque to the transport. At most 4 KiB. Fields may be added,
/// because unknown ones are skipped. Field 7 is reserved.
///
/// ```
/// # use oarlock_wire::Hello;
/// let hello = Hello { directory_id: 7, last_index: 100, ..Hello::default() };
/// assert_eq!(Hello::decode(hello.encode())?, hello);
/// # Ok::<(), oarlock_wire::WireError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hello {
    /// The id of the data directory: a random number from when it was created. Another number with the same member id
    /// means another directory: the member's data was deleted, with its votes and acknowledged entries (etcd #13509).
    #[prost(fixed64, tag = "1")]
    pub directory_id: u64,
    /// The last entry that is durable in the node's log. If it is lower than what the node once acknowledged, the log
    /// was rolled back.
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    /// The node's term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The URLs for peers, as far as the node knows them.
    #[prost(string, repeated, tag = "4")]
    pub peer_urls: Vec<String>,
    /// The highest library level that the node reads.
    #[prost(uint32, tag = "5")]
    pub library_level: u32,
    /// The highest machine level that it reads.
    #[prost(uint32, tag = "6")]
    pub machine_level: u32,
    /// A random number for each start of the node. The last index in a hello can be outdated only if the receiver has
    /// admitted this start before, because until then the sender has acknowledged nothing.
    #[prost(fixed64, tag = "16")]
    pub start_nonce: u64,
    /// From a leader: the last entry that the receiver has acknowledged in the hello's term. If the receiver's log ends
    /// earlier, it was rolled back.
    #[prost(uint64, tag = "17")]
    pub acknowledged: u64,
    /// The sender's commit index.
    #[prost(uint64, tag = "18")]
    pub commit: u64,
    /// Always set, because members at library level 7 refuse a hello without it.
    #[prost(bool, tag = "19")]
    pub reads_questions: bool,
    /// The limit of learners in the sender's cluster.
    #[prost(uint64, optional, tag = "20")]
    pub max_learners: Option<u64>,
    /// The last history id in the sender's log.
    #[prost(message, optional, tag = "21")]
    pub history: Option<History>,
    /// Whether that id is final.
    #[prost(bool, tag = "22")]
    pub is_settled: bool,
    /// The summary of the sender's log, if it compares logs and its history id is final.
    #[prost(message, optional, tag = "23")]
    pub summary: Option<LogSummary>,
    /// The id of the receiver's data directory in the sender's log; 0 if that has none.
    #[prost(fixed64, tag = "24")]
    pub receiver_directory_id: u64,
    /// The cluster's secret, as far as the sender knows it.
    #[doc(hidden)]
    #[prost(message, optional, tag = "25")]
    pub secret: Option<Secret>,
}

impl Hello {
    /// The limit of the transport, in bytes.
    pub const MAX: usize = 4096;

    /// The highest levels that the node reads.
    #[must_use]
    pub const fn levels(&self) -> Levels {
        Levels { library: self.library_level, machine: self.machine_level }
    }

    /// Encodes the hello, without the URLs if it would be too long with them.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if self.encoded_len() > Self::MAX {
            let short = Self { peer_urls: Vec::new(), ..self.clone() };
            return short.encode_to_vec().into();
        }
        self.encode_to_vec().into()
    }

    /// Decodes a hello, without a summary that contradicts itself. Empty bytes give an empty hello.
    ///
    /// # Errors
    /// [`WireError::Malformed`] and [`WireError::TooLarge`].
    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        super::limit("hello", bytes.len(), Self::MAX)?;
        let mut hello = <Self as Message>::decode(bytes)?;
        hello.summary.take_if(|summary| !summary.is_well_formed());
        Ok(hello)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exact bytes of a hello without levels, and of one with levels.
    #[test]
    fn a_hello_without_levels_is_that_of_the_first_release() {
        let peer_urls = vec!["http://a:1".into()];
        let hello =
            Hello { directory_id: 0x0102, last_index: 9, term: 3, peer_urls, ..Hello::default() };
        let first = b"\x09\x02\x01\0\0\0\0\0\0\x10\x09\x18\x03\x22\x0ahttp://a:1";
        assert_eq!(hello.encode(), first[..]);
        assert_eq!(Hello::decode(first[..].into()).expect("a hello").levels(), Levels::ZERO);

        let hello = Hello { library_level: 1, machine_level: 300, ..hello };
        let with_levels = [&first[..], b"\x28\x01\x30\xac\x02"].concat();
        assert_eq!(hello.encode(), with_levels);
        assert_eq!(Hello::decode(with_levels.into()).expect("a hello"), hello);
    }

    #[test]
    fn levels_are_said_even_if_the_urls_fill_the_hello() {
        let peer_urls = vec!["u".repeat(Hello::MAX - 13)];
        let hello = Hello { directory_id: 1, peer_urls, ..Hello::default() };
        assert!(hello.encode().len() > Hello::MAX - 4, "there is no room for more");

        let hello = Hello { library_level: 1, machine_level: 1, receiver_directory_id: 2, ..hello };
        let received = Hello::decode(hello.encode()).expect("within the limit");
        assert_eq!(received, Hello { peer_urls: Vec::new(), ..hello });
    }

    /// 4602a063 sends fields 19 and 23 behind the others.
    #[test]
    fn the_order_of_the_fields_does_not_matter() {
        let summary = Some(LogSummary::default());
        let head = Hello {
            directory_id: 1,
            max_learners: Some(2),
            receiver_directory_id: 3,
            ..Hello::default()
        };
        let tail = Hello { reads_questions: true, summary: summary.clone(), ..Hello::default() };

        let received = Hello::decode([head.encode(), tail.encode()].concat().into());
        assert_eq!(received, Ok(Hello { reads_questions: true, summary, ..head }));
    }
}
