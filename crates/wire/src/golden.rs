//! What this crate writes to disk and says to peers, byte for byte, in every version of it: `tests/golden/*.hex`.
//!
//! A file never changes once a release has written its form. `OARLOCK_REWRITE=1` writes those that are missing.

use std::collections::BTreeMap;
use std::path::Path;

use oarlock_logstore::{SnapshotMark, convert};
use oarlock_membership::{
    ChangeRequest, Cluster, Configuration, EntryView, History, Levels, Member, Profile, ProposalId,
};

use crate::{
    AnswerFrame, AttributeUpdate, Hello, Inbound, Payload, QuestionFrame, QuestionId, SnapshotHead,
    SnapshotHeadError, Unanswered, Window,
};

/// Compares with a file, and returns what it holds.
fn golden(name: &str, written: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    let hex: String = written.iter().map(|byte| format!("{byte:02x}")).collect();
    if !path.exists() && std::env::var_os("OARLOCK_REWRITE").is_some() {
        std::fs::write(&path, format!("{hex}\n")).expect("writable");
    }
    let text = std::fs::read_to_string(&path).expect("a golden file");
    assert_eq!(hex, text.trim(), "{name}: the form has changed");
    written.to_vec()
}

fn head() -> SnapshotHead {
    let founders = [("a", ["http://a:1"]), ("b", ["http://b:1"]), ("c", ["http://c:1"])];
    let cluster = Cluster::from_initial("token", &founders).expect("three founders");
    let mut window = Window::new();
    for sequence in 1..=3 {
        window.accept(ProposalId { origin: 1, incarnation: 2, sequence });
    }
    let voters: Vec<u64> = cluster.voters().map(|member| member.id).collect();
    let directory_ids = BTreeMap::from([(voters[0], 0x0102), (voters[1], 0x0304)]);
    let mark = SnapshotMark { index: 300, term: 7, conf_state: (voters, vec![]).into() };
    SnapshotHead::new(mark, cluster, window, directory_ids)
}

/// At levels 0.0 every version reads and writes the same bytes, so the head stays at version 1 (L9).
#[test]
fn a_snapshot_head_without_levels_is_of_version_1() {
    let head = head();
    let stored = golden("snapshot-head-1.hex", &head.encode());
    assert_eq!(SnapshotHead::decode(stored.into()).expect("readable for ever"), head);
}

#[test]
fn a_snapshot_head_with_levels_is_of_version_2() {
    let mut head = head();
    head.cluster.raise_levels(Levels { library: 1, machine: 2 });
    let stored = golden("snapshot-head-2.hex", &head.encode());
    assert_eq!(SnapshotHead::decode(stored.into()).expect("readable for ever"), head);
}

#[test]
fn a_snapshot_head_and_a_hello_name_the_history_from_library_level_5_on() {
    let (mut head, history) = (head(), Some(History::new(0x0506, 5)));
    head.cluster = head.cluster.with_history(history);
    head.cluster.raise_levels(Levels::new(5, 4));
    let stored = golden("snapshot-head-history.hex", &head.encode());
    assert_eq!(SnapshotHead::decode(stored.into()).expect("readable for ever"), head);
    golden_hello("hello-history.hex", &Hello { history, is_settled: true, ..Hello::default() });
}

fn golden_hello(name: &str, hello: &Hello) {
    let stored = golden(name, &hello.encode());
    assert_eq!(&Hello::decode(stored.into()).expect("readable for ever"), hello);
}

#[test]
fn a_hello_names_the_directory_that_has_acknowledged_entries() {
    let hello = Hello { acknowledged: 9, receiver_directory_id: 0x0102, ..Hello::default() };
    golden_hello("hello-receiver.hex", &hello);
}

#[test]
fn a_hello_keeps_the_bytes_of_its_log_its_levels_and_its_questions() {
    let peer_urls = vec!["http://a:1".into()];
    let hello = Hello { directory_id: 9, last_index: 300, term: 7, peer_urls, ..Hello::default() };
    golden_hello("hello-1.hex", &hello);

    let hello = Hello { library_level: 1, machine_level: 2, ..hello };
    golden_hello("hello-2.hex", &hello);
    golden_hello("hello-3.hex", &Hello { reads_questions: true, ..hello });
}

#[test]
fn questions_and_answers_are_read_as_they_were_written() {
    let id = QuestionId::new(0x0102, 300);
    let question = QuestionFrame::new(id, "who?".into());
    let envelope = crate::encode_question(2, &question).expect("small");
    let head = golden("question-1.hex", &envelope.head).into();
    assert_eq!(crate::decode(head, envelope.payloads), Ok(Inbound::Question(question)));

    let answers = [
        Ok("me".into()),
        Err(Unanswered::NotLeader),
        Err(Unanswered::ByOwner),
        Err(Unanswered::Busy),
        Err(Unanswered::TooLarge),
    ];
    for (number, answer) in answers.into_iter().enumerate() {
        let answer = AnswerFrame::new(id, answer);
        let envelope = crate::encode_answer(2, &answer).expect("small");
        let head = golden(&format!("answer-{number}.hex"), &envelope.head).into();
        assert_eq!(crate::decode(head, envelope.payloads), Ok(Inbound::Answer(answer)));
    }
}

#[test]
fn a_request_with_a_limit_of_learners_keeps_its_bytes_and_its_meaning() {
    let mut head = head();
    let before =
        Configuration::from_conf_state(&convert::conf_state_to_record(&head.mark.conf_state));
    let joiner = Member { id: 9, peer_urls: vec!["http://d:1".into()], ..Member::default() };
    let (kind, data) = ChangeRequest::add_future_voter(joiner).with_max_learners(3).encode();
    let stored = golden("request-limit.hex", &data);
    let read = ChangeRequest::read(&EntryView { index: 1, term: 1, kind, data: &stored });
    let read = read.expect("readable for ever").expect("a change");
    head.cluster = head.cluster.with_max_learners(0);
    head.cluster.apply_request(&before.expect("valid"), &read).expect("within the entry's limit");
    assert_eq!((read.max_learners(), head.cluster.max_learners()), (Some(3), 0));
}

#[test]
fn entries_and_heads_of_library_level_3_keep_their_bytes() {
    let mut head = head();
    let id = ProposalId { origin: 1, incarnation: 2, sequence: 3 };
    let joiner = Member { id: 9, peer_urls: vec!["http://d:1".into()], ..Member::default() };
    let join = ChangeRequest::add_future_voter(joiner).expecting(&head.cluster);
    for (name, request) in [
        ("join", join.clone()),
        ("promote", ChangeRequest::promote_awaited(9)),
        ("demote", ChangeRequest::demote(9)),
    ] {
        let request = request.proposed_by(id);
        let (kind, data) = request.encode();
        let stored = golden(&format!("request-{name}.hex"), &data);
        let read = ChangeRequest::read(&EntryView { index: 1, term: 1, kind, data: &stored });
        assert_eq!(read.expect("readable for ever").expect("a change").encode().1, data);
    }

    let profile = Profile::new().with_priority(5).with_label("zone", "north").expect("small");
    let update = AttributeUpdate::Profile { member: 9, profile };
    let payload = Payload::Attributes { id, update: update.clone() };
    assert_eq!(Payload::decode_slice(&golden("profile.hex", &payload.encode())), Ok(payload));

    let before =
        Configuration::from_conf_state(&convert::conf_state_to_record(&head.mark.conf_state))
            .expect("valid");
    let after = head.cluster.apply_request(&before, &join).expect("added");
    head.mark.conf_state = convert::conf_state_from_record(after.to_conf_state());
    update.apply_to(&mut head.cluster).expect("a member");
    head.cluster.raise_levels(Levels { library: 3, machine: 0 });
    let mut bare = Vec::new();
    head.write_bare(&mut bare).expect("written");
    let stored = golden("bare-head.hex", &bare);
    assert_eq!(
        SnapshotHead::read_any(&mut stored.as_slice()).expect("readable for ever"),
        (head, false)
    );
    assert!(matches!(
        SnapshotHead::read_from(&mut stored.as_slice()),
        Err(SnapshotHeadError::NoContent)
    ));
}
