//! Random schedules in which leaders change, and deposed leaders keep acting. No lease may end before its length is
//! over, counted from the time at which its owner sent the last successful request.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use oarlock_kv::{
    Answer, Lessor, Renewal, Store, command,
    pb::{Grant, command::Op},
};

const SECOND: Duration = Duration::from_secs(1);

/// A process that takes itself for the leader.
struct Leader {
    lessor: Lessor,
    /// The renewals that a quorum confirmed while this process led: each lease, and when its request was sent.
    confirmed: VecDeque<(i64, Duration)>,
}

struct World {
    rng: fastrand::Rng,
    now: Duration,
    store: Store,
    /// The last one is the leader.
    leaders: Vec<Leader>,
    /// The leader's entries that are not committed.
    log: VecDeque<Bytes>,
    /// Until when each lease's owner counts on it.
    counted_on: BTreeMap<i64, Duration>,
    /// When each lease ended.
    ended: BTreeMap<i64, Duration>,
    renewed: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: fastrand::Rng::with_seed(seed),
            now: Duration::ZERO,
            store: Store::default(),
            leaders: Vec::new(),
            log: VecDeque::new(),
            counted_on: BTreeMap::new(),
            ended: BTreeMap::new(),
            renewed: 0,
        };
        world.elect();
        world
    }

    fn term(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// The next leader has some of the former one's entries. It begins when it has applied them, and the first entry of
    /// its term.
    fn elect(&mut self) {
        let kept = self.rng.usize(0..=self.log.len());
        let lost = self.log.split_off(kept);
        while let Some(entry) = self.log.pop_front() {
            self.apply(entry, self.term());
        }
        let lessor = Lessor::new(self.term() + 1, self.store.leases(), self.now);
        self.leaders.push(Leader { lessor, confirmed: VecDeque::new() });
        // Callers propose some of the lost entries again.
        self.log = lost.into_iter().filter(|_| self.rng.bool()).collect();
    }

    /// Applies an entry that was appended in `term`.
    fn apply(&mut self, entry: Bytes, term: u64) {
        let op = command::decode(entry, self.store.level(), term).expect("a command");
        let Ok(op) = op else { return };
        if self.store.apply(&op, Answer::Unwanted).is_err() {
            return;
        }
        let leader = self.leaders.last_mut().expect("there is one");
        match &op {
            Op::Grant(grant) => leader.lessor.grant(grant, self.now),
            Op::Revoke(revoke) => {
                leader.lessor.end(revoke.id);
                self.ended.insert(revoke.id, self.now);
                self.check(revoke.id);
            }
            _ => unreachable!("nobody writes anything else"),
        }
    }

    fn check(&self, id: i64) {
        let (ended, counted_on) = (self.ended.get(&id), self.counted_on.get(&id));
        if let (Some(ended), Some(until)) = (ended, counted_on) {
            assert!(ended >= until, "lease {id} ended at {ended:?}, not after {until:?}");
        }
    }

    fn step(&mut self) {
        let at = self.rng.usize(0..self.leaders.len());
        // Steps go to the most recent leaders.
        let at = at.max(self.leaders.len().saturating_sub(2 + self.rng.usize(0..2)));

        match self.rng.u8(0..16) {
            0 if self.rng.u8(0..4) == 0 => self.elect(),
            0..=4 => self.now += Duration::from_millis(self.rng.u64(0..700)),
            5 => {
                let grant = Grant { id: self.counted_on.len() as i64 + 1, ttl: self.rng.i64(1..5) };
                self.counted_on.insert(grant.id, self.now + SECOND * grant.ttl as u32);
                self.apply(command::encode(Op::Grant(grant)).expect("a command"), self.term());
            }
            6..=8 => {
                // Only the leader gets through the round. Its answer may leave much later.
                let id = self.rng.i64(0..self.counted_on.len() as i64 + 1);
                let leader = self.leaders.last_mut().expect("there is one");
                leader.confirmed.push_back((id, self.now));
            }
            9..=11 => {
                let leader = &mut self.leaders[at];
                let Some((id, sent)) = leader.confirmed.pop_front() else { return };
                if let Renewal::Renewed(ttl) = leader.lessor.renew(id, self.now) {
                    let until = self.counted_on.get_mut(&id).expect("it was granted");
                    *until = (*until).max(sent + SECOND * ttl as u32);
                    self.renewed += 1;
                    self.check(id);
                }
            }
            12 | 13 => {
                let lessor = &mut self.leaders[at].lessor;
                if let Some(id) = lessor.next_due(self.now) {
                    // A former leader's proposal may be passed on to the present one.
                    self.log.push_back(lessor.revocation(id));
                }
            }
            _ => {
                if let Some(entry) = self.log.pop_front() {
                    self.apply(entry, self.term());
                }
            }
        }
    }
}

#[test]
fn no_lease_ends_early_whoever_takes_itself_for_the_leader() {
    let (mut ended, mut renewed, mut terms) = (0, 0, 0);
    for seed in oarlock_ports::seeds::range(500) {
        let mut world = World::new(seed);
        for _ in 0..1000 {
            world.step();
        }
        ended += world.ended.len();
        renewed += world.renewed;
        terms += world.leaders.len();
    }
    assert!(ended > 1000 && renewed > 1000 && terms > 1000, "{ended}, {renewed}, {terms}");
}
