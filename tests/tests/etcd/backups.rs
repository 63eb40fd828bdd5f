//! Backups on their way between Oarlock and a real etcd: equal by key, value and revision, with leases.

use std::{fs, io::Cursor, path::Path};

use oarlock_kv::{
    Answer, Store,
    backup::{self, Checksum, Origin, UsersPolicy},
    pb::{
        Compaction, DeleteRangeRequest, Grant, PutRequest, RangeRequest, RequestOp, TxnRequest,
        command::Op, request_op::Request,
    },
};
use oarlock_tests::{Flags, Member, Outcome, Scratch, etcdctl, require, scenario};

use crate::calls::Etcd;

/// Keys that a backup holds; `OARLOCK_KEYS=100000` for many.
fn keys() -> u32 {
    std::env::var("OARLOCK_KEYS").map_or(2000, |count| count.parse().expect("a number"))
}

/// Puts in a transaction.
const PUTS_PER_TXN: u32 = 100;
const LEASES: i64 = 10;
/// Keys that are compared at once.
const PAGE: i64 = 5000;

/// Writes keys, overwrites half of them twice, deletes some, and compacts in between, on `server` and on the store that
/// it returns.
fn fill(server: &Etcd) -> Outcome<Store> {
    let mut store = Store::default();
    let mut change = |op: Op| -> Outcome<i64> {
        server.change(&op)?.unwrap_or_else(|error| panic!("{op:?}: {error}"));
        store.apply(&op, Answer::Unwanted).unwrap_or_else(|error| panic!("{op:?}: {error}"));
        Ok(store.revision())
    };

    for id in 1..=LEASES {
        change(Op::Grant(Grant { id, ttl: 100_000 + id }))?;
    }

    let put = |number: u32, round: u32| PutRequest {
        key: format!("key {number:06}").into(),
        value: vec![b'a' + round as u8; number as usize % 50].into(),
        lease: if number.is_multiple_of(7) { i64::from(number) % LEASES + 1 } else { 0 },
        ..Default::default()
    };

    let mut middle = 0;
    for round in 0..3 {
        let numbers: Vec<_> = (0..keys()).filter(|number| round == 0 || number % 2 == 0).collect();
        for together in numbers.chunks(PUTS_PER_TXN as usize) {
            let puts = together.iter().map(|number| Request::RequestPut(put(*number, round)));
            let success = puts.map(|put| RequestOp { request: Some(put) }).collect();
            middle = change(Op::Txn(TxnRequest { success, ..Default::default() }))?;
        }
        let (key, range_end) = (format!("key 0{round}01").into(), format!("key 0{round}02").into());
        change(Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))?;
        if round == 1 {
            change(Op::Compaction(Compaction { revision: middle - 3 }))?;
        }
    }
    Ok(store)
}

/// Compares all keys at the compacted revision, at the latest, and at some between them; and the leases.
#[track_caller]
fn assert_same(server: &Etcd, store: &Store) -> Outcome {
    let (first, last) = (store.compacted(), store.revision());
    for revision in (0..=4).map(|part| first + (last - first) * part / 4) {
        let mut request = RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            limit: PAGE,
            revision,
            ..Default::default()
        };
        loop {
            let expected = store.range(&request)?;
            assert!(server.range(&request)? == Ok(expected.clone()), "revision {revision}");
            let Some(last) = expected.kvs.last().filter(|_| expected.more) else { break };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }
    for id in 1..=LEASES {
        let lease = store.lease(id).map(|lease| (lease.ttl, store.lease_keys(id)));
        assert_eq!(server.lease(id)?, lease, "lease {id}");
    }
    Ok(())
}

/// Takes a backup of `server` with `etcdctl snapshot save`, and reads it into a store.
fn save(server: &Etcd, ctl: &Path, file: &Path) -> Outcome<Store> {
    etcdctl(ctl, &server.url, &["snapshot", "save", &file.to_string_lossy()])?;
    let bytes = fs::read(file)?;
    let restored = backup::read(&&bytes[..], Checksum::Required, UsersPolicy::RefuseEnabled)?;
    assert_eq!((restored.left_out, restored.detached), (Vec::new(), 0));
    Ok(restored.store)
}

/// An etcd that starts from `file`, after `etcdctl snapshot status` has shown it as [`backup::status`] does.
fn restore(scratch: &Scratch, etcd: &Path, ctl: &Path, file: &Path, name: &str) -> Outcome<Etcd> {
    let path = file.to_string_lossy();
    let printed = etcdctl(ctl, "", &["snapshot", "status", &path, "-w", "json"])?;
    let shown = backup::status(&&fs::read(file)?[..])?;
    let expected = format!(
        r#"{{"hash":{},"revision":{},"totalKey":{},"totalSize":{}}}"#,
        shown.hash, shown.revision, shown.total_entries, shown.total_size
    );
    assert_eq!(printed.trim(), expected);
    let flags = Flags::new(scratch.path(), name)?;
    let dir = flags.data_dir.to_string_lossy();
    let members = ["--initial-cluster", &flags.initial_cluster, "--name", name];
    let urls = ["--initial-advertise-peer-urls", &flags.peer_url(), "--data-dir", &dir];
    let token = ["--initial-cluster-token", &flags.token];
    let args = [&["snapshot", "restore", &path][..], &members, &urls, &token].concat();
    etcdctl(ctl, "", &args)?;
    Etcd::start_as(scratch, etcd, &flags)
}

#[test]
fn a_real_etcd_starts_from_a_backup_of_oarlock() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("from oarlock to etcd", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let oarlock = Etcd::at(member.flags.client_url())?;
        let expected = fill(&oarlock)?;
        let file = scratch.path().join("oarlock.db");
        let saved = save(&oarlock, &ctl, &file)?;
        assert_eq!(saved.fingerprint(0), expected.fingerprint(0));
        let restored = restore(scratch, &etcd, &ctl, &file, "restored")?;
        assert_same(&restored, &expected)?;

        // etcd changes pages that Oarlock wrote: all leaves of a bucket but the last.
        let everything = |key: &str| DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: "l".into(),
            prev_kv: false,
        };
        let mut expected = expected;
        let latest = Op::Compaction(Compaction { revision: expected.revision() + 1 });
        for op in [Op::DeleteRange(everything("key 0000")), latest] {
            restored.change(&op)?.unwrap_or_else(|error| panic!("{op:?}: {error}"));
            expected.apply(&op, Answer::Unwanted)?;
        }
        assert_same(&restored, &expected)
    });
}

#[test]
fn a_backup_of_etcd_comes_back_as_it_was() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("from etcd and back", |scratch| {
        let first = Etcd::start(scratch, &etcd)?;
        let expected = fill(&first)?;
        let saved = save(&first, &ctl, &scratch.path().join("etcd.db"))?;
        assert_eq!(saved.fingerprint(0), expected.fingerprint(0));
        assert_same(&first, &saved)?;

        let mut file = Cursor::new(Vec::new());
        saved.write_backup(Origin::new("3.5.0"), &mut file)?;
        let back = scratch.path().join("back.db");
        fs::write(&back, file.into_inner())?;
        assert_same(&restore(scratch, &etcd, &ctl, &back, "back")?, &expected)
    });
}
