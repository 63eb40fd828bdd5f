//! What any [`SessionStore`] promises (O40).

use oarlock_core::StateMachine;
use oarlock_logstore::SnapshotId;
use oarlock_logstore::testing::{Check, run};
use oarlock_sessions::{Record, SessionMachine, SessionStore};
use oarlock_sim::MachineFixture;

/// Checks the [`SessionStore`] of the fixture's machine, which is the one inside of [`Sessions`](super::Sessions).
///
/// The same fixture serves [`state_machine`](crate::testing::state_machine()), which has to pass too, and which names
/// the restarts that the fixture lacks.
///
/// # Panics
/// When the store breaks a promise; the message says which.
pub fn session_store<F: MachineFixture<Machine: SessionMachine>>(fixture: &mut F) {
    run(&session_store_checks(), fixture);
}

/// The promises of a [`SessionStore`], one by one.
#[must_use]
pub fn session_store_checks<F: MachineFixture<Machine: SessionMachine>>() -> Vec<Check<F>> {
    vec![
        Check::new("every record is loaded, also an empty one", every_record_is_loaded),
        Check::new("a put replaces a value, and a delete its record", later_changes_count),
        Check::new("a restore replaces the records", a_restore_replaces_the_records),
        Check::new("records are committed with their batch", records_are_committed_with_a_batch),
    ]
}

/// A key, and its new value or its deletion.
type Change = (u128, Option<&'static [u8]>);

/// Keys that differ in one half only, and values that are no text.
const FIRST: &[Change] = &[
    (0, Some(b"\0\xff")),
    (1, Some(b"")),
    (1 << 64, Some(b"a long value")),
    (u128::MAX, Some(&[0x80; 1000])),
];
const SECOND: &[Change] = &[(0, Some(b"")), (1, None), (1 << 64, Some(b"short")), (7, None)];
const AFTER_BOTH: &[Change] = &[SECOND[0], SECOND[2], FIRST[3]];

fn store(machine: &mut impl SessionMachine) -> &mut dyn SessionStore {
    machine.session_store().expect("`session_store` returns no store")
}

fn write(machine: &mut impl SessionMachine, changes: &[Change]) {
    for &(key, value) in changes {
        let written = match value {
            Some(value) => store(machine).put(key.to_be_bytes(), value),
            None => store(machine).delete(key.to_be_bytes()),
        };
        written.unwrap_or_else(|error| panic!("the change of record {key:#x}: {error}"));
    }
}

/// A new machine after these batches, which end at the indexes from 1 on.
fn after<F: MachineFixture<Machine: SessionMachine>>(
    fixture: &mut F,
    batches: &[&[Change]],
) -> F::Machine {
    let mut machine = fixture.create();
    assert!(machine.applies_in_batches(), "a store needs `applies_in_batches`");
    for (index, changes) in (1..).zip(batches) {
        write(&mut machine, changes);
        machine.end_batch(index).expect("the end of a batch that has only changed records");
    }
    machine
}

#[track_caller]
fn assert_records(machine: &mut impl SessionMachine, expected: &[Change]) {
    let mut loaded = store(machine).load().expect("the records are loaded");
    loaded.sort();

    let record = |&(key, value): &Change| Some((key.to_be_bytes(), value?.into()));
    let expected: Vec<Record> = expected.iter().filter_map(record).collect();
    assert_eq!(loaded, expected, "the loaded records, and those that were stored");
}

fn every_record_is_loaded<F: MachineFixture<Machine: SessionMachine>>(fixture: &mut F) {
    assert_records(&mut after(fixture, &[]), &[]);
    assert_records(&mut after(fixture, &[FIRST]), FIRST);
}

fn later_changes_count<F: MachineFixture<Machine: SessionMachine>>(fixture: &mut F) {
    assert_records(&mut after(fixture, &[FIRST, SECOND]), AFTER_BOTH);
    assert_records(&mut after(fixture, &[&[FIRST, SECOND].concat()]), AFTER_BOTH);
}

fn a_restore_replaces_the_records<F: MachineFixture<Machine: SessionMachine>>(fixture: &mut F) {
    let mut source = after(fixture, &[FIRST, SECOND]);
    let mut content = Vec::new();
    source.snapshot().expect("a view").write_to(&mut content).expect("memory takes anything");

    let mut machine = after(fixture, &[FIRST]);
    machine.restore(SnapshotId { index: 2, term: 1 }, &mut &content[..]).expect("whole content");
    assert_records(&mut machine, AFTER_BOTH);
}

fn records_are_committed_with_a_batch<F: MachineFixture<Machine: SessionMachine>>(fixture: &mut F) {
    for restart in [F::reopen, F::crash] {
        let mut machine = after(fixture, &[FIRST]);
        if machine.keeps_own_data() {
            machine.flush(1).expect("the flush");
        }
        write(&mut machine, SECOND); // this batch never ends

        let Some(mut machine) = restart(fixture, machine) else { continue };
        let expected = if machine.applied_index() == 0 { &[] } else { FIRST };
        assert_records(&mut machine, expected);
    }
}
