//! Version 1 of the format. The file is never rewritten: a new version gets one of its own.

use std::{fmt::Write, sync::Arc};

use oarlock_grouplog::{
    GroupLog, LogBatch, LogStore,
    logstore::{
        convert,
        testing::{hard_state, mark},
    },
    raft::eraftpb::EntryType,
    wal::{self, Batch, testing::SimDisk},
};

use crate::{DIR, SEGMENT, compact, create, entry, model::contents, options, push, sweep};

/// The start of replay, and then each record that is left: its number, kind, and bytes, with runs of dots as counts.
const GOLDEN: &str = include_str!("../golden/version-1.txt");

/// A log with every kind of record, and every part of a change.
fn sample() -> GroupLog {
    let log = create(&SimDisk::new());
    let [mut one, _, mut busy] =
        [1, 2, 3].map(|group| log.create_group(group, 300 + group).expect("new"));
    let mut change = convert::entry(8, 3, EntryType::EntryConfChangeV2, "change");
    change.set_context(convert::to_raft("context".into()));
    let mut joint = mark(6, 2);
    joint.conf_state.set_learners(vec![4]);
    joint.conf_state.set_voters_outgoing(vec![1, 5]);
    joint.conf_state.set_learners_next(vec![5]);
    joint.conf_state.auto_leave = true;
    let batch = LogBatch {
        metadata: Some(vec![b'.'; 3000].into()),
        install: Some(mark(5, 2)),
        entries: &[entry(1, 6, 2, 0), entry(1, 7, 2, 0), change],
        hard_state: Some(hard_state(3, 301, 7)),
        compact: Some(joint),
    };
    one.append(&batch).and_then(|()| one.release(7)).expect("no fault");
    log.remove_group(2).expect("no fault");
    while log.wal().first_index() == 1 {
        push(&mut busy, 4000).and_then(|()| compact(&mut busy)).expect("no fault");
        sweep(&log);
    }
    let mut two = log.create_group(2, 303).expect("a later member");
    two.append(&batch).and_then(|()| two.sync()).expect("no fault");
    log
}

fn dump(log: &wal::Wal) -> String {
    let mut text = format!("{}\n", log.snapshot().expect("swept").index + 1);
    for record in log.entries(log.first_index()..log.last_index() + 1, u64::MAX).expect("readable")
    {
        write!(text, "{} {}", record.index, record.kind).expect("in memory");
        for run in record.data.chunk_by(|one, next| (*one, *next) == (b'.', b'.')) {
            match run {
                [byte] => write!(text, " {byte:02x}"),
                dots => write!(text, " .{}", dots.len()),
            }
            .expect("in memory");
        }
        text.push('\n');
    }
    text
}

#[test]
fn written_records_match_the_golden_file() {
    // The record numbers, which also appear in tables, and the records of group 3 depend on when sweeps run.
    let stable = |text: &str| -> Vec<String> {
        let records = text.lines().filter_map(|line| Some(line.split_once(' ')?.1));
        let records = records.filter(|record| !record[2..].starts_with("03"));
        let cut = |record: &str| record.split(" 02 05 02 08 03 02 07").next().map(str::to_owned);
        let mut records: Vec<_> = records.filter_map(cut).collect();
        records.sort();
        records.dedup();
        records
    };
    let text = dump(sample().wal());
    assert_eq!(stable(&text), stable(GOLDEN), "\n{text}");
    let kinds: Vec<_> = stable(GOLDEN).iter().map(|record| record[..1].to_owned()).collect();
    assert!(["1", "2", "3", "4", "5", "6"].iter().all(|kind| kinds.iter().any(|it| it == kind)));
}

#[test]
fn a_version_1_log_opens_with_all_its_content() {
    let (start, lines) = GOLDEN.split_once('\n').expect("a first line");
    let record = |line: &str| {
        let mut words = line.split(' ');
        let mut number =
            || words.next().and_then(|word| word.parse::<u64>().ok()).expect("a number");
        let (index, kind) = (number(), number() as u8);
        let bytes = |word: &str| match word.strip_prefix('.') {
            Some(count) => vec![b'.'; count.parse().expect("a count")],
            None => vec![u8::from_str_radix(word, 16).expect("a byte")],
        };
        wal::Entry::new(index, 1, kind, words.flat_map(bytes).collect::<Vec<_>>())
    };

    let records: Vec<_> = lines.lines().map(record).collect();
    let disk = SimDisk::new();
    let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(8 * SEGMENT);
    let wal = wal.create(DIR, b"oarlock-grouplog\x01").expect("new");
    let at = |index| wal::SnapshotMark::new(index, 1, "");
    let start: u64 = start.parse().expect("a number");
    let batch =
        Batch::of(&records).with_install(at(records[0].index - 1)).with_compact(at(start - 1));
    let _ticket = wal.append(&batch).expect("it fits");
    wal.close().expect("no fault");
    let log = options(&disk).open(DIR).expect("it opens");
    let [found, expected] = [&log, &sample()].map(|log| contents(log).expect("readable"));
    assert!(found.iter().take(2).eq(expected.iter().take(2)));
    assert_eq!(log.open_group(3).expect("there").reader().first_index(), 23);
}
