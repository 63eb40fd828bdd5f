//! The duties of a state machine that keeps its own data (O36, O38). Every other state machine passes these checks.

use std::io::{self, Write};

use oarlock_core::StateMachine;
use oarlock_logstore::SnapshotId;

use super::{MachineFixture, SOME, after, apply, at, index, restore, snapshot};

/// So many commands that the next index of the suite's log is no command's.
const FEW: u64 = 7;

/// The machine after `commands` commands, if it keeps its own data.
fn with_own_data<F: MachineFixture>(fixture: &mut F, commands: u64) -> Option<F::Machine> {
    Some(after(fixture, commands)).filter(StateMachine::keeps_own_data)
}

fn flush(machine: &mut impl StateMachine, index: u64) {
    machine.flush(index).unwrap_or_else(|error| panic!("the flush at {index}: {error}"));
}

/// The machine after `commands` commands, flushed if it keeps its own data.
fn flushed_after<F: MachineFixture>(fixture: &mut F, commands: u64) -> F::Machine {
    let mut machine = after(fixture, commands);
    if machine.keeps_own_data() {
        flush(&mut machine, at(commands).index);
    }
    machine
}

/// Stands for a restart that does not happen.
fn keep_running<F: MachineFixture>(_: &mut F, machine: F::Machine) -> Option<F::Machine> {
    Some(machine)
}

/// The state must be that after exactly the commands up to the stored index, which must be at least `flushed`.
fn assert_consistent<F: MachineFixture>(fixture: &mut F, machine: &F::Machine, flushed: u64) {
    let stored = machine.applied_index();
    assert!(stored >= flushed, "the stored index is {stored} after a flush at {flushed}");
    let expected = after(fixture, (0..SOME).filter(|n| index(*n) <= stored).count() as u64);
    assert_eq!(fixture.state(machine), fixture.state(&expected), "the stored index is {stored}");
}

/// Compares a machine only with itself, before and after another one has worked, so that its own faults do not show.
pub(super) fn machines_share_no_data<F: MachineFixture>(fixture: &mut F) {
    for restart in [keep_running::<F>, F::reopen, F::crash] {
        let machine = flushed_after(fixture, FEW);
        let keeps_own_data = machine.keeps_own_data();
        let Some(machine) = restart(fixture, machine) else { continue };

        let before = (machine.applied_index(), fixture.state(&machine));
        let _other = flushed_after(fixture, SOME);
        let Some(machine) = restart(fixture, machine) else { continue };
        assert_eq!(
            (machine.applied_index(), fixture.state(&machine)),
            before,
            "the fixture is at fault: a machine changed when another one was created and used. Several live at a \
             time, so `create` must give each its own data, and `reopen` and `crash` must open that of their argument"
        );
        if !keeps_own_data {
            return;
        }
    }
}

pub(super) fn a_flush_stores_its_index<F: MachineFixture>(fixture: &mut F) {
    for commands in [0, FEW] {
        let Some(mut machine) = with_own_data(fixture, commands) else { return };
        // The same index may be flushed twice, and an index may be beyond the last command.
        let last = at(commands).index;
        for flushed in [last, last, last + 1] {
            flush(&mut machine, flushed);
            assert_consistent(fixture, &machine, flushed);
        }
    }
}

pub(super) fn flushed_data_survives_a_crash<F: MachineFixture>(fixture: &mut F) {
    for flushed in [at(FEW).index, at(FEW).index + 1] {
        let Some(mut applied) = with_own_data(fixture, FEW) else { return };
        let mut restored = fixture.create();
        restore(&mut restored, at(FEW), &snapshot(&mut applied));
        for mut machine in [applied, restored] {
            flush(&mut machine, flushed);
            let Some(machine) = fixture.crash(machine) else { return };
            assert_consistent(fixture, &machine, flushed);
        }
    }
}

pub(super) fn commits_have_their_index<F: MachineFixture>(fixture: &mut F) {
    assert_consistent_after(fixture, |fixture, machine| apply(fixture, machine, FEW, SOME));
}

pub(super) fn a_restore_stores_its_index<F: MachineFixture>(fixture: &mut F) {
    let Some(mut source) = with_own_data(fixture, SOME) else { return };
    let content = snapshot(&mut source);
    // The content of a backup comes from another log, whose indexes may be higher or lower.
    for index in [at(FEW).index, at(2 * SOME).index] {
        let mut machine = fixture.create();
        restore(&mut machine, SnapshotId { index, term: 1 }, &content);
        // The flush would hide a wrong index, and so would a restart that loses the restore. 0 is the durable one.
        let stored = machine.applied_index();
        assert!(stored == index || stored == 0, "the index is {stored} after a restore at {index}");
        flush(&mut machine, index);
        assert_eq!(machine.applied_index(), index, "the index after a restore and a flush");

        let mut machine = fixture.create();
        let empty = fixture.create();
        restore(&mut machine, SnapshotId { index, term: 1 }, &content);
        let reopened = fixture.reopen(machine);
        if let Some(machine) = reopened.filter(|new| fixture.state(new) != fixture.state(&empty)) {
            assert_eq!(machine.applied_index(), index, "the index of the restored data");
        }
    }
}

pub(super) fn a_restore_is_one_atomic_step<F: MachineFixture>(fixture: &mut F) {
    let content = snapshot(&mut after(fixture, SOME));
    assert_consistent_after(fixture, |_, machine| restore(machine, at(SOME), &content));
}

/// The node applies the whole log to a machine whose index is 0, whether or not it claims to keep its own data.
///
/// This check tries both restarts with every machine, so it also names the checks that are left out.
pub(super) fn kept_data_has_an_index<F: MachineFixture>(fixture: &mut F) {
    let can_reopen = assert_empty_without_index(fixture, F::reopen);
    let can_crash = assert_empty_without_index(fixture, F::crash);

    if !fixture.create().keeps_own_data() {
        let restarts = if can_reopen || can_crash { "" } else { ", and all checks of restarts" };
        return name_left_out(&format!(
            "the checks of flushes and of the stored index{restarts}, because `keeps_own_data` is false. That is \
             right for a state in memory; a wrapper of a database has to forward that method"
        ));
    }
    if !can_reopen {
        name_left_out(
            "the checks that commits and restores keep their index through a restart, because \
             `MachineFixture::reopen` returns `None`",
        );
    }
    if !can_crash {
        name_left_out(
            "the checks that flushed data survives a crash, and that commits and restores are atomic in one, because \
             `MachineFixture::crash` returns `None`",
        );
    }
}

/// Returns whether the fixture supports this kind of restart.
fn assert_empty_without_index<F: MachineFixture>(
    fixture: &mut F,
    restart: fn(&mut F, F::Machine) -> Option<F::Machine>,
) -> bool {
    let machine = after(fixture, SOME);
    let Some(machine) = restart(fixture, machine) else { return false };
    let empty = fixture.create();
    assert!(
        machine.applied_index() > 0 || fixture.state(&machine) == fixture.state(&empty),
        "the machine has data after a restart, but its `applied_index` is 0, so its commands would be applied twice. \
         A wrapper has to forward every method of `StateMachine`, also those with a default"
    );
    true
}

fn name_left_out(checks: &str) {
    let notice = format!("the suite for state machines leaves out {checks}");
    log::warn!(target: "oarlock_raftnode::testing", "{notice}");
    // The test harness would hide the output of `eprintln!`, since the test passes.
    let _ = writeln!(io::stderr(), "{notice}");
}

/// Changes a flushed machine, and restarts it without another flush: once with a power cut, and once without.
fn assert_consistent_after<F: MachineFixture>(
    fixture: &mut F,
    change: impl Fn(&F, &mut F::Machine),
) {
    for restart in [F::reopen, F::crash] {
        let Some(mut machine) = with_own_data(fixture, FEW) else { return };
        flush(&mut machine, at(FEW).index);
        change(fixture, &mut machine);
        if let Some(machine) = restart(fixture, machine) {
            assert_consistent(fixture, &machine, at(FEW).index);
        }
    }
}
