//! Random histories give the same answers as the plainest model of the same rules.

use crate::model::Model;
use crate::random;
use fastrand::Rng;
use oarlock_kv::{
    Answer, Change, Level, Refusal, Store,
    pb::{Compaction, Event, PutRequest, command::Op},
};

/// The number of histories in a run. `OARLOCK_HISTORIES` overrides it.
fn histories() -> u64 {
    std::env::var("OARLOCK_HISTORIES")
        .map_or(crate::seeds(300), |count| count.parse().expect("a number"))
}
const COMMANDS: usize = 120;

/// Compares answers, refusals, reads at every kind of revision, leases, alarms and the digest after each command.
#[test]
fn answers_are_those_of_the_model() {
    for seed in 0..histories() {
        let mut rng = Rng::with_seed(seed);
        let (mut store, mut model) = (Store::new(Level::History), Model::default());
        // This store gets the same commands, but builds no answers and is never purged explicitly.
        let mut without_answers = Store::new(Level::History);

        for number in 0..COMMANDS {
            let op = random::command(&mut rng, model.revision);
            let context = format!("seed {seed}, command {number}: {op:?}");
            let expected = model.apply(&op);
            assert_eq!(store.apply(&op, Answer::Wanted), expected, "{context}");
            assert_eq!(
                without_answers.apply(&op, Answer::Unwanted).err(),
                expected.err(),
                "{context}"
            );
            if rng.u8(..8) == 0 {
                store.purge(usize::MAX);
            }

            assert_eq!(
                (store.revision(), store.compacted()),
                (model.revision, model.compacted),
                "{context}"
            );
            assert_eq!(store.digest(), without_answers.digest(), "{context}");

            for _ in 0..4 {
                let range = random::range(&mut rng, model.revision);
                let expected = model.range(&range);
                assert_eq!(store.range(&range), expected, "{context}, then {range:?}");
                assert_eq!(without_answers.range(&range), expected, "{context}, then {range:?}");
            }

            let revision = rng.i64(-1..=model.revision + 2);
            let changes = store.changes(revision).map(|changes| {
                let event =
                    |change: Change<'_>| Event { prev_kv: change.previous(), ..change.to_event() };
                changes.map(event).collect()
            });
            assert_eq!(changes, model.changes(revision), "{context}, then from {revision}");

            let leases: Vec<_> = store.leases().map(|lease| (lease.id, lease.ttl)).collect();
            assert_eq!(leases, model.leases.clone().into_iter().collect::<Vec<_>>(), "{context}");
            assert_eq!(store.alarms().collect::<Vec<_>>(), model.alarms(), "{context}");
        }
    }
}

/// The hash at a revision is what the digest was when that revision was the latest.
#[test]
fn hashes_of_the_past_are_what_the_digest_was() {
    for seed in 0..histories() / 10 {
        let mut rng = Rng::with_seed(seed);
        let (mut store, mut was) = (Store::default(), vec![0; 2]);
        for _ in 0..COMMANDS {
            let op = random::command(&mut rng, store.revision());
            store.apply(&op, Answer::Unwanted).ok();
            was.resize(store.revision() as usize + 1, 0);
            was[store.revision() as usize] = store.hash(0).expect("the latest");

            for revision in store.compacted().max(1)..=store.revision() {
                assert_eq!(
                    store.hash(revision),
                    Ok(was[revision as usize]),
                    "seed {seed}, revision {revision}"
                );
            }

            if store.compacted() > 1 {
                assert_eq!(
                    store.hash(store.compacted() - 1),
                    Err(Refusal::Compacted),
                    "seed {seed}"
                );
            }
        }
    }
}

/// Copies that were freed and restored at different times have one fingerprint at each revision that can be read.
#[test]
fn fingerprints_depend_on_what_can_be_read_alone() {
    for seed in 0..histories() / 40 {
        let mut rng = Rng::with_seed(seed);
        let (mut store, mut copy) = (Store::default(), Store::default());
        for _ in 0..20 * COMMANDS {
            let op = random::command(&mut rng, store.revision());
            store.apply(&op, Answer::Unwanted).ok();
            copy.apply(&op, Answer::Unwanted).ok();
            if rng.u8(..20) == 0 {
                store.purge(usize::MAX);
            }

            if rng.u8(..200) == 0 {
                let mut image = Vec::new();
                copy.write_image(0, &mut image).expect("memory");
                copy = Store::read_image(&mut &image[..]).expect("an image").0;
            }

            let revision = rng.i64(store.compacted().max(1)..=store.revision());
            assert_eq!(
                store.fingerprint(revision),
                copy.fingerprint(revision),
                "seed {seed}, revision {revision} of {}",
                store.revision()
            );
        }
    }
}

#[test]
fn fingerprints_tell_apart_what_only_the_past_shows() {
    let history = |values: [&'static str; 3]| {
        let mut store = Store::default();
        for value in values {
            let put = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
            store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
        }
        store
    };
    let (mut one, mut other) = (history(["a", "b", "c"]), history(["a", "x", "c"]));
    assert_eq!(one.digest(), other.digest(), "the latest revisions are equal");
    assert_eq!(one.fingerprint(2), other.fingerprint(2));
    assert_ne!(one.fingerprint(4), other.fingerprint(4));
    for store in [&mut one, &mut other] {
        store.apply(&Op::Compaction(Compaction { revision: 4 }), Answer::Unwanted).expect("valid");
    }
    assert_eq!(one.fingerprint(4), other.fingerprint(4), "nobody can read the difference");
}
