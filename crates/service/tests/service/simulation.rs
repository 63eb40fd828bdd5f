//! `simulate` finds each kind of mistake, and none in a service that has none.

use std::collections::{HashMap, HashSet};
use std::time::{SystemTime, UNIX_EPOCH};

use oarlock_service::{Rng, Service, simulate};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Store {
    values: HashMap<u8, u8>,
    seen: HashSet<u8>,
    order: Vec<u8>,
    time: u64,
    nested: Option<Option<u8>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Order {
    Set(u8, u8),
    Seen,
    AnyKey,
    ListKeys,
    Stamp,
    Nest,
    Divide(u8),
    #[serde(skip_deserializing)]
    Unreadable,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Answer {
    Done,
    Key(Option<u8>),
    Seen(HashSet<u8>),
}

impl Service for Store {
    type Command = Order;
    type Output = Answer;
    fn apply(&mut self, order: Order) -> Answer {
        match order {
            Order::Set(key, value) => _ = (self.values.insert(key, value), self.seen.insert(value)),
            Order::Seen => return Answer::Seen(self.seen.clone()),
            Order::AnyKey => return Answer::Key(self.values.keys().next().copied()),
            Order::ListKeys => self.order = self.values.keys().copied().collect(),
            Order::Stamp => {
                self.time = SystemTime::now().duration_since(UNIX_EPOCH).expect("later").as_secs();
            }
            Order::Nest => self.nested = Some(None),
            Order::Divide(key) => self.time /= u64::from(self.values.get(&key) != Some(&0)),
            Order::Unreadable => {}
        }
        Answer::Done
    }
}

/// Mostly changes of a few keys, and sometimes `other`.
fn orders(other: Order) -> impl Fn(&mut Rng) -> Order {
    move |rng| if rng.u8(..4) == 0 { other } else { Order::Set(rng.u8(..8), rng.u8(..8)) }
}

#[track_caller]
fn finds(other: Order, texts: &[&str]) {
    let found = simulate(0..1, orders(other), |_: &Store| true).expect_err("it is found");
    let report = format!("{found:?}");
    assert!(texts.iter().all(|text| report.contains(text)), "{report}");
}

#[test]
fn equal_maps_and_sets_in_another_order_are_no_difference() {
    simulate(0..6, orders(Order::Seen), |store: &Store| store.values.len() <= 8).expect("sound");
}

#[test]
fn the_order_of_a_hash_map_is_found_in_states_and_in_answers() {
    finds(Order::ListKeys, &["not deterministic: ListKeys", "different states"]);
    finds(Order::AnyKey, &["not deterministic: AnyKey", "different answers"]);
}

#[test]
fn a_clock_that_counts_whole_seconds_is_found() {
    finds(Order::Stamp, &["not deterministic: Stamp", "a clock"]);
}

#[test]
fn what_serde_changes_or_cannot_read_is_found() {
    finds(Order::Nest, &["the state does not survive serde", "Some(None)"]);
    finds(Order::Unreadable, &["the command Unreadable is refused"]);
}

#[test]
fn a_panic_and_a_broken_invariant_come_with_the_commands_that_matter() {
    finds(
        Order::Divide(3),
        &["divide by zero", "2 commands, which end with:\n  Set(3, 0)\n  Divide(3)"],
    );
    let found = simulate(4..5, orders(Order::Seen), |store: &Store| store.values.len() < 3);
    let found = found.expect_err("the third key breaks it");
    assert!(found.seed == 4 && found.report.contains("after 3 commands"), "{found}");
    simulate(0..1, orders(Order::Seen), |store: &Store| store != &Store::default())
        .expect_err("at once");
}
