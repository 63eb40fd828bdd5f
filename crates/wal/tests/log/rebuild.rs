//! A repair keeps what an intact snapshot holds, and reports whatever else it may lose (W14).

use std::assert_matches;
use std::ops::Range;

use fastrand::Rng;
use oarlock_wal::repair::{ApplyOptions, Doubt, Plan, Remedy, RepairError, Severity};
use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Batch, Content, Entry, HardState, Lsn, Record, SnapshotMark, Wal};

use crate::util::{
    DIR, ENTRY_HEADER, FRAME_HEADER, FRAMES_START, Model, OwnedBatch, SECTOR, all_entries, append,
    end_of, full_segment, options, reopen, segment, sized_entries, small_entries,
};

/// A closed log with these batches.
fn written(batches: &[Batch<'_>]) -> SimDisk {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"me").expect("creates");
    log.prepare().expect("prepares");
    for batch in batches {
        log.wait(log.append_replacing(batch).expect("appends")).expect("syncs");
    }
    log.close().expect("closes");
    disk
}

fn frames(disk: &SimDisk) -> Vec<Record> {
    let records = options(disk).dump(DIR).expect("a log").map(|record| record.expect("intact"));
    let is_frame = |record: &Record| {
        !matches!(record.content, Content::Segment { .. } | Content::Footer { .. })
    };
    records.filter(is_frame).collect()
}

fn bytes_of(frame: &Record) -> Range<usize> {
    frame.lsn.offset() as usize..frame.lsn.offset() as usize + frame.len as usize
}

fn erase(disk: &SimDisk, frame: &Record) {
    disk.tamper(segment(frame.lsn.segment().0), |bytes| bytes[bytes_of(frame)].fill(0));
}

/// Repairs and opens the log. Exactly the plans with a severity need a confirmation.
fn repaired(disk: &SimDisk, intact: &[SnapshotMark]) -> (Plan, Wal) {
    let plan = options(disk).plan_repair_with(DIR, intact).expect("a plan");
    let is_lossy = plan.severity() > Severity::Nothing;
    if is_lossy {
        assert_matches!(plan.apply(&ApplyOptions::new()), Err(RepairError::Loss { .. }));
    }
    let done = plan.apply(&ApplyOptions::new().accept_loss(is_lossy));
    done.unwrap_or_else(|error| panic!("W14: {error:?}: {plan}"));
    (plan, reopen(disk).expect("opens"))
}

fn doubts(plan: &Plan) -> &[Doubt] {
    let Remedy::Rebuild(rebuild) = &plan.remedy else { panic!("W14: {plan}") };
    &rebuild.doubts
}

fn mark(index: u64, term: u64) -> SnapshotMark {
    SnapshotMark::new(index, term, "conf")
}

/// The log of a member, with elections, overwrites and snapshots.
struct History {
    disk: SimDisk,
    /// The state after each batch.
    states: Vec<Model>,
    /// The end of the last batch after which the log had nothing beyond the newest snapshot.
    covered: Lsn,
}

impl History {
    fn new(random: &mut Rng) -> Self {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"me").expect("creates");
        let hard_state = HardState::new(1, 1, 0);
        append(&log, &Batch::hard_state(hard_state));
        let mut model = Model { metadata: "me".into(), hard_state, ..Model::default() };
        let (mut states, mut ends) = (vec![model.clone()], vec![end_of(&log)]);
        let steps = random.usize(10..60);
        while states.len() < steps || model.mark.is_none() {
            let batch = Self::next_batch(&model, random);
            if let Some(first) = batch.entries.first().filter(|_| random.bool()) {
                let _ticket = log.truncate(first.index).expect("not committed");
            }
            append(&log, &batch.as_batch());
            model.apply(&batch);
            if let Some(mark) = batch.compact.filter(|_| random.bool()) {
                log.release(mark.index).expect("covered");
            }
            states.push(model.clone());
            ends.push(end_of(&log));
        }
        log.close().expect("closes");
        let snapshot = model.mark.expect("taken").index;
        let covered = states.iter().rposition(|state| state.last < snapshot).expect("the first");
        Self { disk, states, covered: ends[covered] }
    }

    fn next_batch(model: &Model, random: &mut Rng) -> OwnedBatch {
        let (mut batch, mut state) = (OwnedBatch::default(), model.hard_state);
        let mut first = model.last + 1;
        let choice = random.u8(..24);
        if choice < 4 {
            (state.term, state.vote) = (state.term + 1, random.u64(1..4));
            first = random.u64(state.commit + 1..=first);
        }
        match (choice, model.entries.get(&state.commit)) {
            (0, _) => {
                state.commit = first + random.u64(..5);
                batch.install = Some(mark(state.commit, state.term));
            }
            (4 | 5, Some(entry)) => batch.compact = Some(mark(entry.index, entry.term)),
            (6, _) => batch.metadata = Some(random.u64(..).to_string().into()),
            (7..12, _) => state.commit = random.u64(state.commit..=model.last),
            _ => {
                let indexes = first..first + random.u64(1..6);
                batch.entries = sized_entries(indexes, state.term, random.usize(..700));
            }
        }
        // As in the log of a node, a mark repeats the metadata and the hard state.
        let has_mark = batch.install.is_some() || batch.compact.is_some();
        batch.hard_state = (has_mark || state != model.hard_state).then_some(state);
        batch.metadata = batch.metadata.or(has_mark.then(|| model.metadata.clone()));
        batch
    }
}

/// Damages one of the `frames`, but nothing from `limit` on.
fn damage(disk: &SimDisk, frames: &[Record], limit: Lsn, random: &mut Rng) {
    let frame = random.choice(frames).expect("a frame");
    let at = random.usize(bytes_of(frame));
    disk.tamper(segment(frame.lsn.segment().0), |bytes| {
        let limit = limit.min(Lsn::new(frame.lsn.segment(), bytes.len() as u32)).offset() as usize;
        let sector = at / SECTOR * SECTOR;
        match random.u8(..5) {
            0 => bytes[at] ^= 1 << random.u8(..8),
            1 => bytes[bytes_of(frame).start + random.usize(..FRAME_HEADER)] ^= 0x40,
            2 => bytes[bytes_of(frame)].fill(0),
            3 => bytes[sector..limit.min(sector + SECTOR)].fill(0),
            _ => random.fill(&mut bytes[sector..limit.min(sector + 3 * SECTOR)]),
        }
    });
}

fn seeds() -> Range<u64> {
    0..if std::env::var_os("OARLOCK_LONG").is_some() { 2000 } else { 150 }
}

#[test]
fn any_damage_before_the_snapshot_is_repaired_without_loss() {
    let mut rebuilt = 0;
    for seed in seeds() {
        let random = &mut Rng::with_seed(seed);
        let History { disk, mut states, covered } = History::new(random);
        let mut frames = frames(&disk);
        frames.retain(|frame| frame.lsn < covered);
        for _ in 0..random.usize(1..5).min(frames.len()) {
            damage(&disk, &frames, covered, random);
        }
        let mut model = states.pop().expect("written");
        let (plan, log) = repaired(&disk, model.mark.as_slice());
        model.released = model.mark.as_ref().expect("taken").index + 1;
        assert_eq!(plan.severity(), Severity::Nothing, "W14: seed {seed}: {plan}");
        assert_eq!(model.difference(&log), None, "W14: seed {seed}: {plan}");
        rebuilt += usize::from(matches!(plan.remedy, Remedy::Rebuild(_)));

        let next = OwnedBatch::of(full_segment(model.last + 1, model.hard_state.term));
        append(&log, &next.as_batch());
        model.apply(&next);
        let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
        assert_eq!(model.difference(&log), None, "seed {seed}");
    }
    assert!(rebuilt > 50, "{rebuilt}");
}

#[test]
fn damage_anywhere_keeps_the_snapshot_and_loses_nothing_silently() {
    let mut lossy = 0;
    for seed in seeds() {
        let random = &mut Rng::with_seed(seed);
        let History { disk, states, .. } = History::new(random);
        let model = states.last().expect("written");
        let (frames, mark) = (frames(&disk), model.mark.clone().expect("taken"));
        for _ in 0..random.usize(1..5) {
            damage(&disk, &frames, Lsn::new(oarlock_wal::SegmentId(u32::MAX), 0), random);
        }
        let is_metadata_left = options(&disk).dump(DIR).expect("a log").flatten().any(|record| {
            matches!(record.content, Content::Metadata { .. } | Content::Checkpoint { .. })
        });
        if !is_metadata_left {
            let plan = options(&disk).plan_repair_with(DIR, &[mark]).expect("a plan");
            assert_eq!(plan.remedy, Remedy::None, "seed {seed}");
            continue;
        }
        let (plan, log) = repaired(&disk, model.mark.as_slice());
        let context = format!("W14: seed {seed}: {plan}");
        assert_eq!(log.snapshot(), model.mark, "{context}");

        let (state, last) = (log.hard_state(), log.last_index());
        let kept = log.entries(mark.index + 1..last + 1, u64::MAX).expect("reads");
        let holds = |model: &Model, entry: &Entry| model.entries.get(&entry.index) == Some(entry);
        let existed = states.iter().any(|earlier| kept.iter().all(|entry| holds(earlier, entry)));
        let mut committed = kept.iter().filter(|entry| entry.index <= state.commit);
        assert!(existed && committed.all(|entry| holds(model, entry)), "{context}");
        assert!(state.commit <= last && state.term >= log.term(last).expect("held"), "{context}");

        let HardState { term, vote, .. } = model.hard_state;
        let has_all = last == model.last && kept.iter().all(|entry| holds(model, entry));
        for (part, is_kept) in [
            (Doubt::Entries, has_all),
            (Doubt::HardState, (state.term, state.vote) == (term, vote)),
            (Doubt::Metadata, log.metadata() == model.metadata),
        ] {
            let is_named =
                || matches!(plan.remedy, Remedy::Cut(_)) || doubts(&plan).contains(&part);
            assert!(
                is_kept || plan.severity() > Severity::Nothing && is_named(),
                "{part:?}, {context}"
            );
        }
        lossy += usize::from(!has_all && matches!(plan.remedy, Remedy::Rebuild(_)));
    }
    assert!(lossy > 10, "{lossy}");
}

#[test]
fn entries_are_kept_from_a_frame_whose_beginning_is_destroyed() {
    let (entries, state) = (sized_entries(1..=6, 1, 48), HardState::new(1, 1, 6));
    let compact = Batch::compact(mark(3, 1)).with_metadata("me").with_hard_state(state);
    let disk = written(&[Batch::of(&entries), compact]);
    let end = bytes_of(&frames(&disk)[1]).start + FRAME_HEADER + 3 * (ENTRY_HEADER + 48);
    for start in (FRAMES_START..end).step_by(4).chain([0]) {
        let disk = disk.fork();
        disk.tamper(segment(1), |bytes| bytes[start..end].fill(0));
        let (plan, log) = repaired(&disk, &[mark(3, 1)]);
        assert_eq!((&all_entries(&log)[..], log.hard_state()), (&entries[3..], state), "{plan}");
        // Without the segment's head, nothing proves where the log ended.
        assert_eq!(plan.severity() > Severity::Nothing, start == 0, "{plan}");
    }
}

#[test]
fn a_damaged_mark_costs_no_entry() {
    let entries = small_entries(1..=9, 1);
    let disk = written(&[
        Batch::of(&entries[..6]).with_hard_state(HardState::new(1, 1, 4)),
        Batch::compact(mark(4, 1)),
        Batch::of(&entries[6..]),
    ]);
    let frame = bytes_of(&frames(&disk)[3]);
    for at in frame.clone() {
        let disk = disk.fork();
        disk.tamper(segment(1), |bytes| bytes[at] ^= 1);
        let (plan, log) = repaired(&disk, &[mark(4, 1)]);
        assert_eq!((log.snapshot(), &all_entries(&log)[..]), (Some(mark(4, 1)), &entries[4..]));
        assert_eq!(doubts(&plan).is_empty(), at >= frame.start + FRAME_HEADER, "{plan}");
    }
}

#[test]
fn a_vote_that_may_be_lost_needs_a_confirmation() {
    let entries = small_entries(1..=4, 2);
    let disk = written(&[
        Batch::hard_state(HardState::new(2, 0, 0)),
        Batch::hard_state(HardState::new(2, 3, 0)),
        Batch::of(&entries).with_metadata("me").with_compact(mark(2, 2)),
    ]);

    for (frame, expected) in [(1, &[][..]), (2, &[Doubt::HardState])] {
        for at in bytes_of(&frames(&disk)[frame]) {
            let disk = disk.fork();
            disk.tamper(segment(1), |bytes| bytes[at] ^= 1);
            let (plan, log) = repaired(&disk, &[mark(2, 2)]);
            assert_eq!((doubts(&plan), &all_entries(&log)[..]), (expected, &entries[2..]), "W14");
            assert_eq!(
                plan.to_string().contains("a newer term or vote"),
                log.hard_state().vote != 3
            );
        }
    }
}

#[test]
fn entries_are_not_joined_across_a_lost_overwrite() {
    // An owner that keeps no hard state may give all entries one term.
    for (term, hard_state) in [(2, Some(HardState::new(2, 1, 2))), (1, None)] {
        let (old, new) = (small_entries(1..=5, 1), sized_entries(4..=7, term, 9));
        let disk = written(&[
            Batch { hard_state, ..Batch::of(&old) },
            Batch::of(&new[..2]),
            Batch::of(&new[2..]).with_compact(mark(2, 1)),
        ]);
        erase(&disk, frames(&disk).iter().nth_back(2).expect("the overwrite"));
        let (plan, log) = repaired(&disk, &[mark(2, 1)]);
        assert_eq!(all_entries(&log), old[2..], "W14: {plan}");
        assert!(plan.to_string().contains("lost: entries 6 to 7"), "{plan}");
    }
}

#[test]
fn a_damaged_snapshot_and_one_of_another_history_are_not_relied_on() {
    let entries = small_entries(1..=9, 1);
    let disk = written(&[
        Batch::of(&entries[..1]),
        Batch::of(&entries[1..6]).with_compact(mark(3, 1)),
        Batch::of(&entries[6..]).with_compact(mark(7, 1)),
    ]);
    erase(&disk, &frames(&disk)[1]);
    let (_, log) = repaired(&disk.fork(), &[mark(3, 1), mark(8, 2), mark(20, 1)]);
    assert_eq!((log.snapshot(), &all_entries(&log)[..]), (Some(mark(3, 1)), &entries[3..]));
    let (plan, _) = repaired(&disk, &[]);
    assert_eq!((plan.relies_on(), plan.severity()), (None, Severity::Committed));
}

#[test]
fn a_rebuilt_log_has_nothing_of_a_torn_batch() {
    let entries = small_entries(1..=6, 1);
    let disk = written(&[Batch::of(&entries[..4]), Batch::compact(mark(2, 1))]);
    let log = reopen(&disk).expect("opens");
    let torn = Batch::of(&entries[4..]).with_hard_state(HardState::new(1, 1, 6));
    let _ticket = log.append(&torn).expect("appends");
    let disk = disk.fork();
    let frames = frames(&disk);
    erase(&disk, frames.last().expect("the hard state"));
    disk.tamper(segment(1), |bytes| bytes[bytes_of(&frames[1]).start + FRAME_HEADER] ^= 1);
    let (plan, log) = repaired(&disk, &[mark(2, 1)]);
    assert_eq!((plan.severity(), &all_entries(&log)[..]), (Severity::Nothing, &entries[2..4]));
}

/// A log of nine entries with this metadata and the mark `(5, 1)`. The frame of the first entry is lost.
fn damaged_below_the_mark(metadata: &str, conf: &'static str) -> SimDisk {
    let (disk, entries) = (SimDisk::new(), small_entries(1..=9, 1));
    let log = options(&disk).create(DIR, metadata.as_bytes()).expect("creates");
    append(&log, &Batch::of(&entries[..1]));
    append(&log, &Batch::of(&entries[1..]).with_compact(SnapshotMark::new(5, 1, conf)));
    log.close().expect("closes");
    erase(&disk, &frames(&disk)[1]);
    disk
}

#[test]
fn a_log_without_metadata_is_rebuilt_from_a_given_snapshot() {
    let disk = damaged_below_the_mark("", "conf");
    let unchecked = options(&disk).plan_repair(DIR).expect("a plan");
    let (plan, log) = repaired(&disk, &[mark(5, 1)]);
    assert_eq!((plan.remedy, log.last_index()), (unchecked.remedy, 9), "W14");
}

#[test]
fn metadata_that_resembles_openrafts_does_not_vouch_for_a_snapshot() {
    for (metadata, conf) in [
        (r#"{"vote":1,"term":1}"#, "conf"),
        (r#"{"vote":1,"committed":null}"#, "conf"),
        (r#"{"vote":null,"committed":5}"#, "conf"),
        (r#"{"vote":{"term":1,"committed":true}}"#, "conf"),
        (r#"{"vote":{"term":1},"committed":{"term":1,"index":5}}"#, "conf"),
        (r#"{"vote":null,"committed":null}"#, ""),
    ] {
        let disk = damaged_below_the_mark(metadata, conf);
        let (plan, _) = repaired(&disk.fork(), &[]);
        assert_eq!(
            (plan.relies_on(), plan.severity()),
            (None, Severity::Committed),
            "W14: {metadata}"
        );
        assert_eq!(repaired(&disk, &[mark(5, 1)]).1.last_index(), 9, "W14: {metadata}");
    }
}
