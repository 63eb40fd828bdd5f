//! Preferred leaders (M7).

use oarlock_core::{Busy, Role};
use oarlock_membership::Profile;
use oarlock_sim::harness::Proposal;
use oarlock_wire::AttributeUpdate;

use crate::members::{ELECTION_TICKS, pass_ticks};
use crate::support::sim::Sim;

const PREFERRED: u64 = 3;

/// Three members, of which the first leads.
fn cluster(seed: u64) -> Sim {
    let mut sim = Sim::new(3, seed);
    sim.elect(1);
    let update =
        AttributeUpdate::Profile { member: PREFERRED, profile: Profile::new().with_priority(5) };
    sim.node_mut(1).propose([Proposal::Attributes(update)]);
    sim.settle();
    sim
}

fn leads(sim: &Sim, id: u64) -> bool {
    sim.node(id).core.vitals().role == Role::Leader
}

#[test]
fn an_election_prefers_the_higher_priority() {
    for seed in 0..20 {
        let mut sim = cluster(seed);
        sim.cut.push(1);
        pass_ticks(&mut sim, 3 * ELECTION_TICKS);
        assert!(leads(&sim, PREFERRED), "seed {seed}");
    }
}

/// The ticks until member 2 leads, while the campaigns of the preferred member are lost.
fn ticks_until_another_leads(mut sim: Sim) -> usize {
    sim.cut.push(1);
    let elected = (1..20 * ELECTION_TICKS).find(|_| {
        sim.tick(PREFERRED);
        while sim.write(PREFERRED) || sim.sync(PREFERRED) {}
        sim.net.clear();
        sim.tick(2);
        sim.settle();
        leads(&sim, 2)
    });
    elected.expect("no member is elected")
}

#[test]
fn a_preferred_member_that_cannot_lead_lets_another_win() {
    assert!(ticks_until_another_leads(cluster(1)) > 3 * ELECTION_TICKS);
    let mut lagging = cluster(1);
    lagging.core(PREFERRED).set_backpressure(Some(Busy::ApplyLag));
    assert!(ticks_until_another_leads(lagging) <= 2 * ELECTION_TICKS);
}

#[test]
fn a_successor_is_chosen_by_priority_unless_it_fails_to_take_over() {
    let mut sim = cluster(1);
    assert_eq!(
        (sim.core(1).successor(), sim.core(1).preferred_leader()),
        (Some(PREFERRED), PREFERRED)
    );
    sim.cut.push(PREFERRED);
    sim.core(1).handle_transfer(PREFERRED).expect("begun");
    sim.settle();
    sim.cut.clear();
    assert_eq!((sim.core(1).successor(), sim.core(1).preferred_leader()), (Some(2), 1));
}

#[test]
fn a_preferred_leader_votes_for_the_target_of_its_transfer() {
    let mut sim = cluster(1);
    sim.core(1).handle_transfer(PREFERRED).expect("begun");
    sim.settle();
    sim.cut.push(1);
    sim.core(PREFERRED).handle_transfer(2).expect("begun");
    sim.settle();
    assert!(leads(&sim, 2));
}

#[test]
fn a_preferred_follower_that_could_not_lead_is_no_successor() {
    let mut sim = cluster(1);
    for (pressure, successor) in [(Some(Busy::ApplyLag), 2), (None, PREFERRED)] {
        sim.core(PREFERRED).set_backpressure(pressure);
        pass_ticks(&mut sim, 1);
        assert_eq!(sim.core(1).successor(), Some(successor));
    }
}

#[test]
fn a_preferred_member_that_returns_to_an_idle_cluster_is_the_successor_once_it_answers() {
    for ticks_away in [0, 1, 5 * ELECTION_TICKS] {
        let mut sim = cluster(1);
        let choices = |sim: &mut Sim| (sim.core(1).successor(), sim.core(1).preferred_leader());
        sim.cut.push(PREFERRED);
        sim.core(1).handle_unreachable(PREFERRED);
        pass_ticks(&mut sim, ticks_away);
        assert_eq!(choices(&mut sim), (Some(2), 1), "away for {ticks_away} ticks");

        sim.cut.clear();
        pass_ticks(&mut sim, 2);
        assert_eq!(
            choices(&mut sim),
            (Some(PREFERRED), PREFERRED),
            "back after {ticks_away} ticks"
        );

        sim.core(1).handle_transfer(PREFERRED).expect("begun");
        sim.settle();
        assert!(leads(&sim, PREFERRED));
    }
}
