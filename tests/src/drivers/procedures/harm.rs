//! Traces a missing key or a second cluster to the mistake behind it, and lets etcd and the manual judge it.

use super::action::names;
use super::directory::{Directory, Event, Origin};
use super::undetectable::{Case, Manual};
use crate::failure::ensure;
use crate::{Failure, Outcome};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A member is ready without an acknowledged key.
    MissingKey,
    /// Two members acknowledge writes, and neither gets the other's.
    TwoClusters,
}

/// Whether the members could have noticed a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Detectable,
    Undetectable(Case),
    /// The case ends when two members meet, and both are running.
    UntilContact(Case),
}

#[derive(Clone, Debug)]
pub(super) struct Harm {
    pub(super) kind: Kind,
    pub(super) step: usize,
    /// The member and the rest of its cluster, or a member of each cluster.
    pub(super) machines: Vec<usize>,
    pub(super) event: Event,
    pub(super) cause: Cause,
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (machines, what) = match self.kind {
            Kind::MissingKey => (&self.machines[..1], "is ready without an acknowledged key"),
            Kind::TwoClusters => (&self.machines[..], "acknowledge writes for two clusters"),
        };
        write!(f, "action {}: {} {what}, after {:?}", self.step + 1, names(machines), self.event)
    }
}

impl Harm {
    /// Takes the machines from a `later` sight of the same harm. A member may answer before any other of its cluster.
    pub(super) fn complete_from(&mut self, later: &Self) {
        let is_same = (self.kind, self.step) == (later.kind, later.step);
        if is_same && later.machines.starts_with(&self.machines) {
            self.machines.clone_from(&later.machines);
        }
    }

    /// Whether one of `others` is of the same kind, and on one of the same machines.
    pub(super) fn is_among(&self, others: &[Self]) -> bool {
        let overlaps = |other: &Self| other.machines.iter().any(|at| self.machines.contains(at));
        others.iter().any(|other| other.kind == self.kind && overlaps(other))
    }

    /// The case that excuses this harm. The manual must list it, and etcd must have done the same.
    ///
    /// Whether a client gets in before two running members have met is a race, which etcd need not have lost too. The
    /// run makes such a harm [`Cause::Detectable`] if it lasts.
    pub(super) fn excuse(&self, in_etcd: &[Self], manual: &Manual) -> Outcome<Case> {
        let is_shared = self.is_among(in_etcd);
        let etcd = if is_shared { "etcd did the same" } else { "etcd did not do that" };
        let case = match self.cause {
            Cause::Undetectable(case) if is_shared => case,
            Cause::UntilContact(case) => case,
            cause => return Err(Failure::new(format!("{self}; it is {cause:?}, and {etcd}"))),
        };
        ensure(manual.lists(case), || {
            format!("{self}; the manual does not list \"{}\" as undetectable", case.phrase())
        })?;
        Ok(case)
    }
}

/// The machines at one instant.
pub(super) struct Scene<'a> {
    pub(super) step: usize,
    pub(super) directories: Vec<&'a Directory>,
    pub(super) running: Vec<usize>,
}

impl Scene<'_> {
    /// The machine `at`, and then the others of its cluster.
    fn cluster_of(&self, at: usize) -> Vec<usize> {
        let own = self.directories[at];
        let is_fellow = |&peer: &usize| peer != at && own.is_fellow_of(self.directories[peer]);
        std::iter::once(at).chain((0..self.directories.len()).filter(is_fellow)).collect()
    }

    /// The latest origin in the cluster of `at`, apart from empty starts.
    pub(super) fn origin_of_cluster(&self, at: usize) -> Option<&Origin> {
        let origins = self.cluster_of(at).into_iter().map(|at| &self.directories[at].origin);
        origins.filter(|origin| origin.event != Event::EmptyStart).max_by_key(|origin| origin.step)
    }

    /// An empty start answers for itself, whichever cluster it has entered.
    fn origin(&self, at: usize) -> &Origin {
        let own = &self.directories[at].origin;
        self.origin_of_cluster(at).filter(|_| own.event != Event::EmptyStart).unwrap_or(own)
    }

    /// The harm that `at` lacks `key`, which a cluster with the origin `writer` has acknowledged.
    pub(super) fn missing_key(&self, at: usize, key: &str, writer: &Origin) -> Harm {
        let machines = self.cluster_of(at);
        let holders: Vec<_> =
            (0..self.directories.len()).filter(|&it| self.directories[it].holds(key)).collect();
        let (event, cause) = self.trace((writer, &holders), (self.origin(at), &machines));
        Harm { kind: Kind::MissingKey, step: self.step, machines, event, cause }
    }

    /// The harm that `one` and `other` acknowledge writes for different clusters.
    pub(super) fn two_clusters(&self, one: usize, other: usize) -> Harm {
        let (event, cause) = self.trace(
            (self.origin(one), &self.cluster_of(one)),
            (self.origin(other), &self.cluster_of(other)),
        );
        Harm { kind: Kind::TwoClusters, step: self.step, machines: vec![one, other], event, cause }
    }

    /// Of two sides, each with its origin and machines, the later one has left the other's history.
    fn trace(&self, one: (&Origin, &[usize]), other: (&Origin, &[usize])) -> (Event, Cause) {
        let ((origin, later), (_, earlier)) =
            if one.0.step > other.0.step { (one, other) } else { (other, one) };
        let was_heard = earlier.iter().any(|at| origin.witnesses.contains(at));
        let sole_voter = later.first().copied().filter(|&at| self.directories[at].is_alone);
        let cause = match (origin.event, sole_voter) {
            (Event::EmptyStart, _) if origin.witnesses.is_empty() => {
                Cause::Undetectable(Case::NoSurvivorInReach)
            }
            (Event::RunWithDefaults, _) => Cause::Undetectable(Case::NoFoundingDelay),
            (Event::Restore, _) if !was_heard => {
                Cause::Undetectable(Case::RestoreBesideSilentPeers)
            }
            (Event::Revert, Some(at)) => self.until_dialled(at, earlier, Case::CopyOfSoleVoter),
            (Event::Revert, None) => Cause::Undetectable(Case::OldCopy),
            (Event::Rescue(at), _) if !self.directories[at].lacks_keys => {
                self.until_dialled(at, earlier, Case::RescueOutOfReach)
            }
            (Event::Rescue(_), _) if !was_heard => Cause::Undetectable(Case::RescueOutOfReach),
            (Event::CopyOf(_), _) => Cause::Undetectable(Case::TwoCopies),
            _ => Cause::Detectable,
        };
        (origin.event, cause)
    }

    /// The cause for a `case` that lasts until one of `others` dials the member on `at`.
    fn until_dialled(&self, at: usize, others: &[usize], case: Case) -> Cause {
        let dials = |other: &usize| {
            self.running.contains(other) && self.directories[*other].lists(at, self.directories[at])
        };
        if self.running.contains(&at) && others.iter().any(dials) {
            Cause::UntilContact(case)
        } else {
            Cause::Undetectable(case)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::directory::View;
    use super::*;

    /// The harm on a machine that serves alone after `event`, while the second machine has the key and lists it.
    fn harm(event: Event, witnesses: &[usize], running: &[usize]) -> Harm {
        let witnesses = witnesses.iter().copied().collect();
        let alone = Directory {
            view: Some(View::default()),
            origin: Origin { event, step: Some(9), witnesses, has_served: true },
            is_alone: true,
            lacks_keys: true,
            ..Directory::default()
        };
        let members = [(0, Some(0)), (1, Some(1))].into();
        let view = View { cluster: 0, id: 1, members, keys: ["key".to_owned()].into() };
        let survivor = Directory { view: Some(view), ..Directory::default() };
        let scene =
            Scene { step: 9, directories: vec![&alone, &survivor], running: running.into() };
        scene.missing_key(0, "key", &Origin::new(Event::FirstBootstrap))
    }

    fn manual(section: &str) -> Manual {
        Manual::parse(&format!("\n### Mistakes that cannot be detected\n{section}"))
            .expect("heading")
    }

    #[test]
    fn an_excuse_needs_both_etcd_and_the_manual() {
        let ours = harm(Event::EmptyStart, &[], &[0]);
        let (same, phrase) = ([ours.clone()], Case::NoSurvivorInReach.phrase());
        ours.excuse(&same, &manual(phrase)).expect("both");
        ours.excuse(&[], &manual(phrase)).expect_err("etcd did better");
        let elsewhere = [Harm { machines: vec![2], ..ours.clone() }];
        ours.excuse(&elsewhere, &manual(phrase)).expect_err("etcd did something else");
        ours.excuse(&same, &manual(&format!("\n## Limits\n{phrase}"))).expect_err("not listed");
    }

    #[test]
    fn a_harm_is_on_the_whole_cluster_whichever_member_answers_first() {
        let on = |machines: &[usize]| Harm {
            machines: machines.into(),
            ..harm(Event::EmptyStart, &[], &[0])
        };
        let (mut first, in_etcd) = (on(&[1]), [on(&[0, 2])]);

        first.complete_from(&on(&[0, 2]));
        first.complete_from(&Harm { step: first.step + 1, ..on(&[1, 0, 2]) });
        assert!(!first.is_among(&in_etcd), "those were other harms");

        first.complete_from(&on(&[1, 0, 2]));
        assert!(first.is_among(&in_etcd));
    }

    #[test]
    fn a_start_that_could_hear_a_survivor_has_no_excuse() {
        let manual = Manual::read().expect("the manual");
        for event in [Event::EmptyStart, Event::Restore, Event::Rescue(0)] {
            let ours = [harm(event, &[1], &[0, 1])];
            assert_eq!(ours[0].cause, Cause::Detectable, "{event:?}");
            ours[0].excuse(&ours, &manual).expect_err("etcd alone excuses nothing");
        }
    }

    #[test]
    fn the_copy_of_a_sole_voter_is_undetectable_only_while_nobody_dials_it() {
        let case = Case::CopyOfSoleVoter;
        assert_eq!(harm(Event::Revert, &[], &[0]).cause, Cause::Undetectable(case));
        assert_eq!(harm(Event::Revert, &[], &[0, 1]).cause, Cause::UntilContact(case));
    }
}
