//! Commands that arrive while the leader holds commands back (O35). They wake the node only when they end the hold.
//!
//! They are older than all other requests in the inbox except reads, and do not count towards the limit of requests.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Instant;

use oarlock_core::driver::Hold;

use super::Inbox;
use super::input::Data;

#[derive(Debug, Default)]
pub(super) struct HeldCommands {
    commands: VecDeque<Data>,
    bytes: usize,
    /// The hold, and the time at which the node wakes to end it.
    hold: Option<(Hold, Instant)>,
    /// Whether a request has passed this queue. Later commands must not overtake that request.
    is_passed: bool,
}

impl HeldCommands {
    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The number of commands for which the node has to wake: all, or none.
    pub(super) fn due(&self) -> usize {
        if self.has_room() { 0 } else { self.len() }
    }

    fn has_room(&self) -> bool {
        self.hold.is_some_and(|(hold, _)| self.len() < hold.commands && self.bytes < hold.bytes)
    }

    /// Keeps a request that may wait, and returns any other.
    pub(super) fn offer(&mut self, request: Data) -> Option<Data> {
        match &request {
            Data::Propose { proposal, deadline }
                if proposal.is_command() && self.admits(*deadline) =>
            {
                self.bytes += proposal.len();
                self.commands.push_back(request);
                return None;
            }
            Data::Read { .. } => {}
            _ => self.is_passed = true,
        }
        Some(request)
    }

    /// A command whose deadline passes during the hold has to wake the node, which then sets its timer.
    fn admits(&self, deadline: Instant) -> bool {
        !self.is_passed && self.has_room() && self.hold.is_some_and(|(_, until)| until < deadline)
    }

    /// Moves the commands to the front of `data`.
    pub(super) fn move_before(&mut self, data: &mut VecDeque<Data>) {
        self.bytes = 0;
        self.is_passed = false;
        if !self.commands.is_empty() {
            self.commands.append(data);
            std::mem::swap(&mut self.commands, data);
        }
    }
}

impl Inbox {
    /// Lets the node sleep through the arrival of commands, within the limits of the `hold`. The core's time counts
    /// from `started`.
    pub(crate) fn hold_commands(&self, hold: Option<Hold>, started: Instant) {
        if hold.is_some() || self.is_holding() {
            self.is_holding.store(hold.is_some(), Ordering::Relaxed);
            self.queues.lock().held.hold = hold.map(|hold| (hold, started + hold.until));
        }
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.is_holding.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use oarlock_core::ReadError;
    use oarlock_membership::ProposalId;
    use oarlock_wire::{Forward, ForwardKind};

    use super::*;
    use crate::driver::inbox::input::ReadKind;
    use crate::driver::inbox::{Bursts, InboxError};
    use crate::driver::requests::proposal::Proposal;
    use crate::waiter::pending;

    const HOUR: Duration = Duration::from_hours(1);

    const fn id(sequence: u64) -> ProposalId {
        ProposalId { origin: 1, incarnation: 1, sequence }
    }

    fn command(sequence: u64, bytes: usize, timeout: Duration) -> Data {
        let proposal = Proposal::application(id(sequence), vec![0; bytes].into());
        Data::Propose { proposal, deadline: Instant::now() + timeout }
    }

    fn small(sequence: u64) -> Data {
        command(sequence, 1, 2 * HOUR)
    }

    /// An inbox that holds one command, and would hold one more.
    fn holding(max_requests: usize) -> Inbox {
        let inbox = Inbox::new(max_requests, None);
        inbox.hold_commands(Some(Hold { commands: 3, bytes: 1000, until: HOUR }), Instant::now());
        inbox.data(small(1)).expect("there is room");
        assert!(!wakes(&inbox));
        inbox
    }

    fn wakes(inbox: &Inbox) -> bool {
        let queues = inbox.queues.lock();
        queues.held.due() + queues.data.len() > 0
    }

    /// The proposals' sequence numbers, and 0 for other requests.
    fn numbers(data: &VecDeque<Data>) -> Vec<u64> {
        let number = |data: &Data| match data {
            Data::Propose { proposal, .. } => proposal.id().sequence,
            _ => 0,
        };
        data.iter().map(number).collect()
    }

    fn take(inbox: &Inbox) -> Vec<u64> {
        let mut data = VecDeque::new();
        inbox.take(&mut Bursts::default(), &mut VecDeque::new(), &mut data);
        numbers(&data)
    }

    #[test]
    fn held_commands_wake_the_node_only_when_the_hold_ends() {
        let endings: [fn(&Inbox); 3] = [
            |inbox| drop(inbox.requests([small(2), small(3)])),
            |inbox| drop(inbox.requests([command(2, 1000, 2 * HOUR)])),
            |inbox| inbox.hold_commands(None, Instant::now()),
        ];
        for (case, end) in endings.into_iter().enumerate() {
            let inbox = holding(8);
            end(&inbox);
            assert!(wakes(&inbox), "case {case}");
        }
    }

    #[test]
    fn other_requests_and_early_deadlines_wake_the_node_and_keep_their_order() {
        let kind = ForwardKind::ConfChangeV2;
        let change = Proposal::Framed(Forward { id: id(2), kind, data: vec![1].into(), term: 0 });
        let change = Data::Propose { proposal: change, deadline: Instant::now() + 2 * HOUR };
        for (request, number) in [(change, 2), (command(2, 1, HOUR / 2), 2), (Data::Campaign, 0)] {
            let inbox = holding(8);
            inbox.data(request).expect("there is room");
            assert!(wakes(&inbox), "a request waits for the hold");
            inbox.data(small(3)).expect("there is room");
            assert_eq!(take(&inbox), [1, number, 3], "a command overtakes");
        }
    }

    #[test]
    fn a_read_wakes_the_node_and_held_commands_take_no_room_from_it() {
        let inbox = holding(1);
        let (resolver, _) = pending::<u64, ReadError>();
        let read = Data::Read { resolver, deadline: Instant::now(), kind: ReadKind::Index };
        assert_eq!(inbox.data(read), Ok(()));
        assert!(wakes(&inbox));
        assert_eq!(inbox.data(small(2)), Err(InboxError::Full));
        assert_eq!(numbers(&inbox.close()), [1, 0], "a stop has to answer both");
    }
}
