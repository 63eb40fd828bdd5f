//! Checks the clients' history of one group against the group's final list of commands.

use std::collections::BTreeMap;
use std::time::Duration;

use oarlock_host::raftnode::testing::linearizability::{Call, Limits, SequentialModel, check};

/// `Some(id)` appends a command to the group's list, and `None` reads. Both answer the list's length.
pub(crate) type ListCall = Call<Option<u64>, u64>;

struct List;

impl SequentialModel for List {
    type State = u64;
    type Operation = Option<u64>;
    type Answer = u64;
    type Key = ();

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, len: &u64, append: &Option<u64>, answer: Option<&u64>) -> Option<u64> {
        let len = len + u64::from(append.is_some());
        answer.is_none_or(|answer| *answer == len).then_some(len)
    }

    fn only_reads(&self, append: &Option<u64>, _: Option<&u64>) -> bool {
        append.is_none()
    }
}

/// `commands` is the list at `end`, after all calls. The result of an unanswered append follows from its position in
/// the list.
pub(crate) fn check_history(
    mut calls: Vec<ListCall>,
    commands: &[u64],
    end: Duration,
) -> Result<(), String> {
    let places: BTreeMap<u64, u64> = commands.iter().copied().zip(1..).collect();
    if places.len() != commands.len() {
        return Err("a command was applied twice".into());
    }
    for call in &mut calls {
        let Some(id) = call.operation else { continue };
        match (call.answered, places.get(&id)) {
            (Some((_, told)), place) if place != Some(&told) => {
                return Err(format!(
                    "command {id} was acknowledged as number {told}, and is {place:?} (H3)"
                ));
            }
            (None, Some(place)) => call.answered = Some((end, *place)),
            _ => {}
        }
    }
    calls.retain(|call| call.answered.is_some());
    if calls.iter().filter(|call| call.operation.is_some()).count() != commands.len() {
        return Err("a command took effect that was refused for good, or is another group's".into());
    }
    check(&List, &calls, &Limits::default())
        .map(drop)
        .map_err(|error| format!("not linearizable: {error}"))
}
