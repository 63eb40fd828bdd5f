//! The advice of each `SnapshotFault` leads to a snapshot, and to a member that joins (V4). The tests of snapshots have
//! the two other kinds: the calls that accept a change, and the level for nested options.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use oarlock_service::raftnode::error::WaitError;
use oarlock_service::{Node, Service};
use serde::{Deserialize, Serialize, Serializer};

use crate::support::{BOUND, Sites, wait_for};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Fault {
    Changes,
    MayChange,
    LosesPart,
    DoesNotDecode,
    DoesNotEncode,
    IsTooDeep,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Unfit {
    changes: Option<Number>,
    #[serde(serialize_with = "in_any_order")]
    may_change: String,
    #[serde(skip_deserializing)]
    loses_part: Vec<u8>,
    does_not_decode: Option<Required>,
    does_not_encode: Option<SystemTime>,
    is_too_deep: serde_json::Value,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Number {
    Narrow(u8),
    Wide(u64),
}

#[derive(Clone, Serialize, Deserialize)]
struct Required {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    list: Vec<u8>,
}

/// Writes half of the characters, as a hash set yields them.
fn in_any_order<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
    let set: HashSet<_> = text.chars().collect();
    to.serialize_str(&set.iter().take(set.len() / 2).collect::<String>())
}

/// Its command puts in an unfit value, or replaces all of them. So does the migration of version 1.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State<const V: u32> {
    unfit: Unfit,
    commands: u64,
}

impl<const V: u32> Service for State<V> {
    type Command = Option<Fault>;
    type Output = ();
    const VERSION: u32 = V;
    const MIGRATIONS: &[(u32, fn(&mut Self))] =
        if V == 0 { &[] } else { &[(1, |state| state.unfit = Unfit::default())] };

    fn apply(&mut self, fault: Option<Fault>) {
        self.commands += 1;
        let unfit = &mut self.unfit;
        match fault {
            None => *unfit = Unfit::default(),
            Some(Fault::Changes) => unfit.changes = Some(Number::Wide(1)),
            Some(Fault::MayChange) => unfit.may_change = ('a'..='z').collect(),
            Some(Fault::LosesPart) => unfit.loses_part.push(1),
            Some(Fault::DoesNotDecode) => {
                unfit.does_not_decode = Some(Required { list: Vec::new() });
            }
            Some(Fault::DoesNotEncode) => {
                unfit.does_not_encode = Some(SystemTime::UNIX_EPOCH - Duration::from_secs(1));
            }
            Some(Fault::IsTooDeep) => {
                unfit.is_too_deep = (0..200).fold(().into(), |inner, _| vec![inner].into());
            }
        }
    }
}

/// A member with a compacted log, whose state has the `fault`, and has reported it with this `text`.
fn unfit(sites: &Sites, fault: Fault, text: &str) -> Node<State<0>> {
    let node = sites.found::<State<0>>(1).remove(0);
    node.propose(None).wait().expect("it is applied");
    node.handle()
        .compact_log(node.handle().vitals().commit, BOUND)
        .wait()
        .expect("it is compacted");
    node.propose(Some(fault)).wait().expect("it is applied");

    let snapshot = node.handle().snapshot_now(BOUND).wait();
    let refusal = (!matches!(fault, Fault::MayChange)).then_some(WaitError::SnapshotFailed);
    assert_eq!(snapshot.err(), refusal, "V4: {fault:?}");
    let report = node.handle().status().snapshot_fault.expect("V4: it is reported");
    assert!(report.contains(text), "{fault:?}: {report}");
    node
}

/// Returns the commands that a new member has, after a snapshot without a fault.
fn commands_of_joiner<const V: u32>(sites: &Sites, node: &Node<State<V>>) -> u64 {
    node.handle().snapshot_now(BOUND).wait().expect("V4: a snapshot");
    assert_eq!(node.handle().status().snapshot_fault, None);
    node.backup(sites.root.path().join("backup")).wait().expect("V4: a backup");
    sites.grow(node, 1).read(|state| state.commands).wait().expect("it is confirmed")
}

const UNFIT: [(Fault, &str); 4] = [
    (Fault::LosesPart, "loses a part"),
    (Fault::DoesNotDecode, "does not decode"),
    (Fault::DoesNotEncode, "cannot be encoded"),
    (Fault::IsTooDeep, "levels deep"),
];

#[test]
fn a_command_that_replaces_the_value_ends_each_fault() {
    let changes = [(Fault::Changes, "state changes"), (Fault::MayChange, "may change")];
    for (fault, text) in changes.into_iter().chain(UNFIT) {
        let sites = Sites::new(2);
        let node = unfit(&sites, fault, text);
        node.propose(None).wait().expect("it is applied");
        assert_eq!(commands_of_joiner(&sites, &node), 3, "{fault:?}");
    }
}

#[test]
fn a_migration_ends_each_fault_that_no_call_accepts() {
    for (fault, _) in UNFIT {
        let sites = Sites::new(2);
        let old = unfit(&sites, fault, "a new version whose migration replaces it");
        old.stop().wait().expect("it stops");

        let new = sites.found::<State<1>>(1).remove(0);
        wait_for("the migration", || new.encode(&None).ok());
        assert_eq!(commands_of_joiner(&sites, &new), 2, "{fault:?}");
    }
}
