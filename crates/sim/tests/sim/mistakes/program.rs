//! The two programs, and the intents that they make of an operator's call.

use std::time::Duration;

use oarlock_admission::Admission;
use oarlock_admission::setup::{
    self, Disk, Goal, Intent, MemberList, Recheck, RescueGuard, SetupError, supported_levels,
};
use oarlock_core::bootstrap::bootstrap_from_backup;
use oarlock_core::{SnapshotView, StateMachine};
use oarlock_logstore::{LogStore, SnapshotId};
use oarlock_membership::{Cluster, Levels};
use oarlock_sim::harness::Words;
use oarlock_wire::levels::FLOOR;

use super::history::{Directory, Origin};
use super::limits::Limit;
use super::orders;
use super::world::{LOCALHOST, World, machine_at, url};

const FOUNDING_DELAY: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(4);
/// The levels of a program that is capped.
pub(super) const CAP: Levels = Levels::new(FLOOR, 0);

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
    /// Bootstraps by the plan with this number.
    Bootstrap(usize),
    /// Joins through these machines.
    Join(Vec<usize>),
}

/// The arguments of a bootstrap or a restore.
pub(super) struct Plan {
    pub(super) machines: Vec<usize>,
    pub(super) origin: Origin,
    /// The cluster that results.
    pub(super) founders: Cluster,
    /// The same without the hash of a backup.
    listed: Cluster,
    token: &'static str,
    levels: Levels,
}

impl Plan {
    /// The address that the machine `at` advertises.
    fn address(&self, at: usize) -> usize {
        if self.machines == [LOCALHOST] { LOCALHOST } else { at }
    }

    pub(super) fn id_at(&self, at: usize) -> u64 {
        self.founders.member_by_peer_url(&url(self.address(at))).expect("a founder").id
    }
}

pub(super) struct Program {
    pub(super) disk: Disk,
    pub(super) backup: Option<Words>,
    /// Whether it is `oarlock rescue`.
    pub(super) is_command: bool,
}

impl setup::Program for Program {
    type Error = SetupError;

    fn disk(&self) -> Disk {
        self.disk.clone()
    }

    fn check(&mut self, _: bool) -> Result<Option<MemberList>, SetupError> {
        Ok(None)
    }

    fn is_order_explicit(&self) -> bool {
        self.is_command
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
        let listed =
            Cluster::from_initial(token, &listed).expect("valid founders").bootstrapped_at(levels);
        let mut founders = listed.clone();
        self.homes.extend(founders.members().map(|it| (it.id, machine_at(&it.name))));
        if origin == Origin::Restored {
            let id = founders.members().next().expect("a founder").id;
            let admission = Admission::restore(id, &founders, &mut backup()).expect("a backup");
            founders = admission.planned().expect("a founder").1.clone();
        }
        self.plans.push(Plan { machines, origin, founders, listed, token, levels });
        self.plans.len() - 1
    }

    /// Wipes a machine, and makes it a founder by this plan. The server is restored by a tool, and then has the flags
    /// of an ordinary founder.
    pub(super) fn set_up(&mut self, at: usize, mut plan: usize) {
        let Plan { origin, token, levels, ref machines, .. } = self.plans[plan];
        let machines = machines.clone();
        if origin == Origin::Restored && self.kind == Kind::Server {
            self.run_restore_tool(at, plan);
            let is_same = |other: &Plan| other.founders == self.plans[plan].listed;
            let known = self.plans.iter().position(is_same);
            plan = known
                .unwrap_or_else(|| self.add_plan(machines, token, levels, Origin::Bootstrapped));
        } else {
            self.mount(at, None);
        }
        self.machines[at].call = Call::Bootstrap(plan);
    }

    /// Wipes a machine, and does what `oarlock snapshot restore` does. That asks no peer.
    pub(super) fn run_restore_tool(&mut self, at: usize, plan: usize) {
        self.mount(at, None);
        let (id, Plan { founders, listed, .. }) = (self.plans[plan].id_at(at), &self.plans[plan]);
        if self.history_to_bootstrap(id, founders).is_none() {
            return self.excuse(at, Limit::UnknownDirectory);
        }
        let mut log = self.machines[at].volume.disk().log.create().expect("an empty disk");
        let snapshots = log.snapshots();
        bootstrap_from_backup(&mut log, &*snapshots, id, listed, &mut backup()).expect("a backup");
        Box::new(log).close().expect("a working disk");
        let history = self.add_founder(at, plan);
        self.add_directory(at, Directory { history, id });
    }

    fn address(&self, at: usize) -> usize {
        self.plan(at).map_or(at, |plan| plan.address(at))
    }

    pub(super) fn plan(&self, at: usize) -> Option<&Plan> {
        if let Call::Bootstrap(plan) = self.machines[at].call {
            Some(&self.plans[plan])
        } else {
            None
        }
    }

    /// The other machines in the list of a machine's call.
    pub(super) fn contacts(&self, at: usize) -> Vec<usize> {
        let listed = match &self.machines[at].call {
            Call::Restart => &[][..],
            Call::Bootstrap(plan) => &self.plans[*plan].machines,
            Call::Join(machines) => machines,
        };
        listed.iter().copied().filter(|other| *other != self.address(at)).collect()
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
        if let Some(rescue) = machine.rescue.or(machine.is_forced.then(orders::asking)) {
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
            Call::Bootstrap(_) => Goal::Found,
            Call::Join(_) if self.kind == Kind::Server => Goal::JoinAsListed,
            Call::Join(_) => Goal::Join,
        }
    }

    /// The counterpart of `NodeSetup::intent`, and of the server's `intent::of`.
    pub(super) fn intent(&mut self, at: usize) -> Intent {
        if self.machines[at].runs_command {
            let intent = Intent::new(Goal::Rescue(orders::unchecked()), "", &[], Levels::ALL);
            return Intent { rescue_guard: RescueGuard::Ignore, ..intent };
        }

        let address = self.address(at);
        let listed: Vec<_> = self.contacts(at).into_iter().chain([address]).map(url).collect();
        let reads = if self.machines[at].is_capped { CAP } else { supported_levels(0) };
        let mut intent = Intent::new(self.goal(at), &url(address), &listed, reads);
        if let Some(plan) = self.plan(at) {
            (intent.token, intent.bootstrap_levels) = (plan.token.into(), plan.levels);
        }

        let skips_delay =
            listed.len() == 1 && !matches!(intent.goal, Goal::Rescue(_)) && self.random.coin();
        intent.founding_delay =
            if skips_delay || address == LOCALHOST { Duration::ZERO } else { FOUNDING_DELAY };
        intent.timeout = Some(START_TIMEOUT);

        intent.repairs = matches!(intent.goal, Goal::Enter { .. });
        if self.kind == Kind::Server {
            intent.repairs = self.is_repairing;
            intent.creates_log_first = false;
            intent.rescue_guard = RescueGuard::Ignore;
            intent.recheck = Recheck::AlwaysAlone;
        }
        intent.replaces = intent.repairs;
        intent
    }
}
