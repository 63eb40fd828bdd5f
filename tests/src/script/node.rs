//! What a node prints while it takes a step, and what its twin is told.

use std::collections::BTreeMap;

use oarlock_core::driver::apply::{Action, Command};
use oarlock_core::driver::snapshot::{SnapshotNotice, Written};
use oarlock_raftnode::core::{AfterPersist, Effects, Event, Persist};
use oarlock_raftnode::membership::ProposalId;
use oarlock_raftnode::raft::eraftpb::Entry;
use oarlock_raftnode::storage::MemStore;
use oarlock_raftnode::testing::witness::text;
use oarlock_raftnode::wire::Payload;
use oarlock_sim::harness::{self, Activity, Error, Job, MemDisk, Process, Words};

use super::net::Net;
use super::trace::Trace;
use super::twin::Twins;

pub(super) type Node = harness::Node<ScriptProcess>;
pub(super) type Context<'a> = harness::Context<'a, ScriptProcess>;

/// The parts of the world that a node uses in a step.
#[derive(Default)]
pub(super) struct Env {
    pub(super) net: Net,
    pub(super) twins: Twins,
    pub(super) trace: Trace,
    /// The index at which each proposal took effect, however long ago.
    pub(super) effects: BTreeMap<ProposalId, u64>,
}

/// What the interpreter keeps for a running node.
#[derive(Default)]
pub(super) struct ScriptProcess {
    /// The proposals without an answer, each as it is printed.
    pub(super) waiting: BTreeMap<ProposalId, String>,
    reads: u64,
    /// The number of lines about the last Ready's later stages. Its early messages are printed before them.
    stage_lines: usize,
    /// Term and vote of the last hard state.
    vote: (u64, u64),
}

impl ScriptProcess {
    pub(super) const fn next_token(&mut self) -> u64 {
        self.reads += 1;
        self.reads
    }
}

impl Process for ScriptProcess {
    type Machine = Words;
    type Store = MemStore;
    type Host = MemDisk;
    type Env = Env;

    fn notify(node: &mut Node, cx: &mut Context<'_>, activity: Activity<'_, Self>) {
        let (id, trace) = (node.id, &mut cx.env.trace);
        match activity {
            Activity::Started(recovered) => {
                let (life, first, last) =
                    (node.incarnation, recovered.first_index, recovered.last_index);
                let from = recovered
                    .snapshot_id()
                    .map_or_else(String::new, |id| format!(" snapshot {id}"));
                let state = text::hard_state(&recovered.hard_state);
                trace.say(id, format!("starts life {life}: {state} log {first}..{last}{from}"));
                node.process.vote = (recovered.hard_state.term, recovered.hard_state.vote);
                cx.env.twins.started(node);
            }

            Activity::Ready(Effects { now, persist, after_persist: after, .. }) => {
                if let Some(vitals) = now.role.map(|change| change.vitals) {
                    let leader = match vitals.leader {
                        0 => String::new(),
                        leader => format!(", leader {leader}"),
                    };
                    trace.role(
                        id,
                        format!("{} of term {}{leader}", text::role(vitals.role), vitals.term),
                    );
                }
                if let Some(committed) = now.committed {
                    trace.detail(id, || format!("knows {committed} committed"));
                }

                let printed = trace.lines.len();
                if !after.messages.is_empty() || after.await_change.is_some() {
                    trace.detail(id, || held(after));
                }
                if !persist.is_empty() {
                    trace.detail(id, || written(persist));
                }
                node.process.stage_lines = trace.lines.len() - printed;
                cx.env.twins.appended(id, &persist.entries);
                check_write(node, cx, persist);
            }

            Activity::Event(event) => on_event(node, trace, event),
            Activity::Sent(sent) => {
                trace.detail(id, || format!("sends {sent}"));
                if sent.is_early && trace.detail {
                    let later_stages = trace.lines.len() - 1 - node.process.stage_lines;
                    trace.lines[later_stages..].rotate_right(1);
                }
                cx.env.net.send(sent);
            }

            Activity::Applying(entry) => {
                trace.detail(id, || format!("applies {}", text::entry(entry)));
            }
            Activity::Applied { entry, action, proposal, .. } => {
                if let Some(proposal) = proposal
                    && *cx.env.effects.entry(proposal).or_insert(entry.index) != entry.index
                {
                    cx.witness.violation(format!("{id}: {proposal:?} takes effect twice (O22)"));
                }
                on_applied(node, cx.env, entry, &action);
            }
            Activity::Answered(Command { id: proposal, term, index, .. }, ()) => {
                if let Some(what) = node.process.waiting.remove(&proposal) {
                    trace.say(id, format!("{what} applied at {term}/{index}"));
                }
            }

            Activity::Restored(head) => {
                trace.say(id, format!("restores snapshot {}", text::head(head)));
            }
            Activity::SnapshotWritten(head) => {
                trace.detail(id, || format!("takes a snapshot: {}", text::head(head)));
            }
            Activity::Notice(SnapshotNotice::Ended(Some(Written { index, .. }))) => {
                trace.say(id, format!("has a snapshot at {index}"));
            }

            Activity::ReadServed { token, index } => {
                trace.say(id, format!("read {token} served at {index}"));
            }
            Activity::LeadershipChecked { term, index, .. } => match index {
                Some(index) => trace.say(id, format!("leads term {term}, confirmed at {index}")),
                None => trace.say(id, format!("leads term {term} no more")),
            },
            _ => {}
        }
    }

    fn digest(node: &mut Node, _: &mut Env) -> Result<u64, Error> {
        Ok(node.machine.state.digest)
    }

    fn defers_fetches(_: &Env) -> bool {
        false
    }
}

/// Checks that the node can read the entries of a stage (L2), and that it syncs entries and votes.
fn check_write(node: &mut Node, cx: &mut Context<'_>, persist: &Persist) {
    let (id, reads) = (node.id, node.gate.own());
    if let Some(entry) = persist.entries.iter().find(|entry| !text::reads(reads, entry)) {
        cx.witness.violation(format!("{id} reads {reads} and holds {} (L2)", text::entry(entry)));
    }
    if !persist.must_sync && !persist.entries.is_empty() {
        cx.witness.violation(format!("{id}: entries are not synced"));
    }
    if let Some(state) = &persist.hard_state {
        let before = std::mem::replace(&mut node.process.vote, (state.term, state.vote));
        if !persist.must_sync && before != node.process.vote {
            cx.witness.violation(format!("{id}: a vote is not synced"));
        }
    }
}

fn on_event(node: &mut Node, trace: &mut Trace, event: Event) {
    let (id, waiting) = (node.id, &mut node.process.waiting);
    // A change that is replayed after a restart is answered again, and no caller waits.
    let mut answer = |proposal, how| waiting.remove(&proposal).map(|what| format!("{what} {how}"));

    let line = match event {
        Event::Refused { id, error } => answer(id, format!("refused: {error}")),
        Event::Members { id, result: Err(error) } => answer(id, format!("refused: {error}")),
        Event::Members { id, result: Ok(cluster) } => answer(
            id,
            format!("done: members {}", text::ids(cluster.members().map(|member| &member.id))),
        ),
        Event::MembersChanged => {
            let configuration = node.core.configuration();
            let mut line = format!("now has voters {}", text::ids(configuration.voters()));
            if configuration.is_joint() {
                line += &format!(" and outgoing {}", text::ids(configuration.voters_outgoing()));
            }
            if !configuration.learners().is_empty() {
                line += &format!(", learners {}", text::ids(configuration.learners()));
            }
            return trace.detail(id, || line);
        }
        Event::SnapshotWanted(wanted) => {
            node.jobs.push_back(Job::Notice(SnapshotNotice::Wanted));
            Some(format!("needs a snapshot for {}", wanted.to))
        }
        Event::Quarantined(lost) => Some(format!(
            "goes into quarantine: its log ends at {}, it held {}",
            lost.last_index, lost.commit
        )),
        Event::Removed => Some("is removed".into()),
        other => Some(format!("{other:?}")),
    };

    if let Some(line) = line {
        trace.say(id, line);
    }
}

fn on_applied(node: &mut Node, env: &mut Env, entry: &Entry, action: &Action) {
    let why = match action {
        Action::Members { changed: true } => return env.twins.changed(node.id, entry),
        Action::Skip if Payload::of(entry).is_ok_and(|payload| payload.id().is_some()) => {
            "a duplicate"
        }
        Action::Stale(proposal) => {
            node.process.waiting.remove(proposal);
            "too old"
        }
        _ => return,
    };
    env.trace.say(node.id, format!("leaves out {}: {why}", text::entry(entry)));
}

fn written(persist: &Persist) -> String {
    let mark =
        persist.install.as_ref().map(|mark| format!("snapshot mark {}/{}", mark.term, mark.index));
    let entries = (!persist.entries.is_empty()).then(|| text::entries(&persist.entries));
    let parts = [mark, entries, persist.hard_state.as_ref().map(text::hard_state)];
    format!(
        "writes #{}: {}",
        persist.number,
        Vec::from_iter(parts.into_iter().flatten()).join(", ")
    )
}

fn held(stage: &AfterPersist) -> String {
    let messages: Vec<String> = stage.messages.iter().map(text::message).collect();
    let change =
        stage.await_change.map_or_else(String::new, |index| format!(" and change {index}"));
    format!("holds until #{}{change}: [{}]", stage.number, messages.join("; "))
}
