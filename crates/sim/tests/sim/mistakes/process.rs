//! A running member: the state and the work of the driver around the harness's node.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;

use oarlock_admission::RunningMember;
use oarlock_admission::setup::JoinHandler;
use oarlock_core::Event;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::publish::Attributes;
use oarlock_core::driver::snapshot::SnapshotNotice;
use oarlock_logstore::WalStore;
use oarlock_membership::{Member, ProposalId};
use oarlock_sim::harness::{self, Activity, Admission, Error, Job, Proposal, Transmission, Words};

use super::history::Directory;
use super::queries::{Changed, Slot};

pub(super) type Node = harness::Node<Process>;
pub(super) type Context<'a> = harness::Context<'a, Process>;

/// Ticks between two attempts to publish.
const PUBLISH_INTERVAL: u64 = 10;

pub(super) struct Process {
    pub(super) admission: Admission,
    pub(super) booted: RunningMember,
    /// The commit index at the start. The member replays its log until it has applied that.
    pub(super) boot_commit: u64,
    pub(super) contacts: Vec<Member>,
    /// The members that the transport dials.
    pub(super) peers: BTreeSet<u64>,
    /// The machine at the other end of each outgoing connection, by member id.
    pub(super) links: BTreeMap<u64, usize>,
    /// The machines whose present processes have exchanged hellos with this one, whatever came of it.
    pub(super) greeted: BTreeSet<usize>,
    /// The listed members of other histories beside which it has started after a restore.
    pub(super) rivals: Vec<Directory>,
    pub(super) handler: Rc<JoinHandler>,
    /// The words, reads and changes for which callers wait.
    pub(super) proposed: BTreeSet<String>,
    pub(super) reads: BTreeMap<u64, Slot<()>>,
    pub(super) changes: BTreeMap<ProposalId, Slot<Changed>>,
    /// Whether it has acknowledged a write since the operator's last action.
    pub(super) has_written: bool,
    publishes_in: u64,
}

/// The outputs of the members of one history.
#[derive(Default)]
pub(super) struct Outputs {
    pub(super) sent: Vec<Transmission>,
    pub(super) acknowledged: BTreeSet<String>,
    /// The members whose removal any member has applied.
    pub(super) removed: BTreeSet<u64>,
    /// Whether the leader leaves the level upgrade for later.
    pub(super) delays_upgrade: bool,
}

impl Process {
    pub(super) fn new(recovered: &Recovered, handler: JoinHandler) -> Self {
        Self {
            admission: Admission::new(recovered),
            booted: RunningMember::booted(recovered),
            boot_commit: recovered.hard_state.commit,
            contacts: recovered.contacts.clone(),
            peers: recovered.others().map(|member| member.id).collect(),
            links: BTreeMap::new(),
            greeted: BTreeSet::new(),
            rivals: Vec::new(),
            handler: Rc::new(handler),
            proposed: BTreeSet::new(),
            reads: BTreeMap::new(),
            changes: BTreeMap::new(),
            has_written: false,
            publishes_in: 0,
        }
    }
}

impl harness::Process for Process {
    type Machine = Words;
    type Store = WalStore;
    type Host = ();
    type Env = Outputs;

    fn notify(node: &mut Node, cx: &mut Context<'_>, activity: Activity<'_, Self>) {
        match activity {
            Activity::Sent(packet) => cx.env.sent.push(packet),
            Activity::Answered(command, ()) => {
                if let Some(word) =
                    node.process.proposed.take(&*String::from_utf8_lossy(&command.data))
                {
                    node.process.has_written = true;
                    cx.env.acknowledged.insert(word);
                }
            }

            Activity::ReadServed { token, .. } => {
                if let Some(slot) = node.process.reads.remove(&token) {
                    slot.replace(Some(()));
                }
            }

            Activity::Event(Event::Members { id, result }) => {
                if let Some(slot) = node.process.changes.remove(&id) {
                    slot.replace(Some(result.map_err(|error| error.to_string())));
                }
            }
            Activity::Event(Event::Refused { id, error }) => {
                if let Some(slot) = node.process.changes.remove(&id) {
                    slot.replace(Some(Err(error.to_string())));
                }
            }

            Activity::Event(Event::MembersChanged) => cx.env.removed.extend(node.core.gone()),
            Activity::Event(Event::SnapshotWanted(_)) => {
                node.jobs.push_back(Job::Notice(SnapshotNotice::Wanted));
            }
            _ => {}
        }
    }

    fn digest(node: &mut Node, _: &mut Outputs) -> Result<u64, Error> {
        Ok(node.machine.state.digest)
    }

    fn defers_fetches(_: &Outputs) -> bool {
        false
    }
}

pub(super) fn voters(node: &Node) -> Vec<u64> {
    node.core.cluster().voters().map(|voter| voter.id).collect()
}

pub(super) fn is_replaying(node: &Node) -> bool {
    node.core.applied() < node.process.boot_commit
}

/// The members as a node knows them: its contacts, until its log lists it.
pub(super) fn known_members(node: &Node) -> Vec<&Member> {
    match node.core.cluster().member(node.id) {
        Some(_) => node.core.cluster().members().collect(),
        None => node.process.contacts.iter().collect(),
    }
}

/// The periodic work of the node thread.
pub(super) fn tick(node: &mut Node, cx: &mut Context<'_>) -> Result<(), Error> {
    let Node { id, core, process, .. } = node;
    core.advance_ticks(1);
    process.admission.count(core);
    process.peers.extend(core.cluster().members().map(|member| member.id));
    process.peers.retain(|peer| peer != id && !core.gone().contains(peer));
    process.publishes_in = process.publishes_in.saturating_sub(1);
    if process.publishes_in == 0
        && core.vitals().leader != 0
        && let Some(own) = core.cluster().member(*id)
        && let Some(update) =
            Attributes::unpublished(None, own, process.admission.directory_id, core)
    {
        process.publishes_in = PUBLISH_INTERVAL;
        node.propose([Proposal::Attributes(update)]);
    }
    if node.core.cluster().awaits_promotion(node.id) {
        let id = node.next_id();
        node.core.propose_awaited_promotion(|| id);
    }
    node.send_final_heartbeats(cx);
    let links = take(&mut node.process.links);
    if !cx.env.delays_upgrade {
        node.raise_levels(|peer| links.contains_key(&peer));
    }
    node.process.links = links;
    node.compact(cx)
}

pub(super) fn poll(node: &mut Node, cx: &mut Context<'_>) -> Result<(), Error> {
    let links = take(&mut node.process.links);
    if !cx.env.delays_upgrade {
        node.begin_history(|peer| links.contains_key(&peer));
    }
    node.process.links = links;
    node.poll(cx)
}

/// The work of the writer and of the snapshot's threads.
pub(super) fn write(node: &mut Node, cx: &mut Context<'_>) -> Result<(), Error> {
    take(&mut node.tasks).into_iter().try_for_each(|task| node.run_task(task, cx))?;
    node.append(usize::MAX, cx)?;
    node.sync(cx)?;
    node.report(true, cx)
}

/// Applies up to `count` entries.
pub(super) fn apply(node: &mut Node, count: u64, cx: &mut Context<'_>) -> Result<(), Error> {
    if let Some(index) = node.apply(node.applied().index + count, cx)? {
        node.core.handle_applied(index);
    }
    Ok(())
}
