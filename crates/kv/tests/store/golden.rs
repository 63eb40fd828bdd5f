//! Entries and images of earlier versions keep their meaning, and are written with the same bytes.

use bytes::Bytes;
use oarlock_kv::{
    Answer, Level, Refusal, Reply, Store, command,
    pb::{
        AlarmChange, AlarmMember, AlarmType, Compaction, DeleteRangeRequest, Envelope, Grant,
        PutRequest, Revoke, command::Op,
    },
};
use prost::Message;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Bytes {
    let digits = text.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("ASCII"));
    digits.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal digits")).collect()
}

fn image(store: &Store, note: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.write_image(note, &mut bytes).expect("memory");
    bytes
}

/// The term in which the entries of the examples were appended.
const TERM: u64 = 7;

/// The outcome of a command, in the notation of the golden files.
fn answer(outcome: Result<Reply, Refusal>) -> String {
    match outcome {
        Ok(Reply::Put(answer)) => format!("put {}", hex(&answer.encode_to_vec())),
        Ok(Reply::DeleteRange(answer)) => format!("delete {}", hex(&answer.encode_to_vec())),
        Ok(Reply::Txn(answer)) => format!("txn {}", hex(&answer.encode_to_vec())),
        Ok(Reply::Done(revision)) => format!("done {revision}"),
        Ok(Reply::Alarm(revision, alarm)) => {
            let alarm = alarm.map_or("none".to_owned(), |alarm| hex(&alarm.encode_to_vec()));
            format!("alarm {revision} {alarm}")
        }
        Err(refusal) => format!("refused {refusal}"),
        other => panic!("{other:?}"),
    }
}

/// Applies the entries of a golden file, and compares each answer, digest and image with the file's. Returns the
/// numbers of entries and images.
fn replay(mut store: Store, examples: &str) -> (usize, usize) {
    let (mut entries, mut images) = (0, 0);
    for example in examples.trim().split("\n\n") {
        let mut lines = example.lines().map(str::trim);
        let name = lines.next().expect("a name");
        let entry = lines.next().and_then(|line| line.strip_prefix("entry ")).expect("an entry");
        let op = command::decode(unhex(entry), store.level(), TERM).expect("a command");
        let outcome = op.and_then(|op| store.apply(&op, Answer::Wanted));
        assert_eq!(Some(&answer(outcome)[..]), lines.next(), "{name}: {entry}");
        entries += 1;

        let Some(digests) = lines.next() else { continue };
        let note = digests.split(' ').next_back().expect("a number");
        let note = u64::from_str_radix(note, 16).expect("hexadecimal digits");
        assert_eq!(digests, format!("digest {:016x} note {note:016x}", store.digest()), "{name}");
        let expected = lines.next().and_then(|line| line.strip_prefix("image ")).expect("an image");
        assert_eq!(hex(&image(&store, note)), expected, "{name}");
        // The remaining entries are applied to the store read from the image.
        let (again, read) = Store::read_image(&mut &unhex(expected)[..]).expect("whole");
        assert_eq!(
            (again.digest(), again.revision(), read),
            (store.digest(), store.revision(), note)
        );
        store = again;
        images += 1;
    }
    (entries, images)
}

/// `golden/level-0.txt` was written by the state machine of preview 1 of `oarlock`. The first entries are
/// named, the others random.
#[test]
fn commands_of_the_first_release_mean_what_they_meant() {
    let examples = include_str!("../golden/level-0.txt");
    assert_eq!(replay(Store::new(Level::NoHistory), examples), (500, 6));
}

/// `golden/level-1.txt` holds random entries with what they meant when the servers of `oarlock` could first reach that
/// level.
#[test]
fn commands_of_level_1_mean_what_they_meant() {
    let examples = include_str!("../golden/level-1.txt");
    assert_eq!(replay(Store::new(Level::History), examples), (600, 12));
}

/// Two keys with a past, one deleted, a lease and an alarm.
fn sample() -> Store {
    let mut store = Store::default();
    let put = |key: &'static str, value: &'static str, lease| {
        Op::Put(PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() })
    };
    let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace.into() };
    for op in [
        put("a", "old", 0),
        Op::Grant(Grant { id: 5, ttl: 60 }),
        put("b", "first", 0),
        put("a", "new", 0),
        put("b", "second", 5),
        put("c", "short", 0),
        Op::DeleteRange(DeleteRangeRequest { key: "c".into(), ..Default::default() }),
        Op::Compaction(Compaction { revision: 5 }),
        Op::Alarm(AlarmChange { alarm: Some(alarm), raised: true }),
    ] {
        store.apply(&op, Answer::Unwanted).expect("valid");
    }
    store
}

#[test]
fn images_of_the_second_format_are_written_as_they_always_were() {
    let bytes = hex(&image(&sample(), 0x0123_4567_89ab_cdef));
    assert_eq!(bytes, include_str!("../golden/image-2.txt").trim());
}

#[test]
fn images_of_the_third_format_are_written_as_they_always_were() {
    let mut store = Store::new(Level::ChangedRanges);
    let put = |key: &'static str, bytes| {
        Op::Put(PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() })
    };
    let delete = DeleteRangeRequest { key: "b".into(), range_end: "d".into(), prev_kv: false };
    let compaction = Op::Compaction(Compaction { revision: 5 });
    for op in [put("a", 1), put("b", 70_000), put("c", 1), Op::DeleteRange(delete), compaction] {
        store.apply(&op, Answer::Unwanted).expect("valid");
    }
    let golden = include_str!("../golden/image-3.txt").trim();
    assert_eq!(hex(&image(&store, 7)), golden);
    let (read, _) = Store::read_image(&mut &unhex(golden)[..]).expect("whole");
    assert_eq!(hex(&image(&read, 7)), golden);
}

#[test]
fn an_envelope_stands_beside_its_command_and_counts_from_level_1_on() {
    let revoke = || Op::Revoke(Revoke { id: 5 });
    let envelope = Envelope { user: "ann".into(), users_revision: 2, only_in_term: 7 };
    let entry = command::encode_in(revoke(), &envelope).expect("not too deep");
    assert_eq!(hex(&entry), "32020805820103616e6e880102900107");
    assert_eq!(command::encode_in(revoke(), &Envelope::default()), command::encode(revoke()));
    let read = |level, term| command::decode(entry.clone(), level, term).expect("a command");
    assert_eq!(read(Level::History, 7), Ok(revoke()));
    assert_eq!(read(Level::History, 8), Err(Refusal::OtherTerm));
    assert_eq!(read(Level::NoHistory, 8), Ok(revoke()), "as the first release read it");
}

/// The file has entries that add and enable users, each with the digest after it, and then the image of format 4.
#[test]
fn entries_and_images_with_users_are_written_as_they_always_were() {
    let (mut store, mut lines) = (Store::new(Level::Users), String::new());
    for entry in crate::users::protection() {
        let bytes = entry.clone().encode().expect("not nested");
        let read = command::Entry::decode(bytes.clone(), Level::Users, TERM).expect("an entry");
        assert_eq!(read.as_ref(), Ok(&entry));
        store.apply_entry(&entry, Answer::Unwanted).expect("valid");
        lines += &format!("{} {:016x}\n", hex(&bytes), store.digest());
    }
    let bytes = image(&store, 7);
    lines += &format!("{}\n", hex(&bytes));
    assert_eq!(lines, include_str!("../golden/level-3.txt"));
    let (read, _) = Store::read_image(&mut &bytes[..]).expect("whole");
    assert_eq!((read.level(), read.users()), (Level::Users, store.users()));
}

#[test]
fn a_level_upgrade_to_the_fourth_format_keeps_the_ranges_of_the_compacted_revision() {
    let third = unhex(include_str!("../golden/image-3.txt").trim());
    let (mut store, note) = Store::read_image(&mut &third[..]).expect("whole");
    store.raise(Level::Users);
    let (store, _) = Store::read_image(&mut &image(&store, note)[..]).expect("whole");
    let (magic_and_format, footer) = (8, 13);
    assert!(
        image(&store, note)[magic_and_format..]
            .starts_with(&third[magic_and_format..third.len() - footer])
    );
}

/// The file has checkpoints that record two leases, advance the clock and clear one. Then come the digest and the image
/// of format 5.
#[test]
fn entries_and_images_with_checkpoints_are_written_as_they_always_were() {
    let mut leader = crate::checkpoints::Leader::new();
    for (id, ttl) in [(5, 600), (-6, 60), (7, 30)] {
        leader.grant(id, ttl);
    }
    leader.pass(35);
    leader.renew(-6);
    leader.pass(1);
    let bytes = image(&leader.store, 7);
    let entries: String = leader.log.iter().map(|entry| hex(entry) + "\n").collect();
    let lines = format!("{entries}{:016x}\n{}\n", leader.store.digest(), hex(&bytes));
    assert_eq!(lines, include_str!("../golden/level-4.txt"));
    let (read, _) = Store::read_image(&mut &bytes[..]).expect("whole");
    assert!(read.leases().eq(leader.store.leases()));
    assert_eq!(image(&read, 7), bytes);
}
