use std::time::Instant;

use super::*;
use crate::{Answer, Level, Refusal, Store};

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u32) -> Duration {
    SECOND * seconds
}

fn lease(id: i64, ttl: i64) -> Lease {
    Lease::new(id, ttl)
}

/// Takes all expired leases, in the order of their deadlines.
fn due(lessor: &mut Lessor, now: Duration) -> Vec<i64> {
    std::iter::from_fn(|| lessor.next_due(now)).collect()
}

#[test]
fn a_lease_ends_when_its_length_is_over_and_not_before() {
    let mut lessor = Lessor::new(1, [lease(1, 10), lease(2, 5)], at(100));
    lessor.grant(&Grant { id: 3, ttl: 5 }, at(101));
    assert_eq!(due(&mut lessor, at(105) - Duration::from_nanos(1)), []);
    assert_eq!(due(&mut lessor, at(105)), [2]);
    assert_eq!(lessor.renew(1, at(109)), Renewal::Renewed(10));
    assert_eq!(due(&mut lessor, at(118)), [3]);
    assert_eq!(lessor.left(1, at(118)), Some(SECOND));
    assert_eq!(due(&mut lessor, at(119)), [1]);
    assert_eq!(due(&mut lessor, at(9999)), []);
}

#[test]
fn what_is_over_is_not_renewed_until_its_revocation_had_no_effect() {
    let mut lessor = Lessor::new(1, [lease(1, 2)], at(0));
    assert_eq!(lessor.renew(1, at(2)), Renewal::Ending, "over, though nobody has looked");
    assert_eq!(due(&mut lessor, at(3)), [1]);
    assert_eq!(lessor.renew(1, at(3)), Renewal::Ending);
    assert_eq!(lessor.left(1, at(3)), Some(Duration::ZERO));
    assert_eq!(due(&mut lessor, at(9)), [], "one revocation at a time");
    lessor.put_off(1, at(10));
    assert_eq!(lessor.renew(1, at(9)), Renewal::Renewed(2));
    assert_eq!(due(&mut lessor, at(10)), []);
    lessor.end(1);
    assert_eq!((lessor.renew(1, at(10)), lessor.left(1, at(10))), (Renewal::Unknown, None));
    assert_eq!(due(&mut lessor, at(99)), []);
}

/// The same id may be granted again once the lease has ended.
#[test]
fn an_id_that_is_granted_again_has_its_full_length() {
    let mut lessor = Lessor::new(1, [lease(1, 2)], at(0));
    assert_eq!(due(&mut lessor, at(2)), [1]);
    lessor.grant(&Grant { id: 1, ttl: 3 }, at(4));
    lessor.put_off(1, at(5)); // a late outcome of the first lease's revocation
    assert_eq!((due(&mut lessor, at(6)), due(&mut lessor, at(7))), (vec![], vec![1]));
}

#[test]
fn a_new_term_gives_every_lease_its_full_length() {
    let mut store = Store::default();
    for id in 1..=3 {
        store.apply(&Op::Grant(Grant { id, ttl: 10 * id }), Answer::Unwanted).expect("a new lease");
    }
    let mut former = Lessor::new(1, store.leases(), at(0));
    assert_eq!(due(&mut former, at(25)), [1, 2]);
    let mut lessor = Lessor::new(2, store.leases(), at(25));
    assert_eq!(lessor.renew(1, at(34)), Renewal::Renewed(10));
    assert_eq!(due(&mut lessor, at(44)), [1]);
    assert_eq!(due(&mut lessor, at(54)), [2]);
    assert_eq!(due(&mut lessor, at(55)), [3]);
}

/// The former leader judged by its own clock, and its successor has renewed the lease since.
#[test]
fn a_revocation_has_no_effect_in_another_term() {
    let mut store = Store::default();
    store.apply(&Op::Grant(Grant { id: 1, ttl: 10 }), Answer::Unwanted).expect("a new lease");
    let entry = Lessor::new(7, store.leases(), at(0)).revocation(1);
    let decoded = |term| {
        command::decode(entry.clone(), Level::History, term).expect("an entry of this version")
    };
    assert_eq!(decoded(8), Err(Refusal::OtherTerm), "T1");
    assert_eq!(decoded(7), Ok(Op::Revoke(Revoke { id: 1 })));
}

#[test]
fn lengths_without_sense_end_no_process() {
    let mut lessor = Lessor::new(1, [lease(-5, i64::MIN), lease(i64::MIN, i64::MAX)], at(1));
    assert_eq!(due(&mut lessor, at(1)), [-5]);
    assert_eq!(lessor.renew(i64::MIN, Duration::MAX - SECOND), Renewal::Ending);
}

/// Renewals and ends take the same time however many leases there are: a scan for each would take minutes.
#[test]
fn a_hundred_thousand_leases_cost_no_scan() {
    let count = 100_000;
    let begun = Instant::now();
    let mut lessor = Lessor::new(1, (1..=count).map(|id| lease(id, 10)), at(0));
    assert!((1..=count).all(|id| lessor.renew(id, at(5)) == Renewal::Renewed(10)));
    assert_eq!(due(&mut lessor, at(15)).len() as i64, count);
    for id in 1..=count {
        lessor.end(id);
    }
    assert!(begun.elapsed() < at(60), "{:?}", begun.elapsed());
}
