//! `simulate` finds each kind of mistake, and none in a service that has none.

use std::collections::{HashMap, HashSet};
use std::time::{SystemTime, UNIX_EPOCH};

use oarlock_service::{Rng, Service, simulate, simulate_upgrade};
use serde::{Deserialize, Serialize};

use crate::nesting::Folder;
use crate::upgrades::{Aliased, Contact, Migrated, Renamed};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Store {
    values: HashMap<u8, u8>,
    seen: HashSet<u8>,
    order: Vec<u8>,
    time: u64,
    number: Option<Number>,
}

/// A small number comes back as `Narrow`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Number {
    Narrow(u8),
    Wide(u64),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Order {
    Set(u8, u8),
    Seen,
    AnyKey,
    ListKeys,
    Stamp,
    Widen,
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
            Order::Widen => self.number = Some(Number::Wide(1)),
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
    let found = simulate(0..8, orders(other), |_: &Store| true).expect_err("it is found");
    let report = format!("{found:?}");
    assert!(texts.iter().all(|text| report.contains(text)), "{report}");
}

#[test]
fn equal_maps_and_sets_in_another_order_are_no_difference() {
    simulate(0..6, orders(Order::Seen), |store: &Store| store.values.len() <= 8).expect("healthy");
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
    finds(Order::Widen, &["the state does not survive serde", "the field `number`"]);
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

#[test]
fn a_state_that_is_nested_too_deeply_is_found() {
    let found = simulate(0..1, |_| 50_000, |_: &Folder| true).expect_err("it is found");
    assert!(found.report.contains("no snapshot can hold the state"), "{found}");
}

/// Hands out the id that was freed last, which a snapshot forgets, as that of a `Slab` does.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Slots {
    used: std::collections::BTreeSet<u8>,
    #[serde(skip)]
    freed: Option<u8>,
}

impl PartialEq for Slots {
    fn eq(&self, other: &Self) -> bool {
        self.used == other.used
    }
}

impl Service for Slots {
    type Command = Option<u8>;
    type Output = ();
    fn apply(&mut self, close: Option<u8>) {
        if close.is_some_and(|id| self.used.remove(&id)) {
            self.freed = close;
        } else {
            self.used.extend(self.freed.take().or((0..8).find(|id| !self.used.contains(id))));
        }
    }
}

#[test]
fn a_state_that_behaves_otherwise_after_a_snapshot_is_found() {
    let found = simulate(0..1, |rng| rng.bool().then(|| rng.u8(..8)), |_: &Slots| true);
    assert!(found.expect_err("it is found").report.contains("a field that serde skips"));
}

/// Version 1 adds a discount, and says that old members can apply each sale unless it `IS_CAREFUL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Till<const IS_CAREFUL: bool>(u32);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct OldTill(u32);

#[derive(Debug, Serialize, Deserialize)]
struct OldSale {
    price: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Sale {
    price: u32,
    #[serde(default)]
    discount: u32,
}

impl Service for OldTill {
    type Command = OldSale;
    type Output = ();
    fn apply(&mut self, sale: OldSale) {
        self.0 += sale.price;
    }
}

impl<const IS_CAREFUL: bool> Service for Till<IS_CAREFUL> {
    type Command = Sale;
    type Output = ();
    const VERSION: u32 = 1;
    fn apply(&mut self, sale: Sale) {
        self.0 += sale.price - sale.discount;
    }
    fn version(sale: &Sale) -> u32 {
        u32::from(IS_CAREFUL && sale.discount > 0)
    }
}

#[test]
fn a_new_field_in_an_old_command_is_found() {
    let (old, new) = (
        |_: &mut Rng| OldSale { price: 9 },
        |rng: &mut Rng| Sale { price: 9, discount: rng.u32(..2) },
    );
    simulate_upgrade::<OldTill, Till<true>>(0..20, old, new, |_| true).expect("it is healthy");
    let found = simulate_upgrade::<OldTill, Till<false>>(0..20, old, new, |_| true)
        .expect_err("it is found");
    let expected =
        "discount: 1 } (written by version 1, whose `version` gives 0) has another effect";
    assert!(found.report.contains(expected), "{found}");
}

#[test]
fn a_renamed_field_is_found_and_a_migration_passes() {
    let mail = |rng: &mut Rng| rng.u8(..).to_string();
    let found = simulate_upgrade::<Contact, Renamed>(0..20, mail, mail, |_| true)
        .expect_err("it is dropped");
    assert!(found.report.contains("would drop the field `mail`"), "{found}");
    let found = simulate_upgrade::<Contact, Aliased>(0..20, mail, mail, |_| true)
        .expect_err("old members lack it");
    assert!(found.report.contains("version 0 refuses a snapshot of version 1"), "{found}");
    let is_moved = |contact: &Migrated| contact.mail.is_none() && contact.migrations == 1;
    simulate_upgrade::<Contact, Migrated>(0..20, mail, mail, is_moved).expect("it is healthy");
    simulate_upgrade::<Contact, Migrated>(0..20, mail, mail, |it| it.addresses.len() < 9)
        .expect_err("it grows");
}

/// Counts the tries of many jobs, and gives each up after `LIMIT` of them. The new version changes that for old tries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Tries<const LIMIT: u32> {
    padding: String,
    tries: std::collections::BTreeMap<u8, u32>,
}

impl<const LIMIT: u32> Service for Tries<LIMIT> {
    type Command = u8;
    type Output = ();
    const VERSION: u32 = 9 - LIMIT;
    fn apply(&mut self, job: u8) {
        self.padding = "-".repeat(700);
        let tries = self.tries.entry(job).or_default();
        *tries = LIMIT.min(*tries + 1);
    }
}

#[test]
fn each_seed_finds_a_rule_that_only_a_long_history_meets_and_shows_the_difference() {
    let job = |rng: &mut Rng| rng.u8(..100);
    for seed in 0..3 {
        let found = oarlock_service::simulate_upgrade::<Tries<5>, Tries<3>>(
            seed..seed + 1,
            job,
            job,
            |_| true,
        );
        let report = found.expect_err("the limit has changed").report;
        assert!(
            report.contains("(written by version 4, whose `version` gives 4) has another effect"),
            "{report}"
        );

        let states: Vec<_> = report.lines().skip(1).map(|line| &line[9..]).collect();
        assert!(matches!(states[..], [one, other] if one != other), "{report}");
    }
}
