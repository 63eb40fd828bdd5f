//! Runs the shipped [`Start`] on a machine, step by step, and records what it has made of the directory.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use oarlock_admission::network::BoxFuture;
use oarlock_admission::setup::{
    Damage, Goal, Intent, JoinHandler, JoinRules, Recheck, SetupError, Start, Started,
    supported_levels,
};
use oarlock_admission::{Admission, Answer};
use oarlock_core::StartError;
use oarlock_core::bootstrap::{BootError, Remedy, Unwelcome};
use oarlock_logstore::LogStore;
use oarlock_membership::Levels;
use oarlock_sim::harness::{Options, Words};
use oarlock_wire::Window;

use super::evidence::Evidence;
use super::history::{Directory, History, Origin};
use super::limits::Limit;
use super::process::{Process, is_replaying};
use super::program::{CAP, Call, Program, backup};
use super::queries::poll;
use super::volume::{Contents, Volume};
use super::world::{Refusal, World, machine_at, url};

/// The rounds after which a program that was refused is started again.
pub(super) const RESTART_DELAY: u64 = 20;
const CACHE_BYTES: u64 = 1 << 20;

/// A start that is under way.
pub(super) struct Attempt {
    future: BoxFuture<'static, Result<Started, SetupError>>,
    /// Set by the future, which then pauses until the world has cleared it.
    has_stepped: Rc<Cell<bool>>,
    pub(super) intent: Intent,
    pub(super) evidence: Evidence,
    /// The volume at the beginning, if the start may rescue its member or set it aside.
    before: Option<Volume>,
    /// The history that has last listed this machine, by the ids of the cluster and the member.
    pub(super) listed_in: BTreeMap<(u64, u64), usize>,
    /// The history of the last member that has dialled it.
    pub(super) dialled_by: Option<usize>,
    pub(super) has_changed_cluster: bool,
}

impl World {
    /// Begins or continues the start of a machine's program, until that has to wait.
    pub(super) fn start(&mut self, at: usize) {
        let machine = &self.machines[at];
        if self.node(at).is_some() || self.round < machine.starts_at {
            return;
        }

        if machine.attempt.is_none() {
            if machine.directory.is_none() && matches!(machine.call, Call::Restart) {
                return;
            }
            self.machines[at].attempt = Some(self.begin(at));
        }

        self.gather_evidence(at);
        while let Some(attempt) = &self.machines[at].attempt {
            if self.would_go_unnoticed(at, attempt.intent.goal) {
                self.excuse(at, Limit::UnknownDirectory);
                return self.exit(at);
            }

            let attempt = self.machines[at].attempt.as_mut().expect("it is under way");
            match poll(&mut attempt.future) {
                Poll::Ready(Ok(_)) if self.machines[at].runs_command => self.end_command(at),
                Poll::Ready(Ok(started)) => self.launch(at, started),
                Poll::Ready(Err(error)) => self.refused(at, &error),
                Poll::Pending if attempt.has_stepped.take() => self.after_step(at),
                Poll::Pending => {
                    if !self.carry_queries(at) {
                        return;
                    }
                }
            }
        }
    }

    fn begin(&mut self, at: usize) -> Attempt {
        let intent = self.intent(at);
        self.trace(at, format_args!("begins a start: {:?}", intent.goal));
        let evidence = self.first_evidence(at);

        let machine = &mut self.machines[at];
        let volume = &machine.volume;
        let mut program = Program {
            disk: if machine.is_unwritable { volume.unwritable_disk() } else { volume.disk() },
            backup: (intent.goal == Goal::Restore).then(backup),
            is_command: machine.runs_command,
        };

        let rescues = matches!(intent.goal, Goal::Rescue(_));
        (machine.rescue, machine.last_order) = (None, machine.last_order.filter(|_| rescues));
        let may_lose = rescues || intent.repairs;

        let has_stepped = Rc::new(Cell::new(false));
        let (sockets, pause) = (Rc::clone(&machine.sockets), Rc::clone(&has_stepped));
        let (given, fault) = (intent.clone(), machine.fault.take());
        let future = Box::pin(async move {
            let mut start = Start::new(given, &mut program, &*sockets, &*sockets);
            if let Some((fault, reason)) = fault {
                let (text, cause) = (reason.to_string(), SetupError::Unwelcome(reason).into());
                start.report(Damage { fault, text, cause });
            }
            loop {
                if let Some(started) = start.step().await? {
                    return Ok(started);
                }
                pause.set(true);
                poll_fn(|_| if pause.get() { Poll::Pending } else { Poll::Ready(()) }).await;
            }
        });

        Attempt {
            future,
            has_stepped,
            intent,
            evidence,
            before: (may_lose && machine.directory.is_some()).then(|| volume.copy()),
            listed_in: BTreeMap::new(),
            dialled_by: None,
            has_changed_cluster: false,
        }
    }

    fn after_step(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let attempt = machine.attempt.as_mut().expect("it is under way");
        let is_moved = |old: &mut Volume| machine.volume.has_set_aside() && !old.has_set_aside();
        if let Some(old) = attempt.before.take_if(is_moved) {
            self.note(at, "sets its data aside");
            self.check_repair(at, &old);
            self.check_repair_of_copy(at, &old);
            let machine = &mut self.machines[at];
            machine.volume.before_damage = None;
            self.shelf.insert(machine.directory.take().expect("it had data"), old);
        }
        let steps = &mut self.machines[at].killed_after;
        if *steps == Some(0) {
            *steps = None;
            self.note(at, "is killed between two steps");
            self.stop(at);
        } else if let Some(steps) = steps {
            *steps -= 1;
        }
    }

    /// Ends a machine's start, however far it has come. A member that it has written gets its history.
    pub(super) fn end_attempt(&mut self, at: usize) -> Option<Intent> {
        let mut attempt = self.machines[at].attempt.take()?;
        let (goal, old) = (attempt.intent.goal, self.machines[at].directory);
        if (old.is_none() || matches!(goal, Goal::Rescue(_)))
            && let Some(new) = self.machines[at].volume.contents()
        {
            let history = match old.zip(attempt.before.take()) {
                Some((old, before)) => self.rescued(at, goal, old, before, &new),
                None if new.recovered.last_index == 0 => Some(self.joined(at, &attempt, &new)),
                None => Some(self.bootstrapped(at, &attempt)),
            };
            if let Some(history) = history {
                self.add_directory(at, Directory { history, id: new.recovered.id });
            }
        }
        Some(attempt.intent)
    }

    pub(super) fn add_directory(&mut self, at: usize, directory: Directory) {
        self.histories[directory.history].add(directory.id);
        self.directories.push(directory);
        let machine = &mut self.machines[at];
        machine.directory = Some(directory);
        machine.copies_at = machine.copy_age.map(|age| self.round + age);
        self.copy_if_due(at);
    }

    /// Whether machine `to` answers machine `from`, and has on its disk that the member `id` has run.
    pub(super) fn remembers(&self, from: usize, to: usize, id: u64) -> bool {
        self.answering(from, to).is_some_and(|node| self.history(to).knows(node.id, id))
    }

    fn bootstrapped(&mut self, at: usize, attempt: &Attempt) -> usize {
        let Call::Bootstrap(plan) = self.machines[at].call else {
            panic!("only a founder has entries at first")
        };
        let (id, others) = (self.plans[plan].id_at(at), self.contacts(at));
        let is_expected = others.is_empty() && attempt.dialled_by.is_some();
        let is_known = is_expected || others.iter().any(|to| self.remembers(at, *to, id));
        assert!(!is_known, "machine {at} bootstraps beside a survivor that knows it (M13)");
        let history = self.add_founder(at, plan);
        self.check_founder(at, attempt, history);
        history
    }

    /// Returns the history of a directory that a machine has just made by this plan.
    pub(super) fn add_founder(&mut self, at: usize, plan: usize) -> usize {
        let plan = &self.plans[plan];
        let (id, origin, founders) = (plan.id_at(at), plan.origin, plan.founders.clone());
        let history =
            self.history_to_bootstrap(id, &founders).expect("the operator has allowed it");
        if history == self.histories.len() {
            if self.histories.iter().any(|earlier| earlier.founders.id() == founders.id()) {
                self.note(at, "begins a second history from the same call");
                self.excuse(at, Limit::SecondBootstrap);
            }
            let mut new = History::new(origin, founders.clone());
            if origin == Origin::Restored {
                self.note(at, "is restored");
                new.cluster.witness.bootstrap_from_backup(&founders);
            } else {
                new.cluster.bootstrap(&founders);
            }
            self.histories.push(new);
        }
        history
    }

    fn joined(&mut self, at: usize, attempt: &Attempt, new: &Contents) -> usize {
        let id = new.recovered.id;
        let history = attempt.listed_in[&(new.recovered.cluster.id(), id)];
        assert!(!self.histories[history].has_directory(id), "machine {at} joins twice (M1)");
        Self::check_joiner(at, &attempt.evidence);
        let is_rescued = self.histories[history].origin == Origin::Rescued;
        self.note(at, if is_rescued { "joins after a rescue" } else { "joins" });
        history
    }

    /// The new history, if the start has made a rescue. The directory as it was `before` goes to the shelf.
    fn rescued(
        &mut self,
        at: usize,
        goal: Goal,
        source: Directory,
        before: Volume,
        now: &Contents,
    ) -> Option<usize> {
        let then = before.contents()?.recovered;
        if then.rescue_epoch == now.recovered.rescue_epoch {
            return None;
        }

        let Goal::Rescue(order) = goal else { panic!("machine {at} is rescued without an order") };
        assert!(then.last_index > 0, "machine {at} is rescued with an empty log (M18)");
        self.note_rescue(at, order);
        if order.asks {
            self.check_rescue(at, &before, &now.words);
        }

        let old = &self.histories[source.history];
        let mut new = History::new(Origin::Rescued, old.founders.clone());
        (new.rescued_from, new.is_reverted) = (Some(source.history), old.is_reverted);
        new.proves_rescue = then.history().is_settled;
        new.outputs.acknowledged = &old.outputs.acknowledged & &now.words;

        if !old.is_reverted {
            let (cluster, commit) = (now.recovered.cluster.id(), then.hard_state.commit);
            new.cluster.witness = old.cluster.witness.clone();
            // The rescue of a member that was restored alone leaves its log empty.
            let log = match now.entries.is_empty() {
                true => &old.cluster.witness.ledger()[..commit as usize],
                false => &now.entries,
            };
            new.cluster.witness.rescued(source.id, cluster, log, Some(commit));
        }

        self.histories.push(new);
        self.shelf.insert(source, before);
        Some(self.histories.len() - 1)
    }

    fn refused(&mut self, at: usize, error: &SetupError) {
        self.trace(at, format_args!("is refused: {error}"));
        let machine = &self.machines[at];
        let attempt = machine.attempt.as_ref().expect("it is under way");
        let (goal, has_changed_cluster) = (attempt.intent.goal, attempt.has_changed_cluster);

        let mut refusal = match error {
            SetupError::Unwelcome(reason) => {
                // A member with data believes only its own history that it was removed.
                let own = self.label(at).filter(|_| matches!(reason, Unwelcome::Removed { .. }));
                Some(Refusal::unwelcome(
                    reason,
                    self.objector(at, reason).or(own).or(attempt.dialled_by),
                ))
            }
            SetupError::Start(StartError::Duplicate { .. }) => {
                Some(Refusal::new(Remedy::SaveAndReplace, error, self.label(at)))
            }
            _ => error.remedy().map(|remedy| Refusal::new(remedy, error, self.label(at))),
        };

        match (error, &mut refusal) {
            (SetupError::NothingToRescue { .. }, _) => {}
            (_, None) => {
                assert!(machine.is_unwritable, "machine {at} has no remedy (M21): {error}");
                assert!(
                    !has_changed_cluster,
                    "machine {at} has changed the cluster, and then fails locally (M23): {error}"
                );
                self.note(at, "fails locally");
            }
            (SetupError::Boot { source, .. }, Some(refusal)) => {
                refusal.is_removal = matches!(**source, BootError::Removed { .. });
            }
            (SetupError::SurvivorAhead { url }, Some(refusal)) => {
                refusal.survivor = Some(machine_at(url));
                self.check_recommendation(at, machine_at(url));
            }
            (SetupError::RestoredBesideOther { urls, .. }, Some(refusal)) => {
                refusal.obstacles = urls.iter().map(|url| machine_at(url)).collect();
                assert!(
                    self.acknowledged_on(at, &machine.volume).is_empty()
                        && refusal
                            .obstacles
                            .iter()
                            .all(|it| attempt.evidence.strangers.contains(it)),
                    "machine {at} has served, or is held up by its own history (M3): {error}"
                );
                self.note(at, "is refused after a restore");
            }
            (
                SetupError::Unwelcome(
                    Unwelcome::OtherFounder { url, .. }
                    | Unwelcome::PeerHasData { url: Some(url), .. },
                ),
                Some(refusal),
            ) => {
                refusal.obstacles.push(machine_at(url));
            }
            (SetupError::AloneBesideOther { .. }, _) => {
                self.note(at, "is refused as a sole member");
            }
            (SetupError::SurvivorDamaged { .. }, _) => {
                self.note(at, "is told of a damaged survivor");
            }
            (SetupError::RescuedElsewhere { url }, Some(refusal)) => {
                refusal.survivor = Some(machine_at(url));
            }
            _ => {}
        }

        if let Goal::Rescue(order) = goal {
            self.note_refused_rescue(at, order, error);
        } else if refusal.is_some() && !matches!(error, SetupError::RestoredBesideOther { .. }) {
            self.check_refusal(at, error);
        }

        self.exit(at);
        self.machines[at].refusal = refusal;
    }

    /// Checks that something is wrong with a member that is refused.
    fn check_refusal(&mut self, at: usize, error: &SetupError) {
        let is_objection =
            matches!(error, SetupError::Unwelcome(_) | SetupError::AloneBesideOther { .. });
        if let Some(own) = self.machines[at].directory {
            let is_foreign = |to: &usize| self.label(*to).is_some_and(|it| it != own.history);
            let has_stranger = is_objection && self.contacts(at).iter().any(is_foreign);
            assert!(
                has_stranger || !self.is_healthy(at) || self.history(at).was_removed(own.id),
                "machine {at} cannot restart in its own history: {error}"
            );
        } else if is_objection && self.plan(at).is_some() {
            let has_run = self.directories.iter().any(|it| self.homes[&it.id] == at);
            let is_removed = |history: &History| history.was_removed(self.plans[0].id_at(at));
            // A late founder cannot tell a member of its own cluster from a survivor, unless a listed peer knows that.
            let attempt = self.machines[at].attempt.as_ref().expect("it is under way");
            let is_current =
                |to: &usize| self.answering(at, *to).is_some_and(|node| !is_replaying(node));
            let is_dialled =
                attempt.dialled_by.is_some() && !self.contacts(at).iter().any(is_current);
            assert!(
                self.plans.len() > 1
                    || is_dialled
                    || has_run
                    || self.histories.iter().any(is_removed),
                "machine {at} is refused at the first bootstrap: {error}"
            );
            self.note(at, "is refused as a founder");
        }
    }

    /// The history of the contact whose answer alone leads to this objection.
    fn objector(&self, at: usize, reason: &Unwelcome) -> Option<usize> {
        let admission = match self.machines[at].volume.contents() {
            Some(contents) => Admission::rejoin(&contents.recovered, &[url(at)], &[]),
            None => {
                self.plan(at).map(|plan| Admission::bootstrap(plan.id_at(at), &plan.founders))?
            }
        };
        let objects = |to: &usize| {
            let answer = self.answering(at, *to).map(|it| Answer::Member(it.reported_members()));
            admission.clone().decide(answer.as_slice()).as_ref() == Err(reason)
        };
        self.label(self.contacts(at).into_iter().find(objects)?)
    }

    fn launch(&mut self, at: usize, Started { log, recovered, is_replacement, .. }: Started) {
        let rivals = self.rivals_of_restored(at);
        let intent = self.end_attempt(at).expect("it was under way");
        self.check_launch_after_order(at, intent.goal, &recovered);
        let history = self.label(at).expect("a start leaves a member");
        if is_replacement {
            self.note(at, "repairs itself");
        }
        let mut contacts = self.contacts(at);
        let markers = self.machines[at].volume.disk().markers();
        markers.end_repair().expect("a working disk");
        let mut rules = JoinRules::default();
        if intent.repairs {
            (rules.replaces, rules.repairs) = (true, true);
            rules.listed.extend(contacts.iter().copied().map(url));
        }
        rules.listed.extend(markers.former_urls().expect("a working disk"));

        contacts.retain(|to| self.answering(at, *to).is_some());
        let objects =
            |to: &usize| self.label(*to) != Some(history) && self.remembers(at, *to, recovered.id);
        let is_odd = intent.recheck != Recheck::Never
            && self.was_always_alone(at)
            && !contacts.is_empty()
            && contacts.iter().all(objects);
        assert!(!is_odd, "machine {at} joins as a cluster of its own (M13)");

        let handler = JoinHandler::new(rules, &intent, &recovered, log.reader());
        let cap = if self.machines[at].is_capped { CAP } else { Levels::ALL };
        let mut process = Process::new(&recovered, handler);
        (process.admission.identity.urls, process.rivals) = (intent.urls, rivals);
        let options = Options {
            snapshots: log.snapshots(),
            store: log,
            machine: Words::default(),
            process,
            config: self.config.clone().seed(self.random.next()).max_levels(cap),
            reads: supported_levels(0),
            cache_bytes: CACHE_BYTES,
            data_index: None,
            compacts_in_background: true,
        };
        let History { cluster, outputs, launched, .. } = &mut self.histories[history];
        launched.push(recovered.id);
        cluster
            .start(&recovered, options, outputs)
            .unwrap_or_else(|error| panic!("machine {at}: {error}"));
        self.trace(at, format_args!("starts with {:?}", recovered.history()));
        // The driver takes its first sequence number from the clock, so that an old copy repeats none (O22).
        self.calls += 1;
        let base = self.calls * Window::SPAN;
        self.act(at, |node, _| {
            node.begin_sequence_at(base);
            Ok(())
        });
    }
}
