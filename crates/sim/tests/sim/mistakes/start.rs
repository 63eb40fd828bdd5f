//! The start of a machine's program, as `NodeSetup` does it, under the shipped admission (M13).

use oarlock_core::StateMachine;
use oarlock_core::bootstrap::{
    Admission, Answer, Boot, BootError, Decision, Recovered, Remedy, boot, found_from_backup,
};
use oarlock_core::driver::admission::supported_levels;
use oarlock_logstore::SnapshotId;
use oarlock_membership::{Cluster, Levels};
use oarlock_sim::harness::{Error, MemDisk, Member, Words};
use oarlock_wire::levels::HISTORY;

use super::history::{Directory, History, Origin};
use super::process::Process;
use super::world::{Refusal, World, url};

/// The rounds for which a sole founder listens, unless it skips that.
const FOUNDING_DELAY: u64 = 10;
/// The rounds after which a program that was refused is started again.
pub(super) const RESTART_DELAY: u64 = 20;
const CACHE_BYTES: u64 = 1 << 20;

/// The start call of a machine's program. Each call restarts a member that has a directory.
#[derive(Clone, Copy, Default)]
pub(super) enum Call {
    #[default]
    Restart,
    /// Founds by the plan with this number.
    Found(usize),
    /// Joins through this machine.
    Join(usize),
}

/// The arguments of a founding or a restore.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) founders: Cluster,
    pub(super) origin: Origin,
}

/// A founder that waits for its admission.
pub(super) struct Survey {
    admission: Admission,
    listens_until: u64,
    pub(super) is_dialled: bool,
    /// Whether it tells other founders its plan.
    is_announced: bool,
}

fn backup() -> Words {
    let mut words = Words::default();
    words.restore(SnapshotId { index: 1, term: 1 }, &mut &b"backup"[..]).expect("text");
    words
}

impl World {
    pub(super) fn start(&mut self, at: usize) {
        let machine = &self.machines[at];
        match (machine.directory, machine.call) {
            _ if self.node(at).is_some() || self.round < machine.starts_at => {}
            (Some(directory), _) if self.duplicates.contains(&directory) => {
                self.machines[at].refusal =
                    Some(Refusal::new(Remedy::SaveAndReplace, self.label(at)));
            }
            (Some(directory), _) => match self.verdicts.get(&directory) {
                Some(verdict) => {
                    self.machines[at].refusal =
                        Some(Refusal::new(verdict.remedy(), self.label(at)));
                }
                None => self.restart(at, directory),
            },
            (None, Call::Found(plan)) => self.found(at, &self.plans[plan].clone()),
            (None, Call::Join(contact)) => _ = self.join(at, contact),
            _ => {}
        }
    }

    fn ask(&self, from: usize, to: usize) -> Answer {
        let waiting = self.machines[to]
            .survey
            .as_ref()
            .filter(|it| it.is_announced && self.reaches(from, to));
        match (self.answering(from, to), waiting.and_then(|it| it.admission.planned())) {
            (Some(node), _) => Answer::Member(node.reported_members()),
            (None, Some((_, planned))) => Answer::Planned(planned.clone()),
            (None, None) => Answer::Silent,
        }
    }

    /// Whether machine `to` answers machine `from`, and has on its disk that the member `id` has run.
    pub(super) fn remembers(&self, from: usize, to: usize, id: u64) -> bool {
        self.answering(from, to).is_some_and(|node| self.history(to).knows(node.id, id))
    }

    fn found(&mut self, at: usize, plan: &Plan) {
        let id = plan.founders.member_by_peer_url(&url(at)).expect("a founder").id;
        let others: Vec<_> =
            plan.founders.members().map(|it| self.homes[&it.id]).filter(|it| *it != at).collect();
        let mut survey = self.machines[at].survey.take().unwrap_or_else(|| Survey {
            admission: match plan.origin {
                Origin::Restored => {
                    Admission::restore(id, &plan.founders, &mut backup()).expect("a backup")
                }
                _ => Admission::found(id, &plan.founders),
            },
            listens_until: self.round
                + if others.is_empty() && self.random.coin() { FOUNDING_DELAY } else { 0 },
            is_dialled: false,
            is_announced: false,
        });
        let cluster = survey.admission.planned().expect("a founder").1.clone();
        let Some(history) = self.history_to_found(id, &cluster) else {
            self.machines[at].starts_at = self.round + RESTART_DELAY;
            return;
        };
        let is_expected = others.is_empty() && survey.is_dialled;
        let mut answers: Vec<_> = others.iter().map(|to| self.ask(at, *to)).collect();
        answers.extend(is_expected.then_some(Answer::Remembers));
        answers.extend((self.round < survey.listens_until).then_some(Answer::Pending));
        match survey.admission.decide(&answers) {
            Ok(Decision::Start) => {
                let is_known = is_expected || others.iter().any(|to| self.remembers(at, *to, id));
                assert!(!is_known, "machine {at} founds beside a survivor that knows it (M13)");
                self.bootstrap(at, Directory { history, id }, plan, &cluster);
            }
            Ok(_) => {
                self.machines[at].survey =
                    Some(Survey { is_announced: !others.is_empty(), ..survey });
                self.machines[at].starts_at = self.round + 3;
            }
            Err(reason) => {
                let is_first_call =
                    self.plans.len() == 1 && self.histories.len() <= 1 && history == 0;
                assert!(!is_first_call, "machine {at} is refused at the first founding: {reason}");
                self.note(at, "is refused as a founder");
                let decides = |answer: &Answer| {
                    survey.admission.clone().decide(std::slice::from_ref(answer)).as_ref()
                        == Err(&reason)
                };
                let peer = others.iter().zip(&answers).find(|(_, answer)| decides(answer));
                let source = peer.and_then(|(peer, _)| self.label(*peer));
                self.machines[at].refusal = Some(Refusal::unwelcome(&reason, source));
                self.machines[at].starts_at = self.round + RESTART_DELAY;
            }
        }
    }

    fn bootstrap(&mut self, at: usize, directory: Directory, plan: &Plan, cluster: &Cluster) {
        let (mut disk, mut new) = (MemDisk::default(), History::new(plan.origin, cluster.clone()));
        let booted = if plan.origin == Origin::Restored {
            self.note(at, "is restored");
            new.cluster.witness.found_from_backup(cluster);
            found_from_backup(
                &mut disk.store,
                &disk.snapshots,
                directory.id,
                &plan.founders,
                &mut backup(),
            )
        } else {
            new.cluster.found(cluster);
            boot(
                &mut disk.store,
                &disk.snapshots,
                &Boot::New { id: directory.id, cluster: cluster.clone() },
            )
        };
        if directory.history == self.histories.len() {
            if self.histories.iter().any(|earlier| earlier.founders.id() == cluster.id()) {
                self.note(at, "begins a second history from the same call");
            }
            self.histories.push(new);
        }
        self.launch_new(at, directory.history, disk, &booted.expect("an empty directory"));
    }

    fn join(&mut self, at: usize, contact: usize) -> Option<()> {
        let (node, history) = (self.answering(at, contact)?, self.history(contact));
        let id = node.core.cluster().member_by_peer_url(&url(at))?.id;
        // A wiped member passes a peer that never learned its directory's id, so the operator avoids that.
        let is_new = history.invited.contains(&id) && !history.has_directory(id);
        if !is_new && !history.knows(node.id, id) {
            return None;
        }
        let (mut disk, how) =
            (MemDisk::default(), Boot::Join { id, cluster: node.reported_members() });
        let booted = boot(&mut disk.store, &disk.snapshots, &how);
        assert_eq!(booted.is_ok(), is_new, "machine {at} must join once (M1)");
        let situation =
            if history.origin == Origin::Rescued { "joins after a rescue" } else { "joins" };
        self.machines[at].starts_at = self.round + RESTART_DELAY;
        self.machines[at].refusal =
            booted.as_ref().err().and_then(|error| Refusal::of_boot(error, self.label(contact)));
        self.launch_new(at, self.label(contact)?, disk, &booted.ok()?);
        self.note(at, situation);
        Some(())
    }

    fn restart(&mut self, at: usize, Directory { history, id }: Directory) {
        self.machines[at].starts_at = self.round + RESTART_DELAY;
        let cluster = &mut self.histories[history].cluster;
        let (mut disk, is_removed) =
            (cluster.members[&id].host.clone(), cluster.witness.was_removed(id));
        let recovered = match cluster.boot(id, &mut disk.store, &disk.snapshots, &Boot::Restart) {
            Err(Error::Boot(error @ BootError::Removed { .. })) if is_removed => {
                return self.machines[at].refusal = Refusal::of_boot(&error, Some(history));
            }
            booted => booted.unwrap_or_else(|error| panic!("machine {at} does not start: {error}")),
        };
        if let Call::Join(contact) = self.machines[at].call {
            let is_foreign = self.label(contact) != Some(history);
            let mut admission = Admission::rejoin(&recovered, &[url(at)], &[url(contact)]);
            if let Err(reason) = admission.decide(&[self.ask(at, contact)]) {
                assert!(
                    is_foreign || is_removed,
                    "machine {at} cannot rejoin its own history: {reason}"
                );
                self.note(at, "is refused as a joiner");
                return self.mount(at, None);
            }
            let is_odd = is_foreign && self.was_always_alone(at) && self.remembers(at, contact, id);
            assert!(!is_odd, "machine {at} joins as a cluster of its own (M13)");
        }
        self.launch(at, history, &recovered);
    }

    /// Starts the member of a directory that a boot has just made.
    pub(super) fn launch_new(
        &mut self,
        at: usize,
        history: usize,
        disk: MemDisk,
        recovered: &Recovered,
    ) {
        let directory = Directory { history, id: recovered.id };
        self.histories[history].cluster.members.insert(directory.id, Member::new(disk));
        self.directories.push(directory);
        self.machines[at].directory = Some(directory);
        self.launch(at, history, recovered);
    }

    fn launch(&mut self, at: usize, history: usize, recovered: &Recovered) {
        let History { cluster, outputs, .. } = &mut self.histories[history];
        let config = self.config.clone().seed(self.random.next());
        let mut options = cluster.members[&recovered.id].host.options(
            Process::new(recovered),
            config,
            CACHE_BYTES,
        );
        (options.reads, options.compacts_in_background) = (supported_levels(0), true);
        if self.machines[at].is_capped {
            options.config = options.config.max_levels(Levels::new(HISTORY - 1, 0));
        }
        cluster
            .start(recovered, options, outputs)
            .unwrap_or_else(|error| panic!("machine {at}: {error}"));
        self.trace(
            at,
            format_args!(
                "starts in cluster {:x}: {:?}",
                recovered.cluster.id(),
                recovered.history()
            ),
        );
        self.act(at, |_, _| Ok(()));
    }
}
