//! The simulator's state for a running member, and its hooks into the steps of the node.

use std::collections::BTreeMap;

use oarlock_core::bootstrap::BootState;
use oarlock_core::driver::snapshot::{SnapshotNotice, Written};
use oarlock_core::{Busy, Event, Role, StateMachine, Vitals};
use oarlock_logstore::WalStore;
use oarlock_membership::{ChangeRequest, Profile, ProposalId};

use super::events::Events;
use super::holds::HeldCommands;
use super::requests::draw_profile;
use super::{Context, Env, Host, Node};
use crate::harness::{Activity, Admission, CrashPoint, Error, Job, Process, Proposal};
use crate::sim::report::coverage::Situation;
use crate::sim::report::holds::HoldEnd;
use crate::sim::report::states::States;
use crate::sim::report::trace::Trace;
use crate::witness::text;

/// States are compared at each index that this divides: a comparison writes the whole state out.
pub(crate) const COMPARED_EVERY: u64 = 8;

/// Entries that may wait for the state machine before the core keeps the next ones.
const MOST_UNAPPLIED: usize = 8;

/// Writes that may wait for the disk before proposals are refused, and appends dropped.
const MOST_UNSYNCED: usize = 8;

pub(crate) struct SimProcess<M: StateMachine> {
    pub(crate) admission: Admission,
    pub(crate) events: Events,
    pub(crate) commands: HeldCommands,
    /// The profile to publish, in runs with all features.
    pub(crate) profile: Option<Profile>,
    /// Whether an event of the disk is scheduled.
    pub(crate) is_writing: bool,
    /// Whether an event of the apply loop is scheduled.
    pub(crate) is_applying: bool,
    /// Whether the member led after its last step.
    pub(crate) was_leading: bool,
    /// The numbers of recent persist stages, each with its time in milliseconds of the run.
    pub(crate) write_times: Vec<(u64, u64)>,
    /// Ticks since the disk was found to hang.
    pub(crate) stalled_for: u32,
    /// Ticks until the next attempt to publish the member's attributes.
    pub(crate) publishes_in: u32,
    /// Proposals without an answer.
    pub(crate) waiting: BTreeMap<ProposalId, Caller>,
    /// By token: the call of a read, or the number of a service's check of the leadership.
    pub(crate) readers: BTreeMap<u64, u64>,
    pub(crate) answers: Vec<(Caller, Reply<M::Output>)>,
    /// Calls that are to be answered from the state as it is.
    pub(crate) reads_served: Vec<u64>,
    /// Answers to checks of the leadership: the request's number, if a user's service asked, and the confirmed term, or
    /// `None` if the member no longer leads.
    pub(crate) confirmed: Vec<(Option<u64>, Option<u64>)>,
}

/// The caller that waits for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Command(u64),
    Change,
    /// A service of the user's own: its request.
    Service(u64),
}

/// The answer to a client's command, or to an operator's change of the members.
pub(crate) enum Reply<O> {
    /// The command was applied, with this output.
    Applied(O),
    /// The members were changed.
    Changed,
    /// The proposal certainly never takes effect.
    Refused,
    /// The proposal may or may not take effect.
    Unknown,
}

impl<M: StateMachine> SimProcess<M> {
    pub(crate) fn new(admission: Admission) -> Self {
        Self {
            admission,
            events: Events::default(),
            commands: HeldCommands::default(),
            profile: None,
            is_writing: false,
            is_applying: false,
            was_leading: false,
            write_times: Vec::new(),
            stalled_for: 0,
            publishes_in: 0,
            waiting: BTreeMap::new(),
            readers: BTreeMap::new(),
            answers: Vec::new(),
            reads_served: Vec::new(),
            confirmed: Vec::new(),
        }
    }

    fn answer(&mut self, proposal: ProposalId, reply: Reply<M::Output>) {
        if let Some(caller) = self.waiting.remove(&proposal) {
            self.answers.push((caller, reply));
        }
    }
}

impl<M: StateMachine> Process for SimProcess<M> {
    type Machine = M;
    type Store = WalStore;
    type Host = Host;
    type Env = Env;

    const MAX_JOBS: usize = MOST_UNAPPLIED;

    fn notify(node: &mut Node<M>, cx: &mut Context<'_, M>, activity: Activity<'_, Self>) {
        let id = node.id;
        let process = &mut node.process;
        let Env { trace, features, sent, .. } = &mut *cx.env;

        match activity {
            Activity::Started(recovered) => {
                trace.log(id, || {
                    let BootState { incarnation, first_index, last_index, .. } = **recovered;
                    let state = text::hard_state(&recovered.hard_state);
                    format!("starts life {incarnation}: {state}, log {first_index}..{last_index}")
                });
                process.profile = features.are_on.then(|| draw_profile(&mut features.random));
            }
            Activity::Polling => node.update_backpressure(),
            Activity::Idle => {
                if features.are_on {
                    let applied_term = node.applied().term;
                    node.process.events.publish(&node.core, applied_term, cx.env, cx.witness);
                }
                node.follow_hold(cx);
            }
            Activity::Ready(effects) => {
                process.write_times.push((effects.persist.number, trace.now));
                process.commands.note_appended(&effects.persist.entries, cx.witness);
                if let Some(change) = effects.now.role {
                    let Vitals { role, term, leader, .. } = change.vitals;
                    trace.log(id, || {
                        format!("{} of term {term}, leader {leader}", text::role(role))
                    });
                }
            }
            Activity::Event(event) => node.on_core_event(event, trace),
            Activity::Sent(packet) => sent.push(packet),
            Activity::Applying(entry) => {
                trace.applying =
                    trace.is_read().then(|| format!("{id} was applying {}", text::entry(entry)));
            }
            Activity::Answered(command, output) => {
                trace.log(id, || format!("answers {}/{}", command.term, command.index));
                process.answer(command.id, Reply::Applied(output));
            }
            Activity::Applied { entry, before, .. } => {
                trace.applying = None;
                if features.are_on {
                    node.check_request(entry, before, cx);
                }
            }
            Activity::Restored(head) => {
                trace.log(id, || format!("restores snapshot {}", text::head(head)));
            }
            Activity::Notice(SnapshotNotice::Ended(Some(Written { index, len }))) => {
                let kind = if len > 0 { "snapshot" } else { "head without content" };
                trace.log(id, || format!("has a {kind} at {index}"));
                features.coverage.count_if(Situation::BareHead, len == 0);
            }
            Activity::Notice(SnapshotNotice::DropContent(index)) => {
                trace.log(id, || format!("withdraws snapshot {index}"));
            }
            Activity::LogKept => features.coverage.count(Situation::LogKept),
            Activity::ReadServed { token, .. } => {
                process.reads_served.extend(process.readers.remove(&token));
            }
            Activity::LeadershipChecked { token, term, index } => {
                process.confirmed.push((process.readers.remove(&token), index.map(|_| term)));
            }
            Activity::SnapshotWritten(_) | Activity::Notice(_) => {}
        }
    }

    fn digest(node: &mut Node<M>, env: &mut Env) -> Result<u64, Error> {
        let is_compared = node.applied().index.is_multiple_of(COMPARED_EVERY);
        if is_compared { node.snapshot_digest(&mut env.trace.states) } else { Ok(0) }
    }

    fn defers_fetches(_: &Env) -> bool {
        true
    }

    fn awaits(&self, proposal: &ProposalId) -> bool {
        self.waiting.contains_key(proposal)
    }

    fn crash_point(cx: &mut Context<'_, M>, point: CrashPoint) -> Result<(), Error> {
        cx.env.features.crash_point(point, &cx.host.disk)
    }

    fn excuses_snapshot(cx: &Context<'_, M>) -> bool {
        cx.host.may_fail(cx.loss) && !cx.host.disk.is_off()
    }
}

impl<M: StateMachine> Node<M> {
    pub(crate) fn propose_change(&mut self, request: ChangeRequest) -> ProposalId {
        let id = self.propose([Proposal::Change(request)])[0];
        self.process.waiting.insert(id, Caller::Change);
        self.process.commands.step = Some(HoldEnd::Change);
        id
    }

    /// A hash of what a snapshot would hold. Equal databases may have different files, so their fingerprint counts.
    pub(crate) fn snapshot_digest(&mut self, states: &mut States) -> Result<u64, Error> {
        let state = &mut self.machine.state;
        let fingerprint = if state.keeps_own_data() { state.fingerprint() } else { None };

        let mut content = Vec::new();
        match fingerprint.and_then(|compute| compute()) {
            Some(number) => content.extend(format!("fingerprint {number:x}").bytes()),
            None => state.snapshot()?.write_to(&mut content)?,
        }
        Ok(states.add(self.id, self.applied().index, content))
    }

    fn on_core_event(&mut self, event: Event, trace: &mut Trace) {
        match event {
            Event::Refused { id, error } => {
                self.process.commands.forget(id);
                let reply = if error.is_definite() { Reply::Refused } else { Reply::Unknown };
                self.process.answer(id, reply);
            }
            Event::Members { id, result } => {
                let reply = if result.is_ok() { Reply::Changed } else { Reply::Unknown };
                self.process.answer(id, reply);
            }
            Event::SnapshotWanted(wanted) => {
                trace.log(self.id, || format!("needs a snapshot for {}", wanted.to));
                self.jobs.push_back(Job::Notice(SnapshotNotice::Wanted));
            }
            Event::Quarantined(lost) => {
                trace.log(self.id, || format!("goes into quarantine: {lost:?}"));
            }
            Event::Removed => trace.log(self.id, || "is removed".into()),
            _ => {}
        }
    }

    /// Back-pressure as the node thread has it, with limits that a simulated member often meets.
    fn update_backpressure(&mut self) {
        let is_full = self.jobs.len() > MOST_UNAPPLIED;
        let backpressure = if is_full && self.core.vitals().role == Role::Leader {
            Some(Busy::ApplyLag)
        } else if self.unreported().count() > MOST_UNSYNCED {
            Some(Busy::Unsynced)
        } else {
            None
        };
        self.core.set_backpressure(backpressure);
    }
}
