//! Takes the actions of one sequence on one system.

mod checks;

use super::Programs;
use super::action::{Action, Disk, ELSEWHERE, MACHINES, Setting, name, names};
use super::differences::{self, Fact};
use super::directory::{Event, Origin};
use super::end::End;
use super::harm::Harm;
use super::machine::{Machine, Site, System};
use super::pace;
use crate::failure::ensure;
use crate::{Client, Failure, Flags, Outcome, etcdctl};
use checks::Put;
use oarlock_transport::tls::Authority;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tonic::Status;

/// How long the operator waits for a member that seems to lack a majority.
const SHORT_BOUND: Duration = Duration::from_secs(1);

/// How long the operator waits for a member that seems to have a majority. It covers the founding delay and elections.
const STEP_BOUND: Duration = Duration::from_secs(6);

/// The bound on what has to happen. A sequence that passes does not wait this long.
const LONG_BOUND: Duration = Duration::from_secs(20);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct Run<'a> {
    programs: &'a Programs,
    system: System,
    site: &'a Site,
    dir: PathBuf,
    /// The file `operator.log`, with the actions and what came of them.
    journal: File,
    begin: Instant,
    machines: Vec<Machine>,
    /// The position of the present action.
    step: usize,
    /// The machines that the supervisor has restarted during this action; `None` without a supervisor.
    restarted: Option<BTreeSet<usize>>,
    /// The machines that were awaited in vain since the last start or change of members. They get one attempt.
    given_up: BTreeSet<usize>,
    puts: BTreeMap<String, Put>,
    /// The machines that have acknowledged the last write.
    serving: Vec<usize>,
    /// The machines that have acknowledged each [`Action::Write`], by its step.
    pub(super) served: BTreeMap<usize, Vec<usize>>,
    /// The step of the last backup.
    backup: Option<usize>,
    /// The step at which each cluster has first answered.
    first_answers: BTreeMap<u64, usize>,
    pub(super) harms: Vec<Harm>,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        programs: &'a Programs,
        system: System,
        site: &'a Site,
        dir: &Path,
    ) -> Outcome<Self> {
        std::fs::create_dir_all(dir)?;
        let authority = Authority::new("the members' CA")?;
        let machine = |at| Machine::new(programs, system, dir, site, at, &authority);
        Ok(Self {
            programs,
            system,
            site,
            dir: dir.to_owned(),
            journal: File::create(dir.join("operator.log"))?,
            begin: Instant::now(),
            machines: (0..MACHINES).map(machine).collect::<Outcome<_>>()?,
            step: 0,
            restarted: None,
            given_up: BTreeSet::new(),
            puts: BTreeMap::new(),
            serving: Vec::new(),
            served: BTreeMap::new(),
            backup: None,
            first_answers: BTreeMap::new(),
            harms: Vec::new(),
        })
    }

    /// Takes the actions, the last of which is a write, or only those until the harm `is_enough`. The
    /// processes go on running.
    pub(super) fn play(
        &mut self,
        actions: &[Action],
        is_enough: impl Fn(&[Harm]) -> bool,
    ) -> Outcome<End> {
        pace::await_spare_time();
        self.begin = Instant::now();
        for (step, action) in actions.iter().enumerate() {
            self.step = step;
            if let Some(restarted) = &mut self.restarted {
                restarted.clear();
            }
            let place = format!("{:?}, action {} ({action})", self.system, step + 1);
            self.note(&place)?;
            let goes_on =
                self.take(action).map_err(|failure| Failure::new(format!("{place}: {failure}")))?;
            if !goes_on || is_enough(&self.harms) {
                return Ok(End { is_whole: false, ..self.end()? });
            }
            self.note_witnesses();
        }
        self.end()
    }

    /// Suspends the processes during `work`, so that they take no processor time.
    pub(super) fn suspended<T>(&mut self, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let running = self.running();
        let mut signal = |name| {
            running.iter().try_for_each(|&at| self.machines[at].member.process()?.signal(name))
        };
        signal("STOP")?;
        let result = work()?;
        signal("CONT")?;
        Ok(result)
    }

    /// Waits for an end that is as healthy as etcd's, or differs from it for a documented reason.
    pub(super) fn catch_up_with(&mut self, etcd: &End) -> Outcome<End> {
        self.restarted = None; // a member that is just starting again has not been refused yet
        let deadline = Instant::now() + LONG_BOUND;
        loop {
            let end = self.end()?;
            let is_over = Instant::now() >= deadline || self.running().is_empty();
            if end.is_whole || differences::explain(etcd, &end).is_some() || is_over {
                return Ok(end);
            }
            std::thread::sleep(SHORT_BOUND);
            self.write()?;
        }
    }

    fn note(&self, text: impl fmt::Display) -> Outcome {
        let line = format!("{:5.1} s  {text}\n", self.begin.elapsed().as_secs_f32());
        Ok((&self.journal).write_all(line.as_bytes())?)
    }

    /// Returns whether the sequence goes on. Of the steps that the system refuses, only the bootstrap ends it.
    fn take(&mut self, action: &Action) -> Outcome<bool> {
        match *action {
            Action::Start(at, state, ref list) => {
                self.machines[at].stop()?;
                self.machines[at].member.flags.initial_cluster = self.initial_cluster(list);
                self.machines[at].member.flags.initial_cluster_state = state;
                self.machines[at].list.clone_from(list);
                self.start(at)?;
            }
            Action::Restart(at) => self.start(at)?,
            Action::RunWithDefaults(at) => {
                self.machines[at].run_with_defaults(&self.site.defaults)?;
            }
            Action::Set(setting, ref list) => {
                for &at in list {
                    self.machines[at].settings.insert(setting);
                }
            }
            Action::Unset(setting, ref list) => {
                for &at in list {
                    self.machines[at].settings.remove(&setting);
                }
            }
            Action::Supervise => self.restarted = Some(BTreeSet::new()),
            Action::RollOut(disk, state, ref list) => self.roll_out(disk, state, list)?,

            Action::Stop(at) => self.machines[at].stop()?,
            Action::Wipe(at) => self.machines[at].wipe()?,
            Action::Copy(at) => self.machines[at].copy()?,
            Action::Revert(at) => self.machines[at].revert()?,
            Action::CopyElsewhere(at) => self.copy_elsewhere(at)?,
            Action::Drill => self.drill()?,

            Action::Add(at) => self.add(at)?,
            Action::Remove(at) => self.remove(at)?,
            Action::Backup => self.back_up()?,
            Action::Restore(at, ref list) => self.restore(at, Some(list))?,
            Action::RestoreWithDefaults(at) => self.restore(at, None)?,
            Action::Update(at) => self.update(at)?,

            Action::Write => {
                self.write()?;
                self.served.insert(self.step, self.serving.clone());
            }
            Action::Demand(ref machines) => self.demand(machines)?,
            Action::Pause(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
            Action::Probe(at) => _ = self.probe(at)?,
            Action::AwaitFounders(ref founders) => return self.await_founders(founders),
        }
        Ok(true)
    }

    /// Repeats `attempt` until none of the machines that it returns is worth waiting for. A member that seems to have
    /// a majority is waited for until `bound`.
    fn repeat(
        &mut self,
        bound: Duration,
        mut attempt: impl FnMut(&mut Self) -> Outcome<Vec<usize>>,
    ) -> Outcome {
        let mut waited = Duration::ZERO;
        self.supervise()?;
        loop {
            let begin = Instant::now();
            let mut awaited = attempt(self)?;
            if !awaited.is_empty() && self.supervise()? {
                waited = Duration::ZERO;
            }
            awaited.retain(|&at| self.machines[at].is_running() && !self.given_up.contains(&at));
            if awaited.iter().all(|&at| waited >= self.timeout(at, bound)) {
                self.given_up.extend(awaited);
                return Ok(());
            }
            let slowdown = pace::pause(PAUSE);
            waited += begin.elapsed().div_f32(slowdown);
        }
    }

    /// How long the operator waits for a member: until `bound` if it seems to have a majority.
    fn timeout(&mut self, at: usize, bound: Duration) -> Duration {
        let running = self.running();
        let Machine { directory, list, in_effect, .. } = &self.machines[at];
        let members = if directory.view.is_some() { directory.listed() } else { list.clone() };
        let takes_part = |peer: &&usize| {
            let clusters = self.machines[**peer].directory.cluster().zip(directory.cluster());
            running.contains(peer) && clusters.is_none_or(|(theirs, own)| theirs == own)
        };
        let has_majority = 2 * members.iter().filter(takes_part).count() > members.len();
        if has_majority || directory.is_alone || in_effect.contains(&Setting::Force) {
            bound
        } else {
            SHORT_BOUND
        }
    }

    /// Lets the supervisor start the processes that have exited, and says whether there were any.
    fn supervise(&mut self) -> Outcome<bool> {
        self.note_witnesses();
        let mut has_restarted = false;
        for at in 0..MACHINES {
            let has_exited = self.machines[at].has_exited()?;
            if has_exited && self.restarted.as_mut().is_some_and(|restarted| restarted.insert(at)) {
                self.note(format_args!("the supervisor restarts {}", name(at)))?;
                self.start(at)?;
                has_restarted = true;
            }
        }
        Ok(has_restarted)
    }

    /// Whether the machine is meant to be a cluster of its own, which clients do not use.
    fn is_drill(&self, at: usize) -> bool {
        at == ELSEWHERE && self.machines[at].in_effect.contains(&Setting::Force)
    }

    /// The machines that run, apart from a drill.
    fn running(&mut self) -> Vec<usize> {
        (0..MACHINES).filter(|&at| self.machines[at].is_running() && !self.is_drill(at)).collect()
    }

    fn initial_cluster(&self, list: &[usize]) -> String {
        let members = list.iter().map(|&at| self.machines[at].flags().as_initial());
        members.collect::<Vec<_>>().join(",")
    }

    /// Starts the machine with its present settings, unless it has never been given any.
    fn start(&mut self, at: usize) -> Outcome {
        self.machines[at].stop()?;
        self.note_witnesses();
        if self.machines[at].list.is_empty() {
            return Ok(());
        }

        self.given_up.clear();
        let machine = &mut self.machines[at];
        machine.member.flags.has_founding_delay = !self.puts.is_empty(); // the first founders have nobody to hear
        if machine.settings.contains(&Setting::Force) {
            machine.directory.rescue.get_or_insert(Origin::new(Event::Rescue(at)));
        } else if let Event::CopyOf(original) = machine.directory.origin.event {
            // The copy takes the member's place, like a member that has moved, and so outdates the original.
            self.machines[original].directory.facts.insert(Fact::OldCopy);
        }

        self.machines[at].start()?;
        let mut running = self.running();
        running.retain(|&other| other != at);
        if !running.is_empty() {
            // A forced start also hears the members that start while it listens.
            for forced in running.into_iter().chain([at]) {
                let machine = &mut self.machines[forced];
                if machine.in_effect.contains(&Setting::Force) && machine.directory.rescue.is_some()
                {
                    machine.add_fact(Fact::ForcedBesideOthers);
                }
            }
        }
        self.note_witnesses();
        Ok(())
    }

    /// Notes, for each running member, the others with data that it lists or that dial it.
    fn note_witnesses(&mut self) {
        let running = self.running();
        for &at in &running {
            let Machine { directory, list, .. } = &self.machines[at];
            let is_in_reach = |&other: &usize| {
                let theirs = &self.machines[other].directory;
                let dials =
                    directory.origin.event != Event::Restore && theirs.listed().contains(&at);
                let is_survivor = theirs.has_data() && !theirs.is_removed;
                other != at && is_survivor && (list.contains(&other) || dials)
            };
            let in_reach: BTreeSet<_> = running.iter().copied().filter(is_in_reach).collect();
            let machine = &mut self.machines[at];
            machine.directory.origin.hears(self.step, &in_reach);
            if let Some(rescue) = &mut machine.directory.rescue {
                rescue.hears(self.step, &in_reach);
            }
        }
    }

    /// Waits for the machine's probe, and checks its keys as soon as it passes.
    fn probe(&mut self, at: usize) -> Outcome<bool> {
        let mut is_ready = false;
        self.repeat(STEP_BOUND, |run| {
            is_ready = run.machines[at].passes_probe();
            Ok(if is_ready { Vec::new() } else { vec![at] })
        })?;
        self.note(format_args!("{} is ready: {is_ready}", name(at)))?;
        if is_ready && !self.is_drill(at) {
            // The member may have joined one that has not been seen yet.
            let mut unseen = self.running();
            unseen.retain(|&other| other != at && self.machines[other].directory.view.is_none());
            self.read(&unseen)?;
            self.read_locally(&[at])?;
        }
        Ok(is_ready)
    }

    fn roll_out(&mut self, disk: Disk, state: &'static str, machines: &[usize]) -> Outcome {
        for &at in machines {
            if disk == Disk::Empty {
                self.machines[at].wipe()?;
            }
            self.machines[at].member.flags.initial_cluster_state = state;
            self.start(at)?;
            if !self.probe(at)? {
                break;
            }
        }
        Ok(())
    }

    fn copy_elsewhere(&mut self, original: usize) -> Outcome {
        self.machines[ELSEWHERE].wipe()?;
        let path = self.machines[ELSEWHERE].member.flags.data_dir.clone();
        let copy = self.machines[original].copy_to(&path)?;
        let machine = &mut self.machines[ELSEWHERE];
        machine.member.flags.name = name(original);
        machine.directory = copy.unwrap_or_default();
        machine.directory.set_origin(Origin::new(Event::CopyOf(original)));
        Ok(())
    }

    fn drill(&mut self) -> Outcome {
        if self.is_drill(ELSEWHERE) && self.probe(ELSEWHERE)? {
            let client = &self.machines[ELSEWHERE].client;
            let deleted = self.puts.keys().take_while(|key| client.delete(key).is_ok()).count();
            self.note(format_args!("the drill has deleted {deleted} keys"))?;
        }
        Ok(())
    }

    /// Oarlock's guards need the history id and the ids of the directories, which follow soon after the bootstrap.
    fn await_founders(&mut self, founders: &[usize]) -> Outcome<bool> {
        let mut awaited = founders.to_vec();
        self.repeat(LONG_BOUND, |run| {
            let mut ready = run.read(&awaited)?;
            if run.system == System::Oarlock {
                ready.retain(|&at| run.machines[at].member.knows_history_and_voters());
            }
            awaited.retain(|at| !ready.contains(at));
            Ok(awaited.clone())
        })?;
        let is_refused = self.running() != founders;
        ensure(awaited.is_empty() || is_refused, || {
            "all founders run, but not all serve".to_owned()
        })?;
        Ok(awaited.is_empty())
    }

    /// Repeats `request` until it succeeds on a member that has all keys, and is not on the machine `except`.
    fn administer(
        &mut self,
        except: Option<usize>,
        mut request: impl FnMut(&Machine) -> bool,
    ) -> Outcome<bool> {
        let mut is_done = false;
        self.repeat(STEP_BOUND, |run| {
            let mut members = run.running();
            members.retain(|&at| Some(at) != except && !run.machines[at].directory.lacks_keys);
            let mut ready = run.read(&members)?.into_iter().map(|at| &run.machines[at]);
            is_done = ready.find(|machine| machine.directory.has_data()).is_some_and(&mut request);
            Ok(if is_done { Vec::new() } else { members })
        })?;
        self.note(format_args!("done: {is_done}"))?;
        if is_done {
            self.given_up.clear();
        }
        Ok(is_done)
    }

    /// Repeats `change` until a member other than `at` accepts it. `change` gets the id that `at` is listed with.
    fn change_members(
        &mut self,
        at: usize,
        mut change: impl FnMut(&Client, Option<u64>) -> Result<(), Status>,
    ) -> Outcome<bool> {
        self.administer(Some(at), |asked| {
            let mut members = asked.directory.view.iter().flat_map(|view| &view.members);
            let id = members.find(|(_, machine)| **machine == Some(at)).map(|(&id, _)| id);
            change(&asked.client, id).is_ok()
        })
    }

    fn add(&mut self, at: usize) -> Outcome {
        let url = self.machines[at].flags().peer_url();
        let mut is_new = false;
        self.change_members(at, |client, id| {
            if id.is_none() {
                is_new = true; // also if the answer is lost
                client.member_add(&url, false)?;
            }
            Ok(())
        })?;
        if is_new {
            self.machines[at].has_served = false;
            for other in self.running() {
                self.machines[other].directory.is_alone = false;
            }
        }
        Ok(())
    }

    fn remove(&mut self, at: usize) -> Outcome {
        if self.change_members(at, |client, id| id.map_or(Ok(()), |id| client.member_remove(id)))? {
            let directory = &mut self.machines[at].directory;
            directory.is_removed = directory.view.is_some();
            let mut others = self.running();
            others.retain(|&other| other != at);
            self.read(&others)?; // they no longer dial that machine
        }
        Ok(())
    }

    fn update(&mut self, at: usize) -> Outcome {
        let url = self.machines[at].flags().peer_url();
        let update = |client: &Client, id: Option<u64>| {
            client.member_update(id.ok_or_else(|| Status::not_found("it is not listed"))?, &url)
        };
        let is_done = self.insist(|run| run.change_members(at, update))?;
        ensure(is_done, || "no member accepts the update".to_owned())
    }

    fn demand(&mut self, machines: &[usize]) -> Outcome {
        let all_serve = self.insist(|run| {
            run.write()?;
            Ok(machines.iter().all(|at| run.serving.contains(at)))
        })?;
        ensure(all_serve, || format!("only [{}] serve", names(&self.serving)))
    }

    /// Repeats an `attempt` that has to succeed, and returns whether it has done so in time.
    fn insist(&mut self, mut attempt: impl FnMut(&mut Self) -> Outcome<bool>) -> Outcome<bool> {
        let mut waited = Duration::ZERO;
        while waited < LONG_BOUND {
            let begin = Instant::now();
            if attempt(self)? {
                return Ok(true);
            }
            let slowdown = pace::pause(PAUSE);
            waited += begin.elapsed().div_f32(slowdown);
        }
        Ok(false)
    }

    fn back_up(&mut self) -> Outcome {
        let file = self.dir.join("backup.db").to_string_lossy().into_owned();
        let program = &self.programs.etcdctl;
        let save = |asked: &Machine| {
            etcdctl(program, &asked.member.flags.client_url(), &["snapshot", "save", &file]).is_ok()
        };
        if self.administer(None, save)? {
            self.backup = Some(self.step);
        }
        Ok(())
    }

    /// Restores for these `founders`, or with the default flags. Without a backup, the directory stays as it is.
    fn restore(&mut self, at: usize, founders: Option<&[usize]>) -> Outcome {
        let Some(backup) = self.backup else { return Ok(()) };
        self.give_up_writes_since(backup);
        if !self.machines[at].settings.contains(&Setting::OldToken) {
            self.machines[at].token = format!("restored-{backup}");
        }
        let flags = match founders {
            Some(list) => {
                Flags { initial_cluster: self.initial_cluster(list), ..self.machines[at].flags() }
            }
            None => self.site.defaults.clone(),
        };
        self.machines[at].restore(self.programs, &self.dir.join("backup.db"), &flags)
    }
}
