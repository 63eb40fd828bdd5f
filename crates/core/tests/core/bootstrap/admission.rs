//! Who may bootstrap (M13), and who gives way among members with data (M14).

use std::collections::BTreeMap;

use oarlock_admission::RunningMember;
use oarlock_admission::{Admission, Answer, Decision};
use oarlock_core::bootstrap::{Boot, Recovered, Unwelcome, boot};
use oarlock_core::driver::HistoryState;
use oarlock_logstore::{MemSnapshots, MemStore};
use oarlock_membership::{Change, Cluster, History};

fn founders(token: &str, names: &str) -> Cluster {
    let list: Vec<_> =
        names.chars().map(|name| (name.to_string(), [format!("http://{name}:1")])).collect();
    Cluster::from_initial(token, &list).expect("a valid list")
}

fn id(name: &str) -> u64 {
    founders("new", "abc").member_by_name(name).expect("listed").id
}

/// The same cluster, after all its members have run with the data directory id `directory_id`.
fn has_run(cluster: Cluster, directory_id: u64) -> Cluster {
    let directory_ids = cluster.members().map(|member| (member.id, directory_id)).collect();
    cluster.with_directory_ids(directory_ids)
}

/// Whether the founder `a` may start after each of these rounds.
fn rounds(script: &[[Answer; 2]]) -> Result<Vec<bool>, Unwelcome> {
    let mut admission = Admission::bootstrap(id("a"), &founders("new", "abc"));
    script.iter().map(|answers| Ok(admission.decide(answers)? == Decision::Start)).collect()
}

#[test]
fn a_founder_waits_until_every_old_member_is_replaced() {
    let new = || Answer::Planned(founders("new", "abc"));
    for other in [founders("old", "abc"), founders("new", "c")] {
        let old = || Answer::Member(has_run(other.clone(), 7));
        let script =
            [[Answer::Silent, old()], [new(), old()], [new(), Answer::Silent], [new(), new()]];
        assert_eq!(rounds(&script), Ok(vec![false, false, false, true]), "M13");
    }
}

#[test]
fn a_founder_waits_for_peers_that_each_run_alone() {
    let alone = |name| Answer::Member(has_run(founders("default", name), 7));
    let new = || Answer::Planned(founders("new", "abc"));
    let script = [[alone("b"), alone("c")], [new(), alone("c")], [new(), new()]];
    assert_eq!(rounds(&script), Ok(vec![false, false, true]), "M13");
}

#[test]
fn a_founder_that_has_run_is_refused_also_while_it_waits() {
    let [old, new] = ["old", "new"].map(|token| Answer::Member(has_run(founders(token, "abc"), 7)));
    let refused = rounds(&[[old.clone(), old.clone()], [new, old]]);
    assert_eq!(refused, Err(Unwelcome::AlreadyBootstrapped { id: id("a") }));
}

#[test]
fn the_own_token_a_larger_cluster_and_a_place_that_never_served_are_judged_at_once() {
    let restored = has_run(founders("new", "abc"), 7).bootstrapped_with(&[1; 32]);
    let judge = |known| rounds(&[[Answer::Member(known), Answer::Silent]]);
    // As a joiner, a member that has run would be refused too (M21).
    for known in [has_run(founders("old", "abcd"), 7), restored] {
        let id = known.member_by_name("a").expect("listed").id;
        assert_eq!(judge(known), Err(Unwelcome::AlreadyBootstrapped { id }));
    }
    let unused = founders("old", "abc");
    assert_eq!(judge(unused.clone()), Err(Unwelcome::ListedElsewhere { theirs: unused.id() }));
}

fn booted(names: &str) -> Recovered {
    let how = Boot::New { id: id("a"), cluster: founders("new", names) };
    boot(&mut MemStore::new(), &MemSnapshots::new(), &how).expect("it boots")
}

#[test]
fn a_seeded_generator_of_the_program_repeats_no_id() {
    let [one, other] = [7, 7].map(|seed| {
        fastrand::seed(seed);
        booted("a").directory_id
    });
    assert_ne!(one, other, "M12");
}

#[test]
fn only_the_own_history_or_the_loss_of_the_majority_ends_a_member() {
    let recovered = booted("abc");
    let in_history = |id, directory_id| {
        has_run(founders("new", "abc"), directory_id).with_history(Some(History::new(id, 5)))
    };
    let (ours, theirs) = (in_history(1, recovered.directory_id), in_history(2, 7));
    let without_a = |mut known: Cluster| {
        known.apply(&Change::Remove(id("a"))).map(|_| known).expect("a member")
    };
    let history = HistoryState { history: ours.history(), is_settled: true, commit: 9 };
    let member = RunningMember::booted(&recovered).updated(ours.clone(), history, false);
    let judge = |answers: &[&Cluster]| {
        let answers: BTreeMap<_, _> =
            [id("b"), id("c")].into_iter().zip(answers.iter().copied().cloned()).collect();
        member.check(&answers).map(|objectors| objectors.len())
    };
    let refused = judge(&[&theirs, &theirs]).expect_err("it cannot have a majority");
    assert!(refused.to_string().contains("keep this data directory"), "M14: {refused}");

    for outsider in [
        theirs.clone(),
        without_a(theirs.clone()),
        theirs.with_history(None),
        founders("old", "abc"),
    ] {
        assert_eq!(judge(&[&outsider]), Ok(1), "M14: the silent member may be of this history");
        assert_eq!(judge(&[&outsider, &ours]), Ok(1), "M14");
        judge(&[&outsider, &outsider]).expect_err("it cannot have a majority");
    }
    assert_eq!(judge(&[&without_a(ours.clone()), &ours]), Err(Unwelcome::Removed { id: id("a") }));
}

#[test]
fn a_sole_founder_gives_way_only_to_a_running_majority() {
    let recovered = booted("a");
    let mut grown = has_run(founders("new", "abc"), 7);
    grown.set_id(recovered.cluster.id());
    let judge = |names: &[&str]| {
        RunningMember::booted(&recovered)
            .check_duplicate(&names.iter().map(|name| (id(name), grown.clone())).collect())
    };
    assert_eq!(judge(&["b"]), Ok(()), "M14: one old disk");
    assert_eq!(judge(&["b", "c"]), Err(Unwelcome::AlreadyBootstrapped { id: id("a") }));
}

#[test]
fn of_two_members_the_wiped_founder_ends_and_the_survivor_stays() {
    let wiped = booted("a");
    let mut grown = founders("new", "ab");
    grown.set_id(wiped.cluster.id());
    let how = Boot::Join { id: id("b"), cluster: grown.clone() };
    let survivor = boot(&mut MemStore::new(), &MemSnapshots::new(), &how).expect("it boots");
    let grown = has_run(grown, survivor.directory_id);
    let survivor =
        RunningMember::booted(&survivor).updated(grown.clone(), HistoryState::default(), false);
    assert_eq!(
        survivor.check(&[(id("a"), has_run(founders("new", "a"), wiped.directory_id))].into()),
        Ok([id("a")].into())
    );
    RunningMember::booted(&wiped).check_duplicate(&[(id("b"), grown)].into()).expect_err("M9");
}
