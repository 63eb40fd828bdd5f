//! A rescue that changes the state, and replaces the log by a snapshot (D9).

use std::io::Read;

use oarlock_admission::replay;
use oarlock_admission::rescue_into_snapshot;
use oarlock_core::bootstrap::{Boot, Recovered, Standalone};
use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_membership::UncommittedTail;

use crate::bootstrap::place::{LOSS_PATTERNS, Place, on_every_store};
use crate::bootstrap::standalone::survivor;

/// All commands, one after the other.
#[derive(Default)]
struct Text(Vec<u8>);

impl StateMachine for Text {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.0.extend_from_slice(entry.data);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.0.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(content.read_to_end(&mut self.0).map(drop)?)
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// Rescues the member, and appends a `+` to its state. `None` if a power cut interrupts that.
fn rescue(place: &mut Place, tail: UncommittedTail) -> Option<Recovered> {
    let (log, snapshots) = place.try_open()?;
    let mark = |text: &mut Text| {
        text.0.push(b'+');
        Ok(())
    };
    rescue_into_snapshot(log, &*snapshots, Standalone::new(tail), Text::default(), mark).ok()
}

fn state(place: &mut Place) -> String {
    let (log, snapshots) = place.open();
    let replayed = replay(log, &*snapshots, Text::default(), UncommittedTail::Keep);
    String::from_utf8(replayed.expect("a whole log").state.0).expect("text")
}

#[test]
fn the_changed_state_replaces_the_whole_log() {
    for (tail, kept) in [(UncommittedTail::Keep, "45678"), (UncommittedTail::Discard, "456")] {
        on_every_store(|place| {
            let id = survivor(place);
            for marks in ["+", "++"] {
                let recovered = rescue(place, tail).expect("no fault");
                assert_eq!(recovered.first_index, recovered.last_index + 1, "D9: entries are left");
                assert!(recovered.cluster.members().map(|member| member.id).eq([id]));
                assert!(recovered.rescued.is_some());
                assert_eq!(state(place), format!("{kept}{marks}"));
            }
        });
    }
}

#[test]
fn a_crash_leaves_the_rescue_with_its_change_or_neither() {
    let mut outcomes = [0, 0];
    for loss in 0..LOSS_PATTERNS {
        for cut in 0.. {
            let mut place = Place::disk();
            survivor(&mut place);
            place.cut_power_after(cut);
            let has_returned = rescue(&mut place, UncommittedTail::Keep).is_some();
            let is_spared = place.untouched_by_the_cut();
            place.reboot(loss);

            let is_rescued = place.boot(&Boot::Restart).expect("it starts").rescue_epoch == 1;
            assert!(is_rescued || !has_returned, "cut {cut}, loss {loss}");
            if !is_rescued {
                assert_eq!(state(&mut place), "45678", "D9: cut {cut}, loss {loss}");
                rescue(&mut place, UncommittedTail::Keep).expect("the same call again");
            }
            assert_eq!(state(&mut place), "45678+", "D9: cut {cut}, loss {loss}");

            outcomes[usize::from(is_rescued)] += 1;
            if is_spared {
                break;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 5), "{outcomes:?}");
}
