//! The history id in entries and Raft messages (M11).
//!
//! A `Message` holds it in fields that raft-rs does not need, so that it passes every loop and every transport: the id
//! in `deprecated_priority`, and for a request the index in `reject_hint`.

use bytes::Bytes;
use oarlock_membership::{History, Levels};
use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

use crate::levels::{HISTORY, LevelUpgrades};
use crate::peer::history_id;
use crate::proposal::is_attributes;
use crate::{AttributeUpdate, Payload};

/// The field that follows the levels in their entry.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct EntryField {
    #[prost(fixed64, tag = "3")]
    id: u64,
}

/// The data of an entry that raises the levels to `to`, and begins the history `id`.
#[must_use]
pub fn entry_data(to: Levels, id: u64) -> Bytes {
    [&Payload::Levels(to).encode()[..], &EntryField { id }.encode_to_vec()].concat().into()
}

/// The history that an entry begins, if it does.
#[must_use]
pub fn begun_by(entry: &Entry) -> Option<History> {
    if LevelUpgrades::of(entry)?.library < HISTORY {
        return None;
    }
    let EntryField { id } = EntryField::decode(entry.data.get(1..)?).ok()?;
    (id != 0).then(|| History::new(id, entry.index))
}

/// The member and the data directory id that an entry publishes, if it does.
#[must_use]
pub fn directory_id_in(entry: &Entry) -> Option<(u64, u64)> {
    if !is_attributes(entry) {
        return None;
    }
    match Payload::of(entry) {
        Ok(Payload::Attributes {
            update: AttributeUpdate::Publish { member, directory_id: directory_id @ 1.., .. },
            ..
        }) => Some((member, directory_id)),
        _ => None,
    }
}

/// Whether the sender acts as a leader or a candidate.
#[must_use]
pub fn is_request(message: &Message) -> bool {
    !matches!(
        message.get_msg_type(),
        MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgReadIndex
    )
}

/// Writes the sender's history into a message.
pub fn stamp(message: &mut Message, history: Option<History>) {
    let History { id, index, .. } = history.unwrap_or_default();
    message.deprecated_priority = id;
    if is_request(message) {
        message.reject_hint = index;
    }
}

/// Removes the sender's history from a message, before raft-rs sees that. Its index is 0 unless it is a request.
pub fn take(message: &mut Message) -> Option<History> {
    let id = history_id(message);
    if id == 0 {
        return None;
    }

    let index = if is_request(message) { message.reject_hint } else { 0 };
    stamp(message, None);
    Some(History::new(id, index))
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;
    use raft::eraftpb::EntryType;

    use super::*;
    use crate::Inbound;

    const HISTORY: History = History::new(0x0102, 7);

    #[test]
    fn the_entry_keeps_its_bytes() {
        let data = entry_data(Levels::new(5, 4), HISTORY.id);
        assert_eq!(data, b"\x03\x08\x05\x10\x04\x19\x02\x01\0\0\0\0\0\0"[..]);
        let entry = convert::entry(7, 2, EntryType::EntryNormal, data);
        assert_eq!(
            (LevelUpgrades::of(&entry), begun_by(&entry)),
            (Some(Levels::new(5, 4)), Some(HISTORY))
        );
    }

    #[test]
    fn a_message_keeps_its_bytes_and_arrives_as_raft_made_it() {
        let mut plain = Message::default();
        plain.set_msg_type(MessageType::MsgHeartbeat);
        let mut stamped = plain.clone();
        stamp(&mut stamped, Some(HISTORY));
        let head = crate::encode(&stamped).expect("a heartbeat").head;
        assert_eq!(head, b"\x0a\x0e\x08\x08\x58\x07\x89\x01\x02\x01\0\0\0\0\0\0"[..]);
        let Ok(Inbound::Raft(mut arrived)) = crate::decode(head, Vec::new()) else {
            panic!("no Raft message")
        };
        assert_eq!(take(&mut arrived), Some(HISTORY));
        assert_eq!(*arrived, plain);
    }
}
