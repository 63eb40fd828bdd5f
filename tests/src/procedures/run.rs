//! Takes the actions of one sequence on one system, and checks the members after each write.

use super::Programs;
use super::differences::{self, Fact, Start};
use super::machine::{Machine, System};
use super::plan::{Action, FOUNDERS, MACHINES, name, names};
use crate::failure::ensure;
use crate::{Client, Failure, ListedMember, Member, MemberStatus, Outcome, etcdctl};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tonic::Status;

/// The deadline of one call.
const CALL_BOUND: Duration = Duration::from_secs(1);

/// How long the operator repeats a step before going on without it.
const STEP_BOUND: Duration = Duration::from_secs(3);

/// The bound on what has to happen. A sequence that passes does not wait this long.
const LONG_BOUND: Duration = Duration::from_secs(20);

/// How long a member may go on acknowledging once it can reach the member that was rescued.
const RESCUE_BOUND: Duration = Duration::from_secs(10);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(150);

const PREFIX: &str = "key/";

/// The state of a system after the last action.
#[derive(Debug, Default)]
pub(super) struct End {
    /// The machines that acknowledge writes.
    pub(super) serving: Vec<usize>,
    /// Whether they are one cluster, and all of its members.
    pub(super) is_whole: bool,
    /// The acknowledged keys that a member of this whole cluster lacks.
    pub(super) lost: BTreeSet<String>,
    /// For each machine that answers, even without a leader: the machines that it lists as members.
    pub(super) lists: BTreeMap<usize, Vec<usize>>,
    /// The machines from whose present directory no member has answered yet.
    pub(super) fresh: Vec<usize>,
    /// The starts of each machine.
    pub(super) starts: Vec<Vec<Start>>,
}

impl End {
    pub(super) fn is_healthy(&self) -> bool {
        self.is_whole && self.lost.is_empty()
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "serving: [{}], lost: {:?}", names(&self.serving), self.lost)?;
        for (at, list) in &self.lists {
            write!(f, ", {} lists [{}]", name(*at), names(list))?;
        }
        for (at, starts) in self.starts.iter().enumerate() {
            if let Some(Start { facts, log, exit_code }) = starts.last() {
                let last = log.lines().last().unwrap_or_default();
                write!(f, "\n{}: facts {facts:?}, exit code {exit_code:?}: {last}", name(at))?;
            }
        }
        Ok(())
    }
}

/// A put that was sent. Each has a key of its own.
#[derive(Debug)]
struct Put {
    step: usize,
    cluster: u64,
    /// Whether it was acknowledged, and not given up by a restore.
    must_last: bool,
}

/// What a member answers to linearizable reads.
#[derive(Debug)]
struct View {
    status: MemberStatus,
    members: Vec<ListedMember>,
    keys: BTreeSet<String>,
}

impl View {
    fn of(client: &Client) -> Option<Self> {
        let keys = client.prefix(PREFIX).ok()?.kvs.into_iter().map(|kv| kv.key).collect();
        Some(Self { keys, members: client.members().ok()?, status: client.status().ok()? })
    }
}

/// A forced start that has given its member another cluster id.
#[derive(Debug)]
struct Rescue {
    machine: usize,
    from: u64,
    to: u64,
}

#[derive(Debug)]
pub(super) struct Run<'a> {
    programs: &'a Programs,
    system: System,
    dir: PathBuf,
    machines: Vec<Machine>,
    /// The position of the present action.
    step: usize,
    puts: BTreeMap<String, Put>,
    /// The step of the last backup.
    backup: Option<usize>,
    /// The step at which each cluster has first answered.
    first_answers: BTreeMap<u64, usize>,
    /// The machines whose present start is forced, with the cluster that they had before.
    forced: BTreeMap<usize, u64>,
    rescues: Vec<Rescue>,
}

impl<'a> Run<'a> {
    pub(super) fn new(programs: &'a Programs, system: System, dir: &Path) -> Outcome<Self> {
        std::fs::create_dir_all(dir)?;
        let binary = if system == System::Etcd { &programs.etcd } else { &programs.oarlock };
        Ok(Self {
            programs,
            system,
            dir: dir.to_owned(),
            machines: (0..MACHINES)
                .map(|at| Machine::new(dir, at, binary))
                .collect::<Outcome<_>>()?,
            step: 0,
            puts: BTreeMap::new(),
            backup: None,
            first_answers: BTreeMap::new(),
            forced: BTreeMap::new(),
            rescues: Vec::new(),
        })
    }

    /// Takes the actions, and waits for a healthy end. It waits longer if etcd has reached one, which is `expected`.
    pub(super) fn play(mut self, actions: &[Action], expected: Option<&End>) -> Outcome<End> {
        for (step, action) in actions.iter().enumerate() {
            self.step = step;
            let goes_on = self.take(action).map_err(|failure| {
                Failure::new(format!(
                    "{:?}, action {} ({action}): {failure}",
                    self.system,
                    step + 1
                ))
            })?;
            if !goes_on {
                return Ok(End { is_whole: false, ..self.end()? });
            }
        }
        let bound = if expected.is_some() { LONG_BOUND } else { STEP_BOUND };
        let mut end = End::default();
        self.repeat(bound, |run| {
            end = run.end()?;
            let is_explained = expected.is_some_and(|it| differences::explain(it, &end).is_some());
            Ok(end.is_whole || is_explained)
        })?;
        self.check_rescues()?;
        Ok(end)
    }

    /// Returns whether the sequence goes on. Of the steps that the system refuses, only the bootstrap ends it.
    fn take(&mut self, action: &Action) -> Outcome<bool> {
        match *action {
            Action::Start(at, state, ref list) => {
                self.forced.remove(&at);
                self.machines[at].member.flags.initial_cluster = self.initial_cluster(list);
                self.machines[at].member.flags.initial_cluster_state = state;
                self.machines[at].start(false, &[])?;
            }
            Action::Force(at) => self.force(at)?,
            Action::Stop(at) => self.machines[at].stop()?,
            Action::Wipe(at) => self.machines[at].wipe()?,
            Action::Copy(at) => self.machines[at].copy()?,
            Action::Revert(at) => self.machines[at].revert()?,
            Action::Add(at) => self.add(at)?,
            Action::Remove(at) => self.remove(at)?,
            Action::Backup => self.back_up()?,
            Action::Restore(at, ref list) => self.restore(at, list)?,
            Action::Write => self.write()?,
            Action::AwaitFounders => return self.await_founders(),
        }
        Ok(true)
    }

    /// Repeats `attempt` until it returns true, and says whether it did so within `bound`.
    fn repeat(
        &mut self,
        bound: Duration,
        mut attempt: impl FnMut(&mut Self) -> Outcome<bool>,
    ) -> Outcome<bool> {
        let deadline = Instant::now() + bound;
        while !attempt(self)? {
            if Instant::now() >= deadline || self.running().is_empty() {
                return Ok(false);
            }
            std::thread::sleep(PAUSE);
        }
        Ok(true)
    }

    fn running(&mut self) -> Vec<usize> {
        (0..MACHINES).filter(|&at| self.machines[at].is_running()).collect()
    }

    fn member(&self, at: usize) -> &Member {
        &self.machines[at].member
    }

    fn client(&self, at: usize) -> Outcome<Client> {
        self.member(at).impatient_client(CALL_BOUND)
    }

    fn initial_cluster(&self, list: &[usize]) -> String {
        list.iter().map(|&at| self.member(at).flags.as_initial()).collect::<Vec<_>>().join(",")
    }

    /// Asks `machines` at the same time, and returns the answers of those that gave one.
    fn ask<T: Send>(
        &self,
        machines: &[usize],
        question: impl Fn(usize, &Client) -> Option<T> + Sync,
    ) -> Outcome<BTreeMap<usize, T>> {
        let clients = machines.iter().map(|&at| self.client(at)).collect::<Outcome<Vec<_>>>()?;
        std::thread::scope(|scope| {
            let question = &question;
            let spawn = |(&at, client)| scope.spawn(move || Some((at, question(at, client)?)));
            let threads: Vec<_> = machines.iter().zip(&clients).map(spawn).collect();
            let answers = threads.into_iter().filter_map(|thread| thread.join().transpose());
            answers.map(|answer| answer.map_err(|_| Failure::new("a client panicked"))).collect()
        })
    }

    /// Notes that the member on a machine answers for `cluster`.
    fn observe(&mut self, at: usize, cluster: u64) {
        self.first_answers.entry(cluster).or_insert(self.step);
        let directory = &mut self.machines[at].directory;
        directory.cluster = Some(cluster);
        if let Some(from) = self.forced.remove(&at).filter(|&from| from != cluster) {
            directory.facts.retain(|fact| *fact == Fact::ForcedBefore);
            self.first_answers.insert(cluster, self.step);
            self.rescues.push(Rescue { machine: at, from, to: cluster });
            for machine in self.machines.iter_mut().filter(|it| it.directory.cluster == Some(from))
            {
                machine.directory.facts.insert(Fact::LeftOut);
            }
        }
    }

    /// Puts a new key through each of `machines`, and returns those that acknowledge it.
    fn put(&mut self, machines: &[usize]) -> Outcome<Vec<usize>> {
        let number = self.puts.len();
        let key = |at| format!("{PREFIX}{number:04}-{}", name(at));
        let answers = self.ask(machines, |at, client| {
            Some((client.status().ok()?.cluster_id, client.put(&key(at), "value").is_ok()))
        })?;
        let mut serving = Vec::new();
        for (at, (cluster, is_acked)) in answers {
            self.observe(at, cluster);
            self.puts.insert(key(at), Put { step: self.step, cluster, must_last: is_acked });
            self.machines[at].has_served |= is_acked;
            serving.extend(is_acked.then_some(at));
        }
        Ok(serving)
    }

    /// Reads from `machines`, and checks that none holds a key that another cluster took after its own had begun.
    fn read(&mut self, machines: &[usize]) -> Outcome<BTreeMap<usize, View>> {
        let views = self.ask(machines, |_, client| View::of(client))?;
        for (&at, view) in &views {
            self.observe(at, view.status.cluster_id);
            self.machines[at].directory.is_alone = view.members.len() == 1;
            self.check_origin(at, view.status.cluster_id, &view.keys)?;
        }
        Ok(views)
    }

    fn check_origin(&self, at: usize, cluster: u64, keys: &BTreeSet<String>) -> Outcome {
        let begin = self.first_answers[&cluster];
        let is_foreign = |put: &Put| put.cluster != cluster && put.step >= begin;
        let foreign: Vec<_> =
            keys.iter().filter(|key| self.puts.get(*key).is_some_and(is_foreign)).collect();
        ensure(self.system == System::Etcd || foreign.is_empty(), || {
            format!("{} of cluster {cluster:x} holds keys of another one: {foreign:?}", name(at))
        })
    }

    fn write(&mut self) -> Outcome {
        let mut served = Vec::new();
        let mut waiting = Vec::new();
        self.repeat(STEP_BOUND, |run| {
            waiting = run.running();
            waiting.retain(|at| !served.contains(at));
            served.extend(run.put(&waiting)?);
            waiting.retain(|at| !served.contains(at));
            Ok(waiting.is_empty())
        })?;
        // After this read every serving member holds all keys, so that any of them can be rescued without a loss.
        self.read(&served)?;
        // A member without a majority must not have taken another cluster's keys either.
        let stale = self.ask(&waiting, |_, client| {
            Some((client.status().ok()?.cluster_id, client.range(PREFIX, "\0", 0, true).ok()?))
        })?;
        for (at, (cluster, page)) in stale {
            self.observe(at, cluster);
            self.check_origin(at, cluster, &page.kvs.into_iter().map(|kv| kv.key).collect())?;
        }
        self.check_rescues()
    }

    /// Waits until no member acknowledges writes that can reach the member rescued from its cluster.
    fn check_rescues(&mut self) -> Outcome {
        let mut left_out = Vec::new();
        self.repeat(RESCUE_BOUND, |run| {
            left_out = run.left_out()?;
            left_out = run.put(&left_out)?;
            Ok(left_out.is_empty())
        })?;
        ensure(left_out.is_empty(), || {
            format!("{} still acknowledge writes beside the rescued member", names(&left_out))
        })
    }

    /// The members with a majority that list a running member which was rescued from their cluster.
    fn left_out(&mut self) -> Outcome<Vec<usize>> {
        let running = self.running();
        let runs_in = |at: usize, cluster| {
            running.contains(&at) && self.machines[at].directory.cluster == Some(cluster)
        };
        let mut pairs = Vec::new();
        for rescue in self.rescues.iter().filter(|it| runs_in(it.machine, it.to)) {
            let old = (0..MACHINES).filter(|&at| runs_in(at, rescue.from));
            pairs.extend(old.map(|at| (at, rescue.machine)));
        }
        if pairs.is_empty() {
            return Ok(Vec::new());
        }
        let views = self.read(&running)?;
        let has_proof = |at, rescued| {
            let (old, new) = (views.get(&at)?, views.get(&rescued)?);
            let urls = [self.member(rescued).flags.peer_url()];
            let is_listed =
                old.members.iter().any(|it| it.id == new.status.id && it.peer_urls == urls);
            // Wiped founders that bootstrap again get the old cluster's id, but share no key with it.
            (is_listed && !old.keys.is_disjoint(&new.keys)).then_some(at)
        };
        let all: BTreeSet<_> = pairs.into_iter().filter_map(|(at, it)| has_proof(at, it)).collect();
        Ok(all.into_iter().collect())
    }

    /// Oarlock's guards need the history id and the ids of the directories, which follow soon after the bootstrap.
    fn await_founders(&mut self) -> Outcome<bool> {
        let mut is_ready = false;
        self.repeat(LONG_BOUND, |run| {
            is_ready = run.read(&FOUNDERS)?.len() == FOUNDERS.len()
                && (run.system == System::Etcd
                    || FOUNDERS.iter().all(|&at| run.member(at).knows_history_and_voters()));
            Ok(is_ready || run.running() != FOUNDERS)
        })?;
        Ok(is_ready)
    }

    fn force(&mut self, at: usize) -> Outcome {
        self.machines[at].stop()?;
        let has_others =
            self.running().iter().any(|&it| self.machines[it].directory.cluster.is_some());
        self.forced.remove(&at);
        self.forced.extend(self.machines[at].directory.cluster.map(|cluster| (at, cluster)));
        self.machines[at].start(true, has_others.then_some(Fact::ForcedBesideOthers).as_slice())?;
        self.repeat(STEP_BOUND, |run| {
            Ok(!run.machines[at].is_running() || !run.put(&[at])?.is_empty())
        })?;
        Ok(())
    }

    /// Repeats `change` until a member other than `at` accepts it. `change` gets the id that `at` is listed with.
    fn change_members(
        &mut self,
        at: usize,
        change: impl Fn(&Client, Option<u64>) -> Result<(), Status>,
    ) -> Outcome<bool> {
        let urls = [self.member(at).flags.peer_url()];
        self.repeat(STEP_BOUND, |run| {
            let mut others = run.running();
            others.retain(|&other| other != at);
            let lists = run.ask(&others, |_, client| client.members().ok())?;
            let Some((&asked, members)) = lists.first_key_value() else { return Ok(false) };
            let id = members.iter().find(|it| it.peer_urls == urls).map(|it| it.id);
            Ok(change(&run.client(asked)?, id).is_ok())
        })
    }

    fn add(&mut self, at: usize) -> Outcome {
        let url = self.member(at).flags.peer_url();
        for machine in &mut self.machines {
            machine.directory.is_alone = false;
        }
        let is_new = std::cell::Cell::new(false);
        self.change_members(at, |client, id| {
            if id.is_none() {
                is_new.set(true); // also if the answer is lost
                client.member_add(&url, false)?;
            }
            Ok(())
        })?;
        self.machines[at].has_served &= !is_new.get();
        Ok(())
    }

    fn remove(&mut self, at: usize) -> Outcome {
        self.change_members(at, |client, id| id.map_or(Ok(()), |id| client.member_remove(id)))?;
        Ok(())
    }

    fn back_up(&mut self) -> Outcome {
        let file = self.dir.join("backup.db").to_string_lossy().into_owned();
        self.repeat(STEP_BOUND, |run| {
            let running = run.running();
            let Some(&at) = run.read(&running)?.keys().next() else { return Ok(false) };
            let url = run.member(at).flags.client_url();
            let is_saved =
                etcdctl(&run.programs.etcdctl, &url, &["snapshot", "save", &file]).is_ok();
            if is_saved {
                run.backup = Some(run.step);
            }
            Ok(is_saved)
        })?;
        Ok(())
    }

    /// Without a backup, the operator leaves the directory as it is.
    fn restore(&mut self, at: usize, list: &[usize]) -> Outcome {
        let Some(backup) = self.backup else { return Ok(()) };
        for put in self.puts.values_mut().filter(|put| put.step > backup) {
            put.must_last = false;
        }
        let initial_cluster = self.initial_cluster(list);
        let machine = &mut self.machines[at];
        machine.member.flags.initial_cluster = initial_cluster;
        machine.member.flags.token = format!("restored-{backup}");
        machine.restore(self.programs, self.system, &self.dir.join("backup.db"))
    }

    fn end(&mut self) -> Outcome<End> {
        let running = self.running();
        let serving = self.put(&running)?;
        let views = self.read(&serving)?;
        let ids: BTreeSet<u64> = views.values().map(|view| view.status.id).collect();
        let clusters: BTreeSet<u64> = views.values().map(|view| view.status.cluster_id).collect();
        let lists_all = |view: &View| ids == view.members.iter().map(|it| it.id).collect();
        let is_whole =
            clusters.len() == 1 && ids.len() == serving.len() && views.values().all(lists_all);
        let is_lost = |key: &String| is_whole && views.values().any(|it| !it.keys.contains(key));
        let lost = self.puts.iter().filter(|(key, put)| put.must_last && is_lost(key));
        let lost = lost.map(|(key, _)| key.clone()).collect();
        let mut lists = BTreeMap::new();
        for (at, members) in self.ask(&running, |_, client| client.members_serializable().ok())? {
            let is_listed = |other: &usize| {
                let urls = [self.member(*other).flags.peer_url()];
                members.iter().any(|member| member.peer_urls == urls)
            };
            lists.insert(at, (0..MACHINES).filter(is_listed).collect());
        }
        let fresh =
            (0..MACHINES).filter(|&at| self.machines[at].directory.cluster.is_none()).collect();
        let starts = self.machines.iter_mut().map(|machine| machine.starts().to_vec()).collect();
        Ok(End { serving, is_whole, lost, lists, fresh, starts })
    }
}
