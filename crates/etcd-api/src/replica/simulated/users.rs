//! A user writes while root revokes and grants the right to, in a simulated cluster.

use bytes::Bytes;
use oarlock_kv::{
    Answer, Level, Rejection,
    auth::{Access, AuthError, Change, Identity, Permission, ROOT},
    command::{Action, Entry},
    pb::{PutRequest, RangeRequest, command::Op},
};
use oarlock_raftnode::testing::{
    linearizability::SequentialModel,
    sim::{Clients, Simulation, Turn},
};

use super::{CommandResult, KvMachine, seeds};

/// Both the user and its role.
const WRITER: &str = "writer";
const KEY: &str = "key";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    Put(u64),
    SetPermission(bool),
    SetRole(bool),
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Told {
    Done,
    Denied,
    Value(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    has_permission: bool,
    has_role: bool,
    value: u64,
}

struct Writers;

impl SequentialModel for Writers {
    type State = State;
    type Operation = Operation;
    type Answer = Told;
    type Key = ();

    fn initial(&self) -> State {
        State { has_permission: true, has_role: true, value: 0 }
    }

    fn step(&self, state: &State, operation: &Operation, told: Option<&Told>) -> Option<State> {
        let (next, right) = match *operation {
            Operation::Put(value) if state.has_permission && state.has_role => {
                (State { value, ..*state }, Told::Done)
            }
            Operation::Put(_) => (*state, Told::Denied),
            Operation::SetPermission(has_permission) => {
                (State { has_permission, ..*state }, Told::Done)
            }
            Operation::SetRole(has_role) => (State { has_role, ..*state }, Told::Done),
            Operation::Read => (*state, Told::Value(state.value)),
        };
        told.is_none_or(|told| *told == right).then_some(next)
    }
}

fn by_root(change: Change) -> Entry {
    Entry { caller: Identity::by_name(ROOT), action: Action::Users(change) }
}

fn entry(operation: Operation) -> Entry {
    let (user, role) = (WRITER.to_owned(), WRITER.to_owned());
    by_root(match operation {
        Operation::SetRole(true) => Change::GrantRole { user, role },
        Operation::SetRole(false) => Change::RevokeRole { user, role },
        Operation::SetPermission(true) => {
            Change::GrantPermission { role, permission: Permission::new(Access::Write, KEY, "") }
        }
        Operation::SetPermission(false) => {
            Change::RevokePermission { role, key: KEY.into(), range_end: Bytes::new() }
        }
        Operation::Put(value) => {
            let put = PutRequest {
                key: KEY.into(),
                value: value.to_string().into(),
                ..Default::default()
            };
            return Entry { caller: Identity::by_name(WRITER), action: Action::Op(Op::Put(put)) };
        }
        Operation::Read => panic!("reads are not replicated"),
    })
}

/// A machine that begins with enabled users.
fn machine() -> KvMachine {
    let machine = KvMachine::default();
    let store = machine.published().store;
    store.raise(Level::Users);
    let setup = [
        by_root(Change::AddUser { user: ROOT.into(), password: None }),
        by_root(Change::GrantRole { user: ROOT.into(), role: ROOT.into() }),
        by_root(Change::AddUser { user: WRITER.into(), password: None }),
        by_root(Change::AddRole { role: WRITER.into() }),
        entry(Operation::SetRole(true)),
        entry(Operation::SetPermission(true)),
        by_root(Change::Enable),
    ];
    for entry in setup {
        store.apply_entry(&entry, Answer::Unwanted).expect("root may");
    }
    machine
}

impl Clients<KvMachine> for Writers {
    type Model = Self;

    fn model(&self) -> Self {
        Self
    }

    fn next_write(&self, turn: &mut Turn<'_, Self>) -> (Operation, Bytes) {
        let operation = match turn.below(10) {
            0 | 1 => Operation::SetPermission(turn.below(3) > 0),
            2 | 3 => Operation::SetRole(turn.below(3) > 0),
            _ => Operation::Put(turn.number + 1),
        };
        (operation, entry(operation).encode().expect("not too deep"))
    }

    fn written(&self, _: &Operation, output: CommandResult) -> Told {
        match output {
            Ok(_)
            | Err(Rejection::Denied(AuthError::RoleNotGranted | AuthError::PermissionNotGranted)) => {
                Told::Done
            }
            Err(Rejection::Denied(AuthError::PermissionDenied)) => Told::Denied,
            Err(other) => panic!("{other}"),
        }
    }

    fn next_read(&self, _: &mut Turn<'_, Self>) -> Operation {
        Operation::Read
    }

    fn read(&self, _: &Operation, machine: &KvMachine) -> Told {
        let request = RangeRequest { key: KEY.into(), ..Default::default() };
        let found = machine.published().store.range(&request).expect("the latest revision");
        let value = found.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).parse());
        Told::Value(value.unwrap_or(Ok(0)).expect("a number was written"))
    }
}

/// U1. Members also compare their images, which hold the users.
#[test]
fn no_write_takes_effect_after_the_entry_that_revoked_its_right() {
    for seed in seeds::range(if super::is_short() { 2 } else { 8 }) {
        let outcome = Simulation::judged(seed, machine, Writers).run();
        outcome.unwrap_or_else(|failure| panic!("U1: {failure}"));
    }
}
