//! Every failpoint of the crate, the roles in which a member reaches it, and the activity that leads there.

/// The member on which the point is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The member of a cluster of one.
    Alone,
    /// The leader of three.
    Leader,
    /// A follower of three.
    Follower,
}

/// The activity that leads a member to the point, in addition to the writes that never stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The writes are enough. They also lead to snapshots of the member's own state.
    Writes,
    /// Leadership moves away from the member or to it. A lone member restarts.
    Election,
    /// A follower needs a snapshot from the leader.
    Install,
    /// Learners are added and removed.
    Change,
    /// The member stops and starts again.
    Restart,
}

/// The effect of an error that is injected at the point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Nothing can fail there.
    None,
    /// The node ends with the error.
    EndsNode,
    /// The member does not boot.
    FailsBoot,
    /// A snapshot of the own state is not taken; the next one is.
    FailsSnapshot,
    /// A snapshot is not received; it is sent again.
    FailsTransfer,
}

pub(crate) struct Point {
    pub(crate) name: &'static str,
    pub(crate) places: &'static [Place],
    pub(crate) trigger: Trigger,
    pub(crate) failure: Failure,
}

const EVERYWHERE: &[Place] = &[Place::Alone, Place::Leader, Place::Follower];
const OF_THREE: &[Place] = &[Place::Leader, Place::Follower];
const LEADER: &[Place] = &[Place::Leader];
const FOLLOWER: &[Place] = &[Place::Follower];

const fn point(
    name: &'static str,
    places: &'static [Place],
    trigger: Trigger,
    failure: Failure,
) -> Point {
    Point { name, places, trigger, failure }
}

/// O1: the role is published before all other effects of a Ready.
pub(crate) const ROLE: &[Point] = &[
    point("raftBeforePublishRole", EVERYWHERE, Trigger::Election, Failure::None),
    point("raftAfterPublishRole", EVERYWHERE, Trigger::Election, Failure::None),
];

/// O4, O7, O15, O16: which messages may leave before the sync.
pub(crate) const SENDING: &[Point] = &[
    point("raftBeforeLeaderSend", LEADER, Trigger::Writes, Failure::None),
    point("raftAfterLeaderSend", LEADER, Trigger::Writes, Failure::None),
    point("raftBeforeAdvance", EVERYWHERE, Trigger::Writes, Failure::None),
    point("raftAfterAdvance", EVERYWHERE, Trigger::Writes, Failure::None),
    point("raftBeforeFollowerSend", FOLLOWER, Trigger::Writes, Failure::None),
    point("raftAfterFollowerSend", FOLLOWER, Trigger::Writes, Failure::None),
    point("raftBeforeWriterSend", FOLLOWER, Trigger::Writes, Failure::None),
    point("raftAfterWriterSend", FOLLOWER, Trigger::Writes, Failure::None),
];

/// O3, O7, O16: writes and syncs of the log.
pub(crate) const SAVING: &[Point] = &[
    point("raftBeforeSave", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("raftBeforeSync", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("raftAfterSave", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
];

/// O3, O23: committed entries are applied.
pub(crate) const APPLYING: &[Point] = &[
    point("raftBeforeApply", EVERYWHERE, Trigger::Writes, Failure::None),
    point("raftAfterApply", EVERYWHERE, Trigger::Writes, Failure::None),
    point("beforeApplyOneEntryNormal", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("afterApplyOneEntryNormal", EVERYWHERE, Trigger::Writes, Failure::None),
];

/// O6, O9: snapshots of the member's own state, and the release of the entries that they cover.
pub(crate) const OWN_SNAPSHOTS: &[Point] = &[
    point("raftBeforeTakeSnap", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("raftAfterTakeSnap", EVERYWHERE, Trigger::Writes, Failure::None),
    point("raftBeforeCommitSnap", EVERYWHERE, Trigger::Writes, Failure::FailsSnapshot),
    point("raftAfterCommitSnap", EVERYWHERE, Trigger::Writes, Failure::FailsSnapshot),
    point("raftBeforeMarkSnap", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("raftAfterMarkSnap", EVERYWHERE, Trigger::Writes, Failure::None),
    point("raftBeforeWALRelease", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
    point("raftAfterWALRelease", EVERYWHERE, Trigger::Writes, Failure::EndsNode),
];

/// O5, O10, O17, O25: snapshots that come from a leader.
pub(crate) const INSTALLING: &[Point] = &[
    point("raftBeforeReceiveSnap", FOLLOWER, Trigger::Install, Failure::FailsTransfer),
    point("raftAfterReceiveSnap", FOLLOWER, Trigger::Install, Failure::FailsTransfer),
    point("raftBeforeStepSnap", FOLLOWER, Trigger::Install, Failure::None),
    point("raftAfterStepSnap", FOLLOWER, Trigger::Install, Failure::None),
    point("raftBeforeSaveSnap", FOLLOWER, Trigger::Install, Failure::EndsNode),
    point("raftAfterSaveSnap", FOLLOWER, Trigger::Install, Failure::EndsNode),
    point("raftBeforeApplySnap", FOLLOWER, Trigger::Install, Failure::EndsNode),
    point("raftAfterApplySnap", FOLLOWER, Trigger::Install, Failure::None),
    point("raftBeforeReportSnap", LEADER, Trigger::Install, Failure::None),
    point("raftAfterReportSnap", LEADER, Trigger::Install, Failure::None),
];

/// O7, O8: changes of the members.
pub(crate) const CHANGING: &[Point] = &[
    point("beforeApplyOneConfChange", EVERYWHERE, Trigger::Change, Failure::None),
    point("afterApplyOneConfChange", EVERYWHERE, Trigger::Change, Failure::None),
    point("raftBeforeAnswerChange", EVERYWHERE, Trigger::Change, Failure::None),
    point("raftAfterAnswerChange", EVERYWHERE, Trigger::Change, Failure::None),
];

/// O14: the end of a node, in order.
pub(crate) const STOPPING: &[Point] = &[
    point("raftBeforeStop", EVERYWHERE, Trigger::Restart, Failure::None),
    point("raftBeforeTransportStop", EVERYWHERE, Trigger::Restart, Failure::None),
    point("raftAfterTransportStop", OF_THREE, Trigger::Restart, Failure::None),
    point("raftBeforeLogClose", EVERYWHERE, Trigger::Restart, Failure::None),
    point("raftAfterLogClose", EVERYWHERE, Trigger::Restart, Failure::None),
];

/// O20: a boot makes the log durable before raft sees it.
pub(crate) const BOOTING: &[Point] = &[
    point("bootBeforeSave", EVERYWHERE, Trigger::Restart, Failure::FailsBoot),
    point("bootAfterSave", EVERYWHERE, Trigger::Restart, Failure::FailsBoot),
];

pub(crate) const ALL: &[&[Point]] =
    &[ROLE, SENDING, SAVING, APPLYING, OWN_SNAPSHOTS, INSTALLING, CHANGING, STOPPING, BOOTING];

/// The points and places at which whole processes are killed, which takes long: every fourth point, at one of its
/// places in turn. `OARLOCK_FULL` takes every point, and `OARLOCK_LONG` also every place.
pub(crate) fn for_processes() -> impl Iterator<Item = (&'static Point, Place)> {
    let is_long = std::env::var_os("OARLOCK_LONG").is_some();
    let step = if is_long || std::env::var_os("OARLOCK_FULL").is_some() { 1 } else { 4 };
    ALL.iter().flat_map(|group| *group).enumerate().step_by(step).flat_map(
        move |(number, point)| {
            let places = point.places;
            let chosen = if is_long { places } else { &places[number % places.len()..][..1] };
            chosen.iter().map(move |place| (point, *place))
        },
    )
}
