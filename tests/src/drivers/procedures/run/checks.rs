//! Writes and reads through the members, and records the harm that their answers show.

use super::{LONG_BOUND, PAUSE, Run, STEP_BOUND};
use crate::drivers::procedures::action::{name, names};
use crate::drivers::procedures::differences::Fact;
use crate::drivers::procedures::directory::{Event, Origin, View};
use crate::drivers::procedures::end::End;
use crate::drivers::procedures::harm::{Cause, Harm, Scene};
use crate::drivers::procedures::machine::{Machine, Site, System};
use crate::failure::ensure;
use crate::{Client, Failure, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

const PREFIX: &str = "key/";

/// A put that was sent. Each has a key of its own.
#[derive(Debug)]
pub(super) struct Put {
    step: usize,
    cluster: u64,
    origin: Origin,
    /// Whether it was acknowledged and not given up by a restore. A put that is part of a recorded harm does not count,
    /// or every healthy member would be blamed for it.
    must_last: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Read {
    Linearizable,
    Serializable,
}

fn view(site: &Site, client: &Client, read: Read) -> Option<View> {
    // Without a leader, a linearizable read would only time out.
    let status = client.status().ok().filter(|it| it.leader != 0 || read == Read::Serializable)?;
    let page = client.range(PREFIX, "\0", 0, read == Read::Serializable).ok()?;
    let members = client.members_serializable().ok()?;
    Some(View {
        cluster: status.cluster_id,
        id: status.id,
        members: members.iter().map(|it| (it.id, site.machine_at(&it.peer_urls))).collect(),
        keys: page.kvs.into_iter().map(|kv| kv.key).collect(),
    })
}

impl Run<'_> {
    /// Asks `machines` at the same time, and returns the answers of those that gave one.
    fn ask<T: Send>(
        &self,
        machines: &[usize],
        question: impl Fn(usize, &Machine) -> Option<T> + Sync,
    ) -> Outcome<BTreeMap<usize, T>> {
        std::thread::scope(|scope| {
            let question = &question;
            let spawn = |&at| scope.spawn(move || Some((at, question(at, &self.machines[at])?)));
            let threads: Vec<_> = machines.iter().map(spawn).collect();
            let answers = threads.into_iter().filter_map(|thread| thread.join().transpose());
            answers.map(|answer| answer.map_err(|_| Failure::new("a client panicked"))).collect()
        })
    }

    fn scene(&self, running: &[usize]) -> Scene<'_> {
        let directories = self.machines.iter().map(|machine| &machine.directory).collect();
        Scene { step: self.step, directories, running: running.to_vec() }
    }

    fn record(&mut self, harm: Harm) -> Outcome {
        self.note(format_args!("{harm}: {:?}", harm.cause))?;
        for earlier in &mut self.harms {
            earlier.complete_from(&harm);
        }
        self.harms.push(harm);
        Ok(())
    }

    /// The acknowledged keys that `view` lacks, the oldest first.
    fn missing(&self, view: &View) -> impl Iterator<Item = (&String, &Put)> {
        self.puts.iter().filter(|(key, put)| put.must_last && !view.keys.contains(*key))
    }

    /// A restore gives up what the earlier cluster has acknowledged since the backup.
    pub(super) fn give_up_writes_since(&mut self, backup: usize) {
        for put in self.puts.values_mut() {
            put.must_last &= put.step < backup || put.origin.step > Some(backup);
        }
    }

    /// Checks the `machines` that answer a linearizable read, and returns them.
    pub(super) fn read(&mut self, machines: &[usize]) -> Outcome<Vec<usize>> {
        let views =
            self.ask(machines, |_, machine| view(self.site, &machine.client, Read::Linearizable))?;
        self.check_ready(&views)?;
        Ok(views.into_keys().collect())
    }

    /// Checks the `machines` by their own state. Only those that pass their probe must have all keys.
    pub(super) fn read_locally(&mut self, machines: &[usize]) -> Outcome {
        let answers = self.ask(machines, |_, machine| {
            Some((machine.passes_probe(), view(self.site, &machine.client, Read::Serializable)?))
        })?;
        for (at, (is_ready, view)) in answers {
            if is_ready {
                self.check_ready(&[(at, view)].into())?;
            } else {
                self.check_no_foreign_keys(at, &view)?;
            }
        }
        Ok(())
    }

    /// Records a harm for each of these ready members that lacks a key.
    fn check_ready(&mut self, views: &BTreeMap<usize, View>) -> Outcome {
        self.note_witnesses();
        for (&at, view) in views {
            self.observe(at, view);
        }
        let running = self.running();
        for (&at, view) in views {
            let scene = self.scene(&running);
            let missing = self.missing(view).next();
            if let Some((key, put)) = missing {
                self.record(scene.missing_key(at, key, &put.origin))?;
            } else if self.machines[at].directory.origin.event == Event::EmptyStart {
                let first = Origin { step: Some(0), ..Origin::new(Event::FirstBootstrap) };
                self.machines[at].directory.origin =
                    scene.origin_of_cluster(at).cloned().unwrap_or(first);
            }
            self.check_no_foreign_keys(at, view)?;
        }
        Ok(())
    }

    /// Notes what a ready member's answer says of its directory.
    fn observe(&mut self, at: usize, view: &View) {
        let lacks_keys = self.missing(view).next().is_some();
        let directory = &mut self.machines[at].directory;
        let is_alone = view.members.len() == 1;
        let mut left = None;
        if let Some(rescue) = directory.rescue.take().filter(|_| is_alone && !directory.is_alone) {
            directory.set_origin(rescue);
            directory.facts.retain(|fact| *fact == Fact::ForcedBefore);
            left = directory.cluster();
            self.first_answers.insert(view.cluster, self.step);
        }
        directory.origin.has_served = true;
        directory.view = Some(view.clone());
        directory.is_alone = is_alone;
        directory.is_removed = false;
        directory.lacks_keys = lacks_keys;
        for machine in &mut self.machines {
            if left.is_some() && machine.directory.cluster() == left {
                machine.directory.facts.insert(Fact::LeftOut);
                machine.add_fact(Fact::LeftOut);
            }
        }
    }

    /// Checks that a member holds no key that another cluster took after its own had begun.
    fn check_no_foreign_keys(&mut self, at: usize, view: &View) -> Outcome {
        let mut begin = *self.first_answers.entry(view.cluster).or_insert(self.step);
        let directory = &self.machines[at].directory;
        let origin = directory.rescue.as_ref().unwrap_or(&directory.origin);
        if matches!(origin.event, Event::Restore | Event::Rescue(_)) {
            begin = begin.max(origin.step.unwrap_or(begin)); // an earlier cluster may have had the same id
        }
        let is_foreign = |put: &Put| put.cluster != view.cluster && put.step >= begin;
        let foreign: Vec<_> =
            view.keys.iter().filter(|key| self.puts.get(*key).is_some_and(is_foreign)).collect();
        ensure(self.system == System::Etcd || foreign.is_empty(), || {
            format!("{} holds keys of another cluster: {foreign:?}", name(at))
        })
    }

    /// Puts a new key through each of `machines` that is ready, and returns the acknowledged ones.
    fn put(&mut self, machines: &[usize]) -> Outcome<BTreeMap<usize, String>> {
        let ready = self.read(machines)?;
        let number = self.puts.len();
        let key = |at| format!("{PREFIX}{number:04}-{}", name(at));
        let acknowledged = self
            .ask(&ready, |at, machine| machine.client.put(&key(at), "v").ok().map(|_| key(at)))?;
        for at in ready {
            let machine = &mut self.machines[at];
            machine.has_served = true;
            let cluster = machine.directory.cluster().unwrap_or_default();
            let origin = machine.directory.origin.clone();
            self.puts.insert(key(at), Put { step: self.step, cluster, origin, must_last: false });
        }
        Ok(acknowledged)
    }

    /// Writes through every member, and repeats that while a harm lasts that has to end when two members meet.
    pub(super) fn write(&mut self) -> Outcome {
        let deadline = Instant::now() + LONG_BOUND;
        loop {
            let (known, is_late) = (self.harms.len(), Instant::now() >= deadline);
            self.write_once()?;
            let is_passing = |harm: &&Harm| matches!(harm.cause, Cause::UntilContact(_));
            match self.harms[known..].iter().find(is_passing) {
                Some(_) if self.system == System::Etcd => return Ok(()),
                Some(harm) if is_late => {
                    return self.record(Harm { cause: Cause::Detectable, ..harm.clone() });
                }
                Some(_) => std::thread::sleep(3 * PAUSE),
                None => return Ok(()),
            }
        }
    }

    fn write_once(&mut self) -> Outcome {
        let mut written = BTreeMap::new();
        let mut waiting = Vec::new();
        self.repeat(STEP_BOUND, |run| {
            waiting = run.running();
            waiting.retain(|at| !written.contains_key(at));
            written.extend(run.put(&waiting)?);
            waiting.retain(|at| !written.contains_key(at));
            Ok(waiting.clone())
        })?;
        self.serving = written.keys().copied().collect();
        self.note(format_args!("[{}] serve, [{}] do not", names(&self.serving), names(&waiting)))?;
        if self.system == System::Oarlock {
            self.read_locally(&waiting)?;
        }

        // After this read every serving member holds all keys, so that any of them can be rescued without a loss.
        let mut readers = self.read(&self.serving.clone())?;
        if self.system == System::Oarlock {
            // The cluster of a member that lacks older keys is already recorded.
            readers.retain(|&at| !self.machines[at].directory.lacks_keys);
        }
        let running = self.running();
        for (writer, key) in written {
            if self.machines[writer].directory.lacks_keys {
                continue;
            }
            let mut apart = readers.clone();
            apart.retain(|&reader| !self.machines[reader].directory.holds(&key));
            for &reader in &apart {
                self.record(self.scene(&running).two_clusters(writer, reader))?;
            }
            let must_last = apart.iter().all(|&at| self.machines[at].directory.lacks_keys);
            self.puts.entry(key).and_modify(|put| put.must_last = must_last);
        }
        Ok(())
    }

    /// The state after the last write.
    pub(super) fn end(&mut self) -> Outcome<End> {
        for machine in &mut self.machines {
            machine.has_exited()?;
        }
        let running = self.running();
        let mut serving = self.serving.clone();
        serving.retain(|at| running.contains(at));
        let views: Vec<_> =
            serving.iter().flat_map(|&at| &self.machines[at].directory.view).collect();
        let ids: BTreeSet<u64> = views.iter().map(|view| view.id).collect();
        let clusters: BTreeSet<u64> = views.iter().map(|view| view.cluster).collect();
        let is_whole = clusters.len() == 1
            && ids.len() == serving.len()
            && views.iter().all(|view| view.members.keys().eq(&ids));
        let lacks_keys =
            is_whole && serving.iter().any(|&at| self.machines[at].directory.lacks_keys);
        // Only Oarlock's lists explain a difference, and etcd lets the call time out until it is ready.
        let asked = if self.system == System::Oarlock { &running[..] } else { &[] };
        let lists = self.ask(asked, |_, machine| {
            let urls = machine.listed_urls()?;
            let listed = urls.iter().filter_map(|urls| self.site.machine_at(urls));
            Some(listed.collect::<BTreeSet<_>>().into_iter().collect())
        })?;
        let is_fresh = |at: &usize| self.machines[*at].directory.view.is_none();
        let fresh = (0..self.machines.len()).filter(is_fresh).collect();
        let starts = self.machines.iter_mut().map(|machine| machine.starts().to_vec()).collect();
        Ok(End { serving, is_whole, lacks_keys, lists, fresh, starts })
    }
}
