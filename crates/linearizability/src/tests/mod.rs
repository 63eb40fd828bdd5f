//! The linearizability checker: against brute force, on anomalies with a name, on long histories, and at its limits.
#![expect(clippy::print_stderr, reason = "how long it took, shown with --nocapture")]

mod brute;
mod histories;

use std::time::{Duration, Instant};

use crate::{
    Call, CheckError, Contradiction, Limits, MapAnswer, MapModel, MapOperation, SequentialModel,
    check, check_guess,
};
use brute::explained;
use histories::{Simulated, at, cas, random, read, write};

type Operation = MapOperation<u8, u32>;
type Answer = MapAnswer<u32>;
type History = Vec<Call<Operation, Answer>>;

const MODEL: MapModel<u8, u32> = MapModel::new();

fn contradiction(history: &History) -> Contradiction {
    match check(&MODEL, history, &Limits::default()) {
        Err(CheckError::Contradiction(found)) => found,
        other => panic!("{other:?} for {history:#?}"),
    }
}

/// The same without the answers of some calls.
fn forget(history: &History, forgotten: impl Fn(usize) -> bool) -> History {
    let mut history = history.clone();
    for (at, call) in history.iter_mut().enumerate() {
        call.answered = call.answered.take().filter(|_| !forgotten(at));
    }
    history
}

#[test]
fn says_what_brute_force_says() {
    let (mut right, mut wrong) = (0, 0);
    for seed in 0..6000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let history = random(&mut rng);
        let truth = explained(&MODEL, &history);

        match check(&MODEL, &history, &Limits::default()) {
            Ok(()) => assert!(truth, "seed {seed}: nothing explains {history:#?}"),
            Err(CheckError::Contradiction(found)) => {
                assert!(!truth, "seed {seed}: there is an order, but {found} in {history:#?}");
                let others = forget(&history, |at| !found.calls.contains(&at));
                assert!(
                    !explained(&MODEL, &others),
                    "seed {seed}: too few: {found} in {history:#?}"
                );
                for &one in &found.calls {
                    let fewer = forget(&others, |at| at == one);
                    assert!(explained(&MODEL, &fewer), "seed {seed}: {one} is not needed: {found}");
                }
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
        *(if truth { &mut right } else { &mut wrong }) += 1;
    }
    assert!(right > 1000 && wrong > 1000, "{right} right, {wrong} wrong: that tries too little");
}

/// The same map for the checker as a model that tells it nothing of keys, reads, and what matters.
struct NoHints;

impl SequentialModel for NoHints {
    type State = <MapModel<u8, u32> as SequentialModel>::State;
    type Operation = Operation;
    type Answer = Answer;
    type Key = ();
    fn initial(&self) -> Self::State {
        MODEL.initial()
    }
    fn step(
        &self,
        state: &Self::State,
        operation: &Operation,
        answer: Option<&Answer>,
    ) -> Option<Self::State> {
        MODEL.step(state, operation, answer)
    }
}

#[test]
fn hints_of_the_model_change_nothing() {
    for seed in 10_000..13_000 {
        let history = random(&mut fastrand::Rng::with_seed(seed));
        let (with, without) = (
            check(&MODEL, &history, &Limits::default()),
            check(&NoHints, &history, &Limits::default()),
        );
        assert_eq!(
            with.is_ok(),
            without.is_ok(),
            "seed {seed}: {with:?}, {without:?}, {history:#?}"
        );
    }
}

/// The right order, one with two calls exchanged, and one that lacks some: the result is the same.
#[test]
fn a_guess_at_the_order_changes_nothing() {
    let mut contradictions = 0;
    for seed in 20_000..23_000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let history = random(&mut rng);
        let truth = explained(&MODEL, &history);
        let mut order: Vec<usize> = (0..history.len()).collect();
        order.sort_by_key(|&call| history[call].called);
        order.truncate(rng.usize(1..=history.len() + 2));
        let (one, other) = (rng.usize(0..order.len()), rng.usize(0..order.len()));
        order.swap(one, other);

        match check_guess(&MODEL, &history, &order, &Limits::default()) {
            Ok(()) => assert!(truth, "seed {seed}: nothing explains {history:#?}"),
            Err(CheckError::Contradiction(found)) => {
                assert!(!truth, "seed {seed}: there is an order, but {found} in {history:#?}");
                let others = forget(&history, |at| !found.calls.contains(&at));
                assert!(!explained(&MODEL, &others), "seed {seed}: too few: {found}");
                contradictions += 1;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(contradictions > 500, "only {contradictions} wrong histories");
}

#[test]
fn a_right_guess_needs_no_search() {
    let simulated =
        Simulated { clients: 16, calls: 5000, keys: 4, together: 4, unanswered: 0, values: 9 };
    let history = simulated.history(&mut fastrand::Rng::with_seed(1));
    let limits = Limits { configurations: 1, ..Limits::default() };
    assert!(check(&MODEL, &history, &limits).is_err(), "the limit allows no search");
    let as_it_happened: Vec<usize> = (0..history.len()).collect();
    let result = check_guess(&MODEL, &history, &as_it_happened, &limits);
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn known_anomalies_are_found_with_the_calls_that_show_them() {
    let anomalies: [(&str, History, &[usize]); 7] = [
        (
            "a stale read",
            vec![write(1, 1, at(0, 1)), write(1, 2, at(2, 3)), read(1, Some(1), at(4, 5))],
            &[0, 1, 2],
        ),
        (
            "a lost update: two swaps of the same value",
            vec![write(1, 1, at(0, 1)), cas(1, 1, 2, true, at(2, 5)), cas(1, 1, 3, true, at(3, 4))],
            &[1, 2],
        ),
        (
            "a write that comes back",
            vec![
                write(1, 1, at(0, 9)),
                write(1, 2, at(0, 9)),
                read(1, Some(1), at(10, 11)),
                read(1, Some(2), at(12, 13)),
            ],
            &[1, 2, 3],
        ),
        (
            "a read of a failed swap",
            vec![write(1, 1, at(0, 5)), cas(1, 1, 8, false, at(1, 2)), read(1, Some(8), at(6, 7))],
            &[1, 2],
        ),
        (
            "a read of what nobody wrote",
            vec![write(1, 1, at(0, 1)), read(1, Some(5), at(2, 3))],
            &[1],
        ),
        (
            "an acknowledged write that is gone",
            vec![write(1, 1, at(0, 1)), read(2, None, at(2, 3)), read(1, None, at(4, 5))],
            &[0, 2],
        ),
        (
            "half of a transaction",
            vec![
                Call {
                    client: 1,
                    operation: MapOperation::Write(vec![(1, Some(1)), (2, Some(1))]),
                    called: Duration::ZERO,
                    answered: Some((Duration::from_millis(9), MapAnswer::Written)),
                },
                Call {
                    client: 2,
                    operation: MapOperation::Read(vec![1, 2]),
                    called: Duration::from_millis(1),
                    answered: Some((
                        Duration::from_millis(2),
                        MapAnswer::Read(vec![Some(1), None]),
                    )),
                },
            ],
            &[1],
        ),
    ];

    for (what, history, calls) in anomalies {
        let found = contradiction(&history);
        assert_eq!(found.calls, calls, "{what}: {found}");
        assert!(found.shortest, "{what}: {found}");
    }
}

#[test]
fn a_contradiction_reads_well() {
    let mut history = vec![write(1, 1, at(0, 1)), read(1, None, at(4, 5)), write(1, 9, at(4, 9))];
    history.push(read(2, None, at(1, 2)));
    assert_eq!(
        contradiction(&history).to_string(),
        "not linearizable: no order explains the answers of these 2 calls, \
         whatever came of 1 other writes to the same keys\
         \n  client 0, 0.000 to 1.000 ms: Write([(1, Some(1))]) -> Written\
         \n  client 0, 4.000 to 5.000 ms: Read([1]) -> Read([None])"
    );
}

#[test]
fn calls_that_touch_in_time_overlap() {
    let history = vec![write(1, 1, at(0, 5)), read(1, None, at(5, 6))];
    assert!(check(&MODEL, &history, &Limits::default()).is_ok());
}

/// One read near the end sees what was there near the beginning; its place.
fn make_stale(history: &mut History) -> usize {
    let reads = |call: &Call<Operation, Answer>| match (&call.operation, &call.answered) {
        (MapOperation::Read(keys), Some((_, MapAnswer::Read(values)))) if keys == &[0] => values[0],
        _ => None,
    };
    history.sort_by_key(|call| call.called);
    let old = history[100..].iter().find_map(reads).expect("there are reads");
    let late = history.iter().rposition(|call| reads(call).is_some()).expect("the same");
    history[late].answered.as_mut().expect("a read").1 = MapAnswer::Read(vec![Some(old)]);
    late
}

#[test]
fn long_histories_of_sixteen_clients_are_checked_in_time() {
    // The configurations limit the work, and the time only ends a hang.
    let limits = Limits { time: Duration::from_mins(10), configurations: 30_000 };
    for (calls, keys, together, unanswered) in
        [(2000, 1, 1, 0), (2000, 1, 1, 10), (5000, 10, 1, 10), (5000, 8, 2, 10), (5000, 8, 4, 0)]
    {
        let simulated =
            Simulated { clients: 16, calls, keys, together, unanswered, values: u32::MAX };
        let mut rng = fastrand::Rng::with_seed(u64::from(keys));
        let mut history = simulated.history(&mut rng);
        let begun = Instant::now();
        let result = check(&MODEL, &history, &limits);
        eprintln!("{simulated:?}: {:?}", begun.elapsed());
        assert!(result.is_ok(), "{simulated:?}: {result:?}");

        let late = make_stale(&mut history);
        let begun = Instant::now();
        let result = check(&MODEL, &history, &limits);
        eprintln!("  a stale read: {:?}", begun.elapsed());
        match result {
            Err(CheckError::Contradiction(found)) => {
                assert!(found.calls.contains(&late), "{found}");
                assert!(found.shortest && found.calls.len() <= 4, "{found}");
            }
            other => panic!("{simulated:?}: {other:?}"),
        }
    }
}

/// Twenty writes at once, and a read of none of them: without hints of the model, every order must be tried.
fn hard() -> History {
    let mut history: History = (0..20).map(|value| write(1, value, at(0, 10))).collect();
    history.push(read(1, Some(99), at(11, 12)));
    history
}

#[test]
fn to_run_out_of_time_or_memory_is_an_error_of_its_own() {
    let time = Duration::from_millis(20);
    let result = check(&NoHints, &hard(), &Limits { time, ..Limits::default() });
    assert!(matches!(result, Err(CheckError::OutOfTime { calls: 21, .. })), "{result:?}");
    let result = check(&NoHints, &hard(), &Limits { configurations: 1000, ..Limits::default() });
    assert!(matches!(result, Err(CheckError::OutOfMemory { calls: 21, .. })), "{result:?}");
    assert_eq!(contradiction(&hard()).calls, [20]);
}

#[test]
fn an_answer_before_its_call_is_refused() {
    let history = vec![write(1, 1, at(0, 1)), write(1, 1, at(5, 4))];
    let result = check(&MODEL, &history, &Limits::default());
    assert!(matches!(result, Err(CheckError::Times { call: 1 })), "{result:?}");
}

#[test]
fn an_empty_history_and_one_without_answers_are_fine() {
    assert!(check(&MODEL, &[], &Limits::default()).is_ok());
    let history = forget(&hard(), |_| true);
    assert!(check(&MODEL, &history, &Limits::default()).is_ok());
}
