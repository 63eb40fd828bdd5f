//! The two programs, and the intents that they make of an operator's call.

use std::time::Duration;

use oarlock_admission::setup::{
    self, Disk, Goal, Intent, MemberList, Recheck, RescueGuard, SetupError, supported_levels,
};
use oarlock_core::bootstrap::Admission;
use oarlock_core::{SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_membership::{Cluster, Levels};
use oarlock_sim::harness::Words;
use oarlock_wire::levels::HISTORY;

use super::history::Origin;
use super::world::{World, machine_at, url};

const FOUNDING_DELAY: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(4);
/// The levels of a program that is capped.
pub(super) const CAP: Levels = Levels::new(HISTORY - 1, 0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Server,
    /// A program that uses `NodeSetup`.
    Library,
}

/// The start call of a machine's program. Each call restarts a member that has a directory.
#[derive(Clone, Debug)]
pub(super) enum Call {
    /// Lists no peers, and does not run without a directory.
    Restart,
    /// Founds by the plan with this number.
    Found(usize),
    /// Joins through these machines.
    Join(Vec<usize>),
}

/// The arguments of a founding or a restore.
pub(super) struct Plan {
    pub(super) machines: Vec<usize>,
    pub(super) origin: Origin,
    /// The cluster that results.
    pub(super) founders: Cluster,
    token: &'static str,
    levels: Levels,
}

impl Plan {
    pub(super) fn id_at(&self, at: usize) -> u64 {
        self.founders.member_by_peer_url(&url(at)).expect("a founder").id
    }
}

pub(super) struct Program {
    pub(super) disk: Disk,
    pub(super) backup: Option<Words>,
}

impl setup::Program for Program {
    type Error = SetupError;

    fn disk(&self) -> Disk {
        self.disk.clone()
    }

    fn check(&mut self, _: bool) -> Result<Option<MemberList>, SetupError> {
        Ok(None)
    }

    fn backup(&mut self) -> Option<&mut dyn SnapshotView> {
        Some(self.backup.as_mut()?)
    }
}

pub(super) fn backup() -> Words {
    let mut words = Words::default();
    words.restore(SnapshotId { index: 1, term: 1 }, &mut &b"backup"[..]).expect("text");
    words
}

impl World {
    /// Returns the number of the new plan.
    pub(super) fn add_plan(
        &mut self,
        machines: Vec<usize>,
        token: &'static str,
        levels: Levels,
        origin: Origin,
    ) -> usize {
        let listed: Vec<_> = machines.iter().map(|at| (url(*at), [url(*at)])).collect();
        let mut founders =
            Cluster::from_initial(token, &listed).expect("valid founders").founded_at(levels);
        self.homes.extend(founders.members().map(|it| (it.id, machine_at(&it.name))));
        if origin == Origin::Restored {
            let id = founders.members().next().expect("a founder").id;
            let admission = Admission::restore(id, &founders, &mut backup()).expect("a backup");
            founders = admission.planned().expect("a founder").1.clone();
        }
        self.plans.push(Plan { machines, origin, founders, token, levels });
        self.plans.len() - 1
    }

    pub(super) fn plan(&self, at: usize) -> Option<&Plan> {
        if let Call::Found(plan) = self.machines[at].call { Some(&self.plans[plan]) } else { None }
    }

    /// The other machines in the list of a machine's call.
    pub(super) fn contacts(&self, at: usize) -> Vec<usize> {
        let listed = match &self.machines[at].call {
            Call::Restart => &[][..],
            Call::Found(plan) => &self.plans[*plan].machines,
            Call::Join(machines) => machines,
        };
        listed.iter().copied().filter(|other| *other != at).collect()
    }

    /// The call that joins the cluster of the member on machine `contact`. The server has to list all members.
    pub(super) fn join_call(&self, contact: usize) -> Call {
        let mut listed = vec![contact];
        if let Some(node) = self.node(contact).filter(|_| self.kind == Kind::Server) {
            let homes = node.core.cluster().members().map(|member| self.homes[&member.id]);
            listed.extend(homes.filter(|home| *home != contact));
        }
        Call::Join(listed)
    }

    fn goal(&self, at: usize) -> Goal {
        let machine = &self.machines[at];
        if let Some(rescue) = machine.rescue {
            return Goal::Rescue(rescue);
        }
        let restores = self.plan(at).is_some_and(|plan| plan.origin == Origin::Restored);
        let enters =
            self.is_repairing && (self.kind == Kind::Library || !self.contacts(at).is_empty());
        match machine.call {
            Call::Restart => Goal::Found,
            _ if restores && machine.directory.is_none() => Goal::Restore,
            _ if enters => Goal::Enter {
                may_found: !restores && (self.may_found(at) || self.contacts(at).is_empty()),
            },
            Call::Found(_) => Goal::Found,
            Call::Join(_) if self.kind == Kind::Server => Goal::JoinAsListed,
            Call::Join(_) => Goal::Join,
        }
    }

    /// The counterpart of `NodeSetup::intent`, and of the server's `intent::of`.
    pub(super) fn intent(&mut self, at: usize) -> Intent {
        let listed: Vec<_> = self.contacts(at).into_iter().chain([at]).map(url).collect();
        let reads = if self.machines[at].is_capped { CAP } else { supported_levels(0) };
        let mut intent = Intent::new(self.goal(at), &url(at), &listed, reads);
        if let Some(plan) = self.plan(at) {
            (intent.token, intent.founding_levels) = (plan.token.into(), plan.levels);
        }
        let skips_delay =
            listed.len() == 1 && self.machines[at].rescue.is_none() && self.random.coin();
        intent.founding_delay = if skips_delay { Duration::ZERO } else { FOUNDING_DELAY };
        intent.timeout = Some(START_TIMEOUT);
        intent.repairs = matches!(intent.goal, Goal::Enter { .. });
        if self.kind == Kind::Server {
            intent.repairs = self.is_repairing;
            intent.creates_log_first = false;
            intent.rescue_guard = RescueGuard::Ignore;
            intent.recheck = match self.machines[at].call {
                Call::Join(_) => Recheck::SoleFounder,
                _ => Recheck::Never,
            };
        }
        intent.replaces = intent.repairs;
        intent
    }
}
