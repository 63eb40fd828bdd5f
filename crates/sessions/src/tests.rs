//! Sessions around a state machine, without a node (O40).

use std::sync::Arc;

use bytes::Bytes;
use oarlock_core::{Committed, StateMachine};
use oarlock_logstore::SnapshotId;

use crate::{ClientId, Limits, Outcome, Refusal, Request, Session, SessionCommand, Sessions};

mod database;
use database::{Database, Disk};

/// The token of the sessions that these tests open.
const TOKEN: u64 = 7;

/// A state machine without a node.
struct Replica {
    machine: Sessions<Database>,
    index: u64,
}

impl Replica {
    fn in_memory() -> Self {
        Self {
            machine: Sessions::new(Database::open(&Arc::default(), false)).expect("new"),
            index: 0,
        }
    }

    fn apply_bytes(&mut self, data: &Bytes) -> Outcome<u64> {
        self.index += 1;
        let outcome =
            self.machine.apply(&Committed { index: self.index, term: 1, data }).expect("applied");
        self.machine.end_batch(self.index).expect("committed");
        outcome
    }

    fn apply(&mut self, command: &SessionCommand) -> Outcome<u64> {
        self.apply_bytes(&command.encode())
    }

    fn open(&mut self) -> Session {
        let Outcome::Opened(client) = self.apply(&SessionCommand::Open(TOKEN)) else {
            panic!("not opened")
        };
        assert_eq!(client.index, self.index);
        Session::new(client)
    }

    fn request(&mut self, request: &Request) -> Outcome<u64> {
        self.apply(&SessionCommand::Request(request.clone()))
    }
}

fn image(machine: &mut impl StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot().expect("a view").write_to(&mut bytes).expect("written");
    bytes
}

#[test]
fn a_finished_request_is_never_carried_out_again() {
    let mut replica = Replica::in_memory();
    replica.apply(&SessionCommand::Limits(Limits::new(8, 2, 1 << 20)));
    let mut session = replica.open();
    let [first, second, mut third] = ["a", "b", "c"].map(|data| session.request(data));
    assert_eq!(replica.request(&second), Outcome::Applied(1));
    assert_eq!(replica.request(&first), Outcome::Applied(2));
    assert_eq!(replica.request(&third), Outcome::Refused(Refusal::TooManyAnswers { max: 2 }));
    session.finish(&first);
    session.renew(&mut third);
    assert_eq!(replica.request(&third), Outcome::Applied(3));
    assert_eq!(
        replica.request(&first),
        Outcome::Refused(Refusal::Finished { finished: 1 }),
        "a late copy"
    );
    assert_eq!(replica.request(&second), Outcome::Repeated(1), "not the first answer");
}

#[test]
fn a_forgotten_session_is_never_taken_for_a_new_one() {
    /// The bytes of a count, and the overhead of each answer.
    const ANSWER: u64 = 8 + 64;
    for limits in [Limits::new(2, 8, 1 << 20), Limits::new(8, 8, 2 * ANSWER)] {
        let mut replica = Replica::in_memory();
        replica.apply(&SessionCommand::Limits(limits));
        let [recent, oldest] = [(); 2].map(|()| replica.open().request("a"));
        replica.request(&oldest);
        replica.request(&recent);
        let newest = replica.open().request("a");
        replica.request(&newest);
        assert_eq!(
            replica.request(&oldest),
            Outcome::Refused(Refusal::UnknownClient(oldest.client))
        );
        assert_eq!(replica.request(&recent), Outcome::Repeated(2));

        let stranger = ClientId::new(recent.client.index, recent.client.token + 1);
        let outcome = replica.request(&Request::new(stranger, 1, 0, "a"));
        assert_eq!(
            outcome,
            Outcome::Refused(Refusal::UnknownClient(stranger)),
            "a client of another cluster"
        );
    }
}

#[test]
fn sessions_are_the_same_after_a_restore_and_from_a_store() {
    let mut random = fastrand::Rng::with_seed(3);
    let disk = Arc::<Disk>::default();
    let [mut running, mut restored, mut stored] = [(); 3].map(|()| Replica::in_memory());
    let mut repeated = 0;

    for index in 1..3000_u64 {
        let client = ClientId::new(index.saturating_sub(random.u64(..20)), TOKEN);
        let command = match random.u8(..20) {
            0 => SessionCommand::Limits(Limits::new(
                random.u64(..8),
                random.u64(..5),
                random.u64(..900),
            )),
            1 => SessionCommand::Close(client),
            2..7 => SessionCommand::Open(TOKEN),
            _ => SessionCommand::Request(Request::new(
                client,
                random.u64(1..4),
                random.u64(..2),
                "a",
            )),
        };

        let content = image(&mut restored.machine);
        restored.machine = Replica::in_memory().machine;
        restored.machine.restore(SnapshotId::default(), &mut content.as_slice()).expect("restored");
        stored.machine = Sessions::new(Database::open(&disk, true)).expect("loaded");

        let outcome = running.apply(&command);
        assert_eq!(
            [&restored.apply(&command), &stored.apply(&command)],
            [&outcome; 2],
            "entry {index}"
        );
        repeated += u32::from(matches!(outcome, Outcome::Repeated(_)));
    }

    assert!(repeated > 5, "{repeated}");
}

#[test]
fn bytes_that_are_cut_off_are_refused_and_plain_data_stays_plain() {
    let mut replica = Replica::in_memory();
    let request = SessionCommand::Request(replica.open().request("")).encode();
    let prefix = b"\xffOARSES1";
    for len in prefix.len()..request.len() {
        assert_eq!(
            replica.apply_bytes(&request.slice(..len)),
            Outcome::Refused(Refusal::Malformed)
        );
    }
    let plain = SessionCommand::Plain(request.clone());
    assert_eq!(SessionCommand::decode(&plain.encode()), Some(plain));
    replica.apply_bytes(&request);
    let content = image(&mut replica.machine);
    for len in 0..content.len() {
        assert!(replica.machine.restore(SnapshotId::default(), &mut &content[..len]).is_err());
    }
    assert_eq!(replica.apply_bytes(&request), Outcome::Repeated(1));
}

#[test]
fn below_their_level_sessions_change_no_command_and_no_snapshot() {
    let disk = Arc::default();
    let mut replica = Replica {
        machine: Sessions::from_level(Database::open(&disk, false), 1).expect("new"),
        index: 0,
    };
    assert_eq!(replica.apply(&SessionCommand::Open(TOKEN)), Outcome::Applied(1));
    assert_eq!(image(&mut replica.machine), image(&mut Database::open(&disk, false)));
    replica.machine.level_changed(replica.machine.max_level());
    replica.open();
}

#[test]
fn commands_and_records_of_sessions_keep_their_bytes() {
    let client = ClientId::new(2, TOKEN);
    assert_eq!(ClientId::new(10, 255).to_string().parse(), Ok(ClientId::new(10, 255)));
    assert!("10".parse::<ClientId>().is_err());

    let commands = [
        SessionCommand::Limits(Limits::new(3, 4, 500)),
        SessionCommand::Open(client.token),
        SessionCommand::Request(Request::new(client, 2, 1, "a")),
        SessionCommand::Close(ClientId::new(9, 9)),
    ];

    let mut replica = Replica::in_memory();
    let mut lines = String::new();
    for command in commands {
        replica.apply(&command);
        lines += &format!("{:x}\n", command.encode());
    }

    lines += &format!("{:x}\n", Bytes::from(image(&mut replica.machine)));
    assert_eq!(lines, include_str!("../tests/golden/sessions-1.hex"));
    assert_eq!(Limits::default(), Limits::new(4096, 1024, 64 << 20));
}

#[test]
fn durable_data_without_a_store_fails_at_its_first_request() {
    let disk = Arc::<Disk>::default();
    let mut replica =
        Replica { machine: Sessions::new(Database::open(&disk, false)).expect("empty"), index: 0 };
    let data = &SessionCommand::Request(replica.open().request("a")).encode();
    replica.machine.apply(&Committed { index: 2, term: 1, data }).expect("applied");
    disk.flushed.lock().applied = 2;
    assert!(replica.machine.end_batch(2).is_err());
}
