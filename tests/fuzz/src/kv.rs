//! Arbitrary entries, images and backups for the data model.

use oarlock_kv::pb::{
    Compaction, DeleteRangeRequest, Grant, PutRequest, RangeRequest, Revoke, command::Op,
};
use oarlock_kv::{
    Answer, Level, Store,
    backup::{self, Checksum, Origin, UsersPolicy},
    command::{self, Action, Entry},
};

use super::input::Bytes;

fn image(store: &Store, note: u64) -> Vec<u8> {
    let mut image = Vec::new();
    store.write_image(note, &mut image).expect("memory");
    image
}

/// Entries of a log, each a byte with its length and then its bytes. The first byte is the level.
pub fn kv_entries(data: &[u8]) {
    let mut data = Bytes(data);
    let level = [Level::NoHistory, Level::History, Level::NoHistory, Level::LeaseCheckpoints]
        [usize::from(data.byte() % 4)];
    let [mut asked, mut follower] = [Store::new(level), Store::new(level)];
    while !data.is_empty() {
        let len = usize::from(data.byte());
        let entry = data.take(len).to_vec();
        let _ = command::describe(entry.clone().into());
        let _ = command::redact(entry.clone().into());
        let Ok(Ok(entry)) = Entry::decode(entry.into(), level, 1) else { continue };
        let answer = asked.apply_entry(&entry, Answer::Wanted);
        assert_eq!(follower.apply_entry(&entry, Answer::Unwanted).err(), answer.err(), "{entry:?}");
        follower.purge(usize::MAX);
        if let Action::Op(Op::Txn(txn)) = &entry.action {
            let _ = asked.read_txn(txn);
        }
    }
    assert_eq!(image(&asked, 0), image(&follower, 0), "the answers decide about the state");
}

/// An image. If the first byte is odd, the last four are replaced by the right checksum.
pub fn kv_image(data: &[u8]) {
    let Some((first, data)) = data.split_first() else { return };
    let mut bytes = data.to_vec();
    if first % 2 == 1 {
        bytes.truncate(bytes.len().saturating_sub(4));
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    }
    let Ok((store, note)) = Store::read_image(&mut &bytes[..]) else { return };
    assert_eq!(image(&store, note), bytes, "read, but not as it is written");

    go_on(store);
}

/// The pages of a backup after the first two, which have a checksum of their own. The root is the first page of the
/// data.
pub fn kv_backup(data: &[u8]) {
    const PAGE: usize = 1024;
    let pages = 2 + data.len().div_ceil(PAGE) as u64;
    let mut bytes = vec![0; 2 * PAGE];
    for page in 0..2 {
        let numbers = [0xED0C_DAED_u32, 2, PAGE as u32, 0].map(u32::to_le_bytes);
        let ids = [2, 0, u64::MAX, pages, page].map(u64::to_le_bytes);
        let meta = [numbers.as_flattened(), ids.as_flattened()].concat();
        let sum = meta.iter().fold(0xcbf2_9ce4_8422_2325, |sum: u64, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        let at = page as usize * PAGE + 16;
        bytes[at..at + 64].copy_from_slice(&[&meta[..], &sum.to_le_bytes()].concat());
    }
    bytes.extend(data);
    bytes.resize(pages as usize * PAGE, 0);

    let _ = backup::status(&&bytes[..]);
    let Ok(restored) = backup::read(&&bytes[..], Checksum::Ignored, UsersPolicy::Keep) else {
        return;
    };
    let mut file = std::io::Cursor::new(Vec::new());
    restored.store.write_backup(Origin::default(), &mut file).expect("memory");
    let again = backup::read(&&file.into_inner()[..], Checksum::Required, UsersPolicy::Keep)
        .expect("just written");
    assert_eq!(image(&again.store, 0), image(&restored.store, 0), "written, but as another store");
    kv_image(&[&[0], &image(&restored.store, 0)[..]].concat());
}

/// Checks that a store which was read works like any other.
fn go_on(mut store: Store) {
    let everything =
        || RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let keys = store.range(&everything()).expect("the latest").kvs;
    let puts =
        keys.iter().take(5).map(|kv| PutRequest { key: kv.key.clone(), ..Default::default() });
    let mut ops: Vec<Op> = puts.map(Op::Put).collect();
    ops.extend(store.leases().take(5).map(|lease| Op::Revoke(Revoke { id: lease.id })));
    ops.push(Op::Grant(Grant { id: 1, ttl: 1 }));
    ops.push(Op::Compaction(Compaction { revision: store.revision() }));
    let range = everything();
    ops.push(Op::DeleteRange(DeleteRangeRequest {
        key: range.key,
        range_end: range.range_end,
        prev_kv: true,
    }));
    for op in ops {
        let _ = store.apply(&op, Answer::Wanted);
    }
    while !store.purge(1000) {}
}
