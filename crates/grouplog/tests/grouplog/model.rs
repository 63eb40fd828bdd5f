//! A random workload on several groups, and a reference model of its result.

use std::collections::BTreeMap;

use oarlock_grouplog::{
    Error, GroupLog, GroupStore, LogBatch, LogError, LogState, LogStore,
    logstore::testing::{hard_state, mark},
    raft::eraftpb::Entry,
    wal,
};

use crate::{all, entry};

/// Group 1 never compacts, and group 2 rarely; the others compact often, so that segments are freed.
const GROUPS: u64 = 6;

/// The model of a group. One without a state is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Member {
    id: u64,
    log: Option<(LogState, Vec<Entry>)>,
}

pub(crate) type Model = BTreeMap<u64, Member>;

/// Reads the whole content of `log`.
pub(crate) fn contents(log: &GroupLog) -> Result<Model, LogError> {
    let mut found = Model::new();
    for group in 1..=GROUPS {
        match log.open_group(group) {
            Ok(store) => {
                let (state, entries) = (store.state()?, all(&store)?);
                for entry in &entries {
                    assert_eq!(store.reader().term(entry.index)?, entry.term);
                }
                found.insert(group, Member { id: store.member(), log: Some((state, entries)) });
            }
            Err(Error::Removed { member, .. }) => {
                found.insert(group, Member { id: member, log: None });
            }
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

pub(crate) struct Workload {
    pub(crate) random: fastrand::Rng,
    /// The model after each change that may be durable.
    pub(crate) history: Vec<Model>,
    /// The position in `history` that the last successful sync has covered.
    pub(crate) acknowledged: usize,
}

impl Workload {
    pub(crate) fn new(seed: u64, start: Model) -> Self {
        Self { random: fastrand::Rng::with_seed(seed), history: vec![start], acknowledged: 0 }
    }

    pub(crate) fn model(&self) -> &Model {
        self.history.last().expect("never empty")
    }

    /// One change, sync, or slice of a sweep.
    pub(crate) fn step(&mut self, log: &GroupLog) -> Result<(), LogError> {
        let (group, mut model) = (self.random.u64(1..=GROUPS), self.model().clone());
        let member = model.entry(group).or_insert(Member { id: 0, log: None });

        match (self.random.u8(0..100), &mut member.log) {
            (0..15, _) => {
                log.sync()?;
                self.acknowledged = self.history.len() - 1;
                return Ok(());
            }
            (15..30, _) => return Ok(log.sweep().map(drop)?),
            (30..35, _) => {
                let maintained = log.wal().finish_segment().and_then(|_| log.wal().idle());
                return Ok(maintained.map(drop)?);
            }
            (_, None) => {
                *member = Member { id: member.id + 1, log: Some((LogState::empty(), Vec::new())) };
                log.create_group(group, member.id)?;
            }
            (35..38, Some(_)) if group > 2 => {
                let removed = log.remove_group(group);
                if log.open_group(group).is_err() {
                    member.log = None;
                    self.history.push(model);
                }
                removed?;
                self.acknowledged = self.history.len() - 1;
                return Ok(());
            }
            (38..55, Some((state, entries))) if group > 1 => {
                let covered = state.snapshot_index() + 1;
                let before = if group == 2 { self.random.u64(..=covered) } else { covered };
                log.open_group(group)?.release(before)?;
                state.first_index = state.first_index.max(before);
                entries.retain(|entry| entry.index >= before);
            }
            (_, Some((state, entries))) => self.append(log.open_group(group)?, state, entries)?,
        }

        self.history.push(model);
        Ok(())
    }

    fn append(
        &mut self,
        mut store: GroupStore,
        state: &mut LogState,
        held: &mut Vec<Entry>,
    ) -> Result<(), LogError> {
        let (random, group) = (&mut self.random, store.group());
        let (mut term, mut commit) = (state.hard_state.term.max(1), state.hard_state.commit);
        let mut first = state.last_index + 1;
        let mut batch = LogBatch::default();

        match random.u8(0..12) {
            0 if group > 2 => {
                (term, commit) = (term + 1, commit + random.u64(1..9));
                (batch.install, first) = (Some(mark(commit, term)), commit + 1);
                held.clear();
            }
            1 | 2 => (term, first) = (term + 1, random.u64(commit + 1..=first)),
            3 => batch.metadata = Some(vec![random.u8(..); random.usize(..40)].into()),
            _ => {}
        }

        let longest = if group <= 2 { 60 } else { 2500 };
        let mut entries = Vec::new();
        for index in first..first + random.u64(1..5) {
            term += u64::from(random.u8(0..10) == 0);
            entries.push(entry(group, index, term, random.usize(..longest)));
        }
        held.retain(|entry| entry.index < first);
        held.extend(entries.iter().cloned());

        commit = random.u64(commit..first + entries.len() as u64);
        if group > 2 || (group == 2 && random.u8(0..8) == 0) {
            batch.compact =
                held.iter().find(|it| it.index == commit).map(|it| mark(it.index, it.term));
        }

        let batch = LogBatch {
            entries: &entries,
            hard_state: Some(hard_state(term, group, commit)),
            ..batch
        };
        store.append(&batch)?;
        *state = state.after(&batch)?;
        Ok(())
    }
}

pub(crate) fn is_full(error: &LogError) -> bool {
    matches!(error, LogError::NoSpace { .. })
}

/// Seeds for the tests; more with `OARLOCK_LONG`.
pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    0..if std::env::var_os("OARLOCK_LONG").is_some() { 20 * count } else { count }
}

#[test]
fn random_work_reads_back_across_sweeps_restarts_and_power_cuts() {
    for seed in seeds(6) {
        let mut disk = wal::testing::SimDisk::new();
        let (mut log, mut work) = (crate::create(&disk), Workload::new(seed, Model::new()));
        let mut sweeps = 0;

        for step in 0..2500 {
            work.step(&log).unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error:?}"));
            if step % 25 == 0 {
                assert_eq!(
                    contents(&log).expect("readable"),
                    *work.model(),
                    "G2: seed {seed}, step {step}"
                );
            }

            if work.random.u8(0..150) == 0 {
                sweeps += log.stats().sweeps;
                let outcomes = disk.outcomes(2);
                disk = disk.reboot(work.random.choice(outcomes).expect("some"));
                let opened = crate::options(&disk).open(crate::DIR);
                log = opened
                    .unwrap_or_else(|error| panic!("G3: seed {seed}, step {step}: {error:?}"));

                let found =
                    contents(&log).unwrap_or_else(|error| panic!("G3: seed {seed}: {error:?}"));
                assert!(
                    work.history[work.acknowledged..].contains(&found),
                    "G1: seed {seed}, step {step}"
                );
                (work.history, work.acknowledged) = (vec![found], 0);
            }
        }

        assert!(sweeps > 10, "seed {seed}: only {sweeps} sweeps");
    }
}
