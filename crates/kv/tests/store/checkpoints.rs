//! A new leader adds at most 30 s to a lease, and takes nothing from it.

use std::{collections::BTreeMap, io::Cursor, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use oarlock_kv::{
    Answer, Lessor, Level, Refusal, Rejection, Renewal, Store,
    backup::{self, Checksum, Origin, UsersPolicy},
    command::{self, Entry},
    pb::{AlarmChange, AlarmMember, AlarmType, Grant, Revoke, command::Op},
};

const SECOND: Duration = Duration::from_secs(1);

/// A store with its leader, on a clock that the test moves.
pub(crate) struct Leader {
    pub(crate) store: Store,
    lessor: Lessor,
    now: Duration,
    max_bytes: usize,
    /// The checkpoints that were applied.
    pub(crate) log: Vec<Bytes>,
}

impl Leader {
    pub(crate) fn new() -> Self {
        let mut lessor = Lessor::new(1, [], Duration::ZERO);
        lessor.enable_checkpoints();
        let store = Store::new(Level::LeaseCheckpoints);
        Self { store, lessor, now: Duration::ZERO, max_bytes: usize::MAX, log: Vec::new() }
    }

    /// Begins the next term, from an image of the store.
    fn restart(&mut self, records: bool) {
        let mut image = Vec::new();
        self.store.write_image(0, &mut image).expect("memory");
        self.store = Store::read_image(&mut &image[..]).expect("whole").0;
        self.lessor = Lessor::new(self.lessor.term() + 1, self.store.leases(), self.now);
        if records {
            self.lessor.enable_checkpoints();
        }
    }

    pub(crate) fn grant(&mut self, id: i64, ttl: i64) {
        let grant = Grant { id, ttl };
        self.store.apply(&Op::Grant(grant), Answer::Unwanted).expect("a new lease");
        self.lessor.grant(&grant, self.now);
    }

    fn revoke(&mut self, id: i64) {
        self.store.apply(&Op::Revoke(Revoke { id }), Answer::Unwanted).expect("it is there");
        self.lessor.end(id);
    }

    fn next(&mut self) -> Option<Bytes> {
        self.lessor.next_checkpoint(self.store.lease_clock(), self.now, self.max_bytes)
    }

    fn apply(&mut self, entry: Bytes) -> Result<(), Rejection> {
        let decoded = Entry::decode(entry.clone(), self.store.level(), self.lessor.term());
        self.store.apply_entry(&decoded.expect("an entry")?, Answer::Unwanted)?;
        self.lessor.checkpoint_applied();
        self.log.push(entry);
        Ok(())
    }

    fn flush(&mut self) {
        while let Some(entry) = self.next() {
            self.apply(entry).expect("of this term");
        }
    }

    pub(crate) fn pass(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += SECOND;
            self.flush();
        }
    }

    pub(crate) fn renew(&mut self, id: i64) -> Renewal {
        self.lessor.renew(id, self.now)
    }

    fn left(&self, id: i64) -> Duration {
        self.lessor.left(id, self.now).expect("it is there")
    }
}

/// Leases are granted, renewed and revoked with checkpoints in flight, of which a restart keeps some.
#[test]
fn a_new_leader_adds_at_most_30_seconds_and_takes_none() {
    let mut shortened = 0;
    for seed in 0..100 {
        let (mut rng, mut leader) = (Rng::with_seed(seed), Leader::new());
        let (mut promised, mut in_flight) = (BTreeMap::new(), None);
        // The bound holds only while all leaders record.
        let is_mixed = seed % 4 == 0;

        for _ in 0..1500 {
            leader.now += Duration::from_nanos(rng.u64(..1_000_000_000));
            if let Some(entry) = in_flight.take() {
                leader.apply(entry).expect("of this term");
            }
            in_flight = leader.next();

            let (id, now) = (rng.i64(1..8), leader.now);
            match (rng.u8(..60), leader.store.lease(id)) {
                (0..5, Some(_)) => {
                    if let Renewal::Renewed(ttl) = leader.renew(id) {
                        promised.insert(id, now + SECOND * ttl as u32);
                    }
                }
                (5..8, lease) => {
                    lease.inspect(|_| leader.revoke(id));
                    let ttl = [10, 31, 60, 600][rng.usize(..4)];
                    leader.grant(id, ttl.into());
                    promised.insert(id, now + SECOND * ttl);
                }
                (8, _) => {
                    if let Some(entry) = in_flight.take().filter(|_| rng.bool()) {
                        leader.apply(entry).expect("of this term");
                    }
                    let before: Vec<_> = promised.keys().map(|id| leader.left(*id)).collect();
                    leader.restart(!is_mixed || rng.bool());

                    for ((id, end), before) in promised.iter().zip(before) {
                        let (left, lease) = (leader.left(*id), leader.store.lease(*id));
                        let length = SECOND * lease.expect("it is there").ttl as u32;
                        let story = format!("seed {seed}, lease {id}: {before:?}, then {left:?}");
                        assert!(now + left >= *end, "T8: shortened: {story}");
                        assert!(left >= length.min(SECOND * 30), "T8: no time to renew: {story}");
                        assert!(is_mixed || left <= before + SECOND * 30, "T8: prolonged: {story}");
                        shortened += u32::from(left < length);
                    }
                }
                _ => {}
            }
        }
    }

    assert!(shortened > 1000, "only {shortened} leases got less than their full length");
}

#[test]
fn short_leases_and_those_that_are_renewed_often_cost_no_entry() {
    let mut leader = Leader::new();
    leader.grant(1, 30);
    leader.grant(2, 60);
    for _ in 0..10 {
        leader.pass(21);
        assert_eq!(leader.renew(2), Renewal::Renewed(60));
    }
    assert_eq!(leader.log.len(), 0);
}

#[test]
fn many_leases_are_recorded_once_and_in_pieces() {
    let mut leader = Leader::new();
    for id in 1..=20_000 {
        leader.grant(id, 3600);
    }
    leader.pass(30);
    assert_eq!(std::mem::take(&mut leader.log).len(), 5);
    leader.pass(600);
    assert_eq!(leader.log.len(), 60);
    assert!(leader.log.iter().all(|entry| entry.len() < 40));
    leader.restart(true);
    assert_eq!([1, 20_000].map(|id| leader.left(id).as_secs()), [2978; 2]);

    for id in 1..=20_000 {
        leader.revoke(id);
    }
    leader.pass(60);
    assert_eq!(leader.log.len(), 60, "the clock advances for nobody");
}

#[test]
fn a_checkpoint_has_no_effect_in_another_term_or_below_its_level() {
    let mut leader = Leader::new();
    leader.grant(1, 600);
    leader.now += SECOND * 25;
    let entry = leader.next().expect("the lease has aged");
    assert_eq!(
        command::describe(entry.clone()),
        "lease checkpoint at 25000 ms, 1 recorded, 0 cleared"
    );
    let decoded = Entry::decode(entry.clone(), Level::Users, 1).expect("an entry").expect("term 1");
    let early = Store::new(Level::Users).apply_entry(&decoded, Answer::Unwanted);
    assert_eq!(early, Err(Refusal::LevelTooLow.into()));
    leader.restart(true);
    assert_eq!(leader.apply(entry), Err(Refusal::OtherTerm.into()));
}

#[test]
fn a_checkpoint_misses_a_later_lease_with_the_same_id() {
    let mut leader = Leader::new();
    leader.grant(1, 60);
    leader.now += SECOND * 25;
    let entry = leader.next().expect("the lease has aged");
    leader.revoke(1);
    leader.grant(1, 600);
    leader.apply(entry).expect("of this term");
    leader.restart(true);
    assert_eq!(leader.left(1), SECOND * 600, "T8: it has the former lease's end");
}

/// Otherwise no recorded lease could be renewed while the alarm is raised.
#[test]
fn alarms_refuse_no_checkpoint() {
    let mut leader = Leader::new();
    leader.grant(1, 600);
    leader.pass(30);
    for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
        let alarm = Some(AlarmMember { member_id: 1, alarm: kind.into() });
        let raise = Op::Alarm(AlarmChange { alarm, raised: true });
        leader.store.apply(&raise, Answer::Unwanted).expect("an alarm");
    }
    assert_eq!(leader.renew(1), Renewal::Checkpointed);
    leader.flush();
    assert_eq!(leader.renew(1), Renewal::Renewed(600));
}

/// The lease may have been renewed after the backup.
#[test]
fn a_restored_lease_has_its_full_length() {
    let mut leader = Leader::new();
    leader.grant(1, 600);
    let backup = |store: &Store| {
        let mut file = Cursor::new(Vec::new());
        store.write_backup(Origin::default(), &mut file).expect("memory");
        file.into_inner()
    };
    let (before, digest) = (backup(&leader.store), leader.store.digest());
    leader.pass(100);
    assert_ne!(leader.store.digest(), digest);
    assert!(backup(&leader.store) == before);
    let restored = backup::read(&&before[..], Checksum::Required, UsersPolicy::RefuseEnabled)
        .expect("whole")
        .store;
    assert_eq!(restored.lease(1).map(|lease| (lease.ttl, lease.remaining)), Some((600, None)));
}

/// An entry that the log refuses would keep every renewal of its leases waiting.
#[test]
fn checkpoints_fit_the_largest_entry_that_the_log_takes() {
    for max_bytes in [128, 1000] {
        let (mut leader, ids) = (Leader { max_bytes, ..Leader::new() }, i64::MIN..i64::MIN + 200);
        for id in ids.clone() {
            leader.grant(id, 9_000_000_000);
        }
        leader.pass(21);
        leader.now += SECOND;

        while let Some(entry) = leader.next() {
            assert!(entry.len() <= max_bytes, "{} bytes", entry.len());
            leader.apply(entry).expect("of this term");
            let recorded = leader.store.leases().filter(|it| it.remaining.is_some());
            for lease in recorded {
                leader.lessor.prolong(lease.id, leader.now);
            }
        }
        assert!(leader.log.len() > 8);
        assert!(
            ids.into_iter().all(|id| leader.lessor.renew(id, leader.now) != Renewal::Checkpointed)
        );
    }
}
