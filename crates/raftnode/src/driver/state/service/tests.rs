//! The verdicts of majorities and of leaders, in the orders that a cluster rarely shows (V13).

use super::*;

/// The stored finding, and the one against the leader.
#[derive(Default)]
struct Findings(Mutex<[bool; 2]>);

impl ServiceState for Findings {
    fn hashing(&self) -> Option<Hashing> {
        None
    }
    fn steadiness_test(&self) -> SteadinessTest {
        Box::new(|_| true)
    }
    fn may_snapshot(&self) -> bool {
        true
    }
    fn expect_replay_check(&self, _: u64) {}
    fn replay_differs(&self, _: u64) -> Result<(), ApplyError> {
        Ok(())
    }
    fn differs(&self) -> bool {
        self.0.lock()[0]
    }
    fn set_differs(&self, differs: bool) {
        self.0.lock()[0] = differs;
    }
    fn set_differs_from_leader(&self, differs: bool) {
        self.0.lock()[1] = differs;
    }
}

const LEADER: Authority = Authority::Leader { term: 2 };

fn in_term_2() -> (ServiceWatch, Arc<Findings>) {
    let findings = Arc::new(Findings::default());
    let watch = ServiceWatch::new(&(Arc::clone(&findings) as Arc<dyn ServiceState>), true);
    watch.follow_term(2);
    (watch, findings)
}

/// The `authority` names the member in two comparisons, and the second one tests its hash.
fn name(watch: &ServiceWatch, at: u64, authority: Authority, is_steady: bool) {
    watch.judge(at, authority, false);
    if watch.begin_test(at + 1).is_some() {
        watch.end_test(at + 1, is_steady);
    }
    watch.judge(at + 1, authority, false);
}

#[test]
fn a_leader_needs_the_proofs_of_a_majority_and_counts_only_in_its_term() {
    let (watch, findings) = in_term_2();
    name(&watch, 10, LEADER, false);
    assert_eq!(*findings.0.lock(), [false, false], "V13: the hash is not steady");
    name(&watch, 20, LEADER, true);
    assert_eq!(*findings.0.lock(), [false, true], "V13");

    watch.follow_term(3);
    assert_eq!(*findings.0.lock(), [false, false], "V13: the term has ended");
    name(&watch, 30, LEADER, true);
    assert_eq!(*findings.0.lock(), [false, false], "V13: the verdict comes late");
}

#[test]
fn a_majority_outranks_a_leader_and_a_member_that_it_has_named_decides_nothing() {
    let (watch, findings) = in_term_2();
    name(&watch, 10, LEADER, true);
    assert!(watch.may_decide());
    name(&watch, 20, Authority::Majority, true);
    assert!(!watch.may_decide(), "V13");

    watch.judge(30, LEADER, true);
    assert_eq!(*findings.0.lock(), [true, false], "V13: only a majority ends its finding");
    watch.judge(40, Authority::Majority, true);
    assert_eq!(*findings.0.lock(), [false, false], "V13");
}
