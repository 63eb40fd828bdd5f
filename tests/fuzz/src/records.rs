//! The small decoders of what members send and store. A value that one returns is decoded from its encoding again.

use std::fmt::Debug;

use bytes::Bytes as Buffer;
use oarlock_kv::auth::{Change, Identity, Users};
use oarlock_raftnode::bootstrap::Metadata;
use oarlock_raftnode::membership::record::ConfState;
use oarlock_raftnode::membership::{ChangeEntry, Cluster, Configuration, EntryKind, EntryView};
use oarlock_raftnode::raft::eraftpb::Message;
use oarlock_raftnode::sessions::SessionCommand;
use oarlock_raftnode::storage::{SnapshotHead, encoding};
use oarlock_raftnode::transport::Refusal;
use oarlock_raftnode::wire::{self, Hello, Inbound, Payload, Window};

use super::input::Bytes;
use super::protobuf;

/// The first byte chooses a decoder. Changes of protobuf fields follow, with their length, and then the record.
pub fn records(data: &[u8]) {
    let mut data = Bytes(data);
    let decoder = data.byte() % 14;
    let changes = data.field();
    let mut changes = Bytes(&changes);
    let mut record = data.0.to_vec();
    while !changes.is_empty() {
        record = protobuf::changed(&record, &mut changes);
    }

    let record = Buffer::from(record);
    match decoder {
        0 => message(&record),
        1 => drop(agrees(record, |it| Hello::decode(it).ok(), Hello::encode)),
        2 => proposal(record),
        3 => drop(agrees(record, |it| Window::decode(&it).ok(), Window::encode)),
        4 => snapshot_head(record),
        5 => drop(agrees(record, |it| Cluster::decode(&it).ok(), Cluster::encode)),
        6 => conf_change(&record),
        7 => drop(agrees(record, |it| Metadata::decode(it).ok(), Metadata::encode)),
        8 => drop(agrees(record, |it| encoding::decode_state(&it).ok(), encoding::encode_state)),
        9 => drop(agrees(record, |it| encoding::decode_entry(&it).ok(), encoding::encode_entry)),
        10 => drop(agrees(record, |it| SessionCommand::decode(&it), SessionCommand::encode)),
        11 => drop(agrees(record, |it| Change::decode(&it).ok(), Change::encode)),
        12 => users(record),
        _ => drop(Refusal::decode(&record).to_string()),
    }
}

/// Decodes `record`, and checks that its encoder agrees.
fn agrees<T: Debug + PartialEq, B: Into<Buffer>>(
    record: Buffer,
    decode: impl Fn(Buffer) -> Option<T>,
    encode: impl Fn(&T) -> B,
) -> Option<T> {
    let value = decode(record)?;
    assert_eq!(decode(encode(&value).into()).as_ref(), Some(&value));
    Some(value)
}

/// An envelope's head, with each number of small payloads.
fn message(head: &Buffer) {
    if let Ok(mut message) = wire::decode_snapshot(head.clone()) {
        let again = wire::encode_snapshot(&message, 0).expect("it was decoded");
        normalize(&mut message);
        assert_eq!(wire::decode_snapshot(again.head).ok(), Some(message));
    }

    for count in 0..3 {
        let Ok(mut inbound) = wire::decode(head.clone(), vec!["x".into(); count]) else { continue };
        let again = match &inbound {
            Inbound::Raft(message) => wire::encode(message),
            Inbound::Forward(forward) => wire::encode_forward(1, forward),
            Inbound::ForwardReply(reply) => wire::encode_forward_reply(1, reply),
            Inbound::Question(question) => wire::encode_question(1, question),
            Inbound::Answer(answer) => wire::encode_answer(1, answer),
            _ => unreachable!("a new kind needs a line here"),
        };
        let again = again.expect("it was decoded");

        if let Inbound::Raft(message) = &mut inbound {
            normalize(message);
        }
        assert_eq!(wire::decode(again.head, again.payloads).ok(), Some(inbound));
    }
}

/// Makes the two changes that the encoder may make: it leaves out a repeated priority, and sorts the members' ids.
fn normalize(message: &mut Message) {
    if u64::try_from(message.priority) == Ok(message.deprecated_priority) {
        message.deprecated_priority = 0;
    }

    if message.get_snapshot().get_metadata().has_conf_state() {
        let ids = message.mut_snapshot().mut_metadata().mut_conf_state();
        for ids in
            [&mut ids.voters, &mut ids.learners, &mut ids.voters_outgoing, &mut ids.learners_next]
        {
            ids.sort_unstable();
        }
    }
}

fn proposal(record: Buffer) {
    let payload = agrees(record.clone(), |it| Payload::decode(&it).ok(), Payload::encode);
    assert_eq!(Payload::decode_slice(&record).ok(), payload);

    if let Some(id) = payload.and_then(|payload| payload.id()) {
        let mut window = Window::new();
        window.accept(id);
        assert_eq!(Window::decode(&window.encode()).ok(), Some(window));
    }
}

fn snapshot_head(record: Buffer) {
    let _ = SnapshotHead::read_any(&mut &record[..]);
    let _ = SnapshotHead::parse_announcement(record.clone());
    agrees(record, |it| SnapshotHead::decode(it).ok(), SnapshotHead::encode);
}

/// The data of an entry that changes the members, which is then applied.
fn conf_change(record: &[u8]) {
    for kind in [EntryKind::ConfChange, EntryKind::ConfChangeV2] {
        let entry = EntryView::new(9, 2, kind, record);
        let Ok(Some(change)) = ChangeEntry::read(&entry) else { continue };
        let (kind, data) = change.encode();
        let again = ChangeEntry::read(&EntryView::new(9, 2, kind, &data));
        assert_eq!(again.expect("it was encoded").as_ref(), Some(&change));

        let members = [("a", ["http://a:1"]), ("b", ["http://b:1"])];
        let mut cluster = Cluster::from_initial("token", &members).expect("two members");
        let voters = cluster.members().map(|member| member.id).collect();
        let configuration = Configuration::from_conf_state(&ConfState::new(voters, Vec::new()));
        let _ = cluster.apply_entry(&configuration.expect("two voters"), &change);
        assert_eq!(Cluster::decode(&cluster.encode()).ok(), Some(cluster));
    }
}

fn users(record: Buffer) {
    let Some(mut users) = agrees(record, |it| Users::decode(&it).ok(), Users::encode) else {
        return;
    };
    let _ = users.apply(&Identity::Server, &Change::Disable);
    let _ = (users.digest(), users.generation());
}
