//! `Sessions` keeps the promises of a state machine.

use bytes::Bytes;
use oarlock_sessions::{ClientId, Limits, Request, SessionCommand};
use oarlock_sim::sim::DataFile;
use oarlock_sim::{MachineFixture, state_machine};

use crate::services::counter::{Counter, Data, Machine};

/// The session that command 0 opens: the suite applies that command at index 4.
const CLIENT: ClientId = ClientId::new(4, 0);

struct Fixture(fn() -> Machine);

impl MachineFixture for Fixture {
    type Machine = Machine;
    type State = Data;

    fn create(&mut self) -> Machine {
        self.0()
    }

    /// Repeats each request. There are no plain commands, so the suite fails if the requests have no effect.
    fn command(&self, n: u64) -> Bytes {
        let sequence = n / 7 + 1;
        let request =
            Request::new(CLIENT, sequence, sequence.saturating_sub(2), vec![sequence as u8]);
        let command = match n % 11 {
            0 => SessionCommand::Open(n),
            9 => SessionCommand::Limits(Limits::new(3, 2, 1_000)),
            _ => SessionCommand::Request(request),
        };
        command.encode()
    }

    fn state(&self, machine: &Machine) -> Data {
        machine.inner().data.clone()
    }

    fn reopen(&mut self, machine: Machine) -> Option<Machine> {
        machine.into_inner().file.map(Counter::open)
    }

    fn crash(&mut self, machine: Machine) -> Option<Machine> {
        machine.into_inner().file.inspect(DataFile::lose_unsynced).map(Counter::open)
    }
}

#[test]
fn sessions_in_snapshots_pass_the_suite() {
    state_machine(&mut Fixture(Counter::in_memory));
}

#[test]
fn sessions_in_a_store_pass_the_suite() {
    state_machine(&mut Fixture(|| Counter::open(DataFile::new())));
}
