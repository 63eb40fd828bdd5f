//! The levels in a member's hello.

use bytes::Bytes;
use oarlock_membership::Levels;
use prost::Message;

use crate::peer::{Hello, WireError};

/// The highest levels that a member supports, as part of its hello: fields 5 and 6 of the same protobuf message as
/// [`Hello`]. Members without levels skip these fields and do not send them, which means 0 and 0.
///
/// Field 7 is reserved for a group's number, for several groups on one connection.
///
/// ```
/// # use oarlock_wire::levels::Readable;
/// # use oarlock_membership::Levels;
/// # use oarlock_wire::Hello;
/// let levels = Levels { library: 1, machine: 3 };
/// let bytes = Readable::add_to(&Hello { birth: 7, ..Hello::default() }, levels);
/// assert_eq!(Readable::of(bytes.clone())?, levels);
/// assert_eq!(Hello::decode(bytes)?.birth, 7);
/// # Ok::<(), oarlock_wire::WireError>(())
/// ```
#[doc(alias = "SupportedLevels")]
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Readable {
    /// The highest library level that the member reads.
    #[prost(uint32, tag = "5")]
    pub library: u32,
    /// The highest machine level that it reads.
    #[prost(uint32, tag = "6")]
    pub machine: u32,
}

impl Readable {
    /// The fields of a member that reads up to `levels`.
    #[must_use]
    pub const fn new(levels: Levels) -> Self {
        Self { library: levels.library, machine: levels.machine }
    }

    /// Encodes a hello with these levels. Leaves its URLs out if it would be too long with them.
    #[must_use]
    pub fn add_to(hello: &Hello, levels: Levels) -> Bytes {
        let own = Self::new(levels).encode_to_vec();
        let mut bytes = hello.encode().to_vec();
        if bytes.len() + own.len() > Hello::MAX {
            bytes = Hello { peer_urls: Vec::new(), ..hello.clone() }.encode_to_vec();
        }
        bytes.extend_from_slice(&own);
        bytes.into()
    }

    /// The levels in a peer's hello.
    ///
    /// # Errors
    /// As for [`Hello::decode`].
    pub fn of(hello: Bytes) -> Result<Levels, WireError> {
        crate::peer::limit("hello", hello.len(), Hello::MAX)?;
        let Self { library, machine } = <Self as Message>::decode(hello)?;
        Ok(Levels { library, machine })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exact bytes of a hello without levels, and of one with levels.
    #[test]
    fn a_hello_without_levels_is_that_of_the_first_release() {
        let hello =
            Hello { birth: 0x0102, last_index: 9, term: 3, peer_urls: vec!["http://a:1".into()] };
        let first = b"\x09\x02\x01\0\0\0\0\0\0\x10\x09\x18\x03\x22\x0ahttp://a:1";
        assert_eq!(hello.encode(), first[..]);
        assert_eq!(Readable::add_to(&hello, Levels::ZERO), first[..]);
        assert_eq!(Readable::of(first[..].into()).expect("a hello"), Levels::ZERO);
        let levels = Levels { library: 1, machine: 300 };
        let level_fields = b"\x28\x01\x30\xac\x02";
        let now = [&first[..], level_fields].concat();
        assert_eq!(Readable::add_to(&hello, levels), now);
        assert_eq!(Readable::of(now.clone().into()).expect("a hello"), levels);
        assert_eq!(Hello::decode(now.into()).expect("unknown fields are skipped"), hello);
    }

    #[test]
    fn levels_are_said_even_if_the_urls_fill_the_hello() {
        let peer_urls = vec!["u".repeat(Hello::MAX - 13)];
        let hello = Hello { birth: 1, peer_urls, ..Hello::default() };
        assert!(hello.encode().len() > Hello::MAX - 4, "there is no room for more");
        let levels = Levels { library: 1, machine: 1 };
        let bytes = Readable::add_to(&hello, levels);
        assert_eq!(Readable::of(bytes).expect("within the limit"), levels);
    }
}
