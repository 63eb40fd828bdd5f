//! Chooses each step of a start. All functions here are pure.
//!
//! [`start_node`], [`restart_node`] and [`restart_as_standalone_node`] are the counterparts of `startNode`,
//! `restartNode` and `restartAsStandaloneNode` in etcd's `raft.go`. [`repair`] has none. The three only choose a
//! [`Boot`]. The code that reads and writes the log for it is in `oarlock-core`:
//!
//! * for [`start_node`], `bootstrap` and `join` in [`bootstrap/start.rs`][start], or
//!   [`bootstrap_from_backup`](oarlock_core::bootstrap::bootstrap_from_backup);
//! * for [`restart_node`], `restart` in [`bootstrap/start.rs`][start];
//! * for [`restart_as_standalone_node`], `rescue` in [`bootstrap/standalone.rs`][standalone].
//!
//! A process may be killed between any two steps, or within one. The next start then begins without [`Progress`], so
//! whatever it has to know is in the [`Directory`].
//!
//! [start]: https://github.com/oarlock-rs/oarlock/blob/main/crates/core/src/bootstrap/start.rs
//! [standalone]: https://github.com/oarlock-rs/oarlock/blob/main/crates/core/src/bootstrap/standalone.rs

use std::path::PathBuf;

use oarlock_core::bootstrap::Boot;

use super::directory::{Directory, Log};
use super::repair::Confirmed;
use super::rescue::RescueNeed;
use super::{Goal, Intent, Recheck, Rescue, RescueGuard};
use crate::markers::Confirmation;

/// One step of a start.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Opens the log, if there is one.
    OpenLog,
    /// Makes all checks that need no peer. It precedes every [`StartCheck`] that can change the cluster (M23).
    CheckLocally,
    /// Asks the peers, again and again if necessary, until their answers decide the [`StartCheck`] or its time
    /// has passed.
    Ask(StartCheck),
    /// Changes a marker file.
    Mark(Marker),
    /// Moves all data of a member that was replaced. The start then begins anew.
    SetAside,
    /// Moves the snapshots whose log is lost.
    SetSnapshotsAside,
    /// Creates an empty log. It fails beside snapshots, whose log is lost.
    CreateLog,
    /// Lets the program bootstrap the member from its other data.
    Import,
    /// Writes the start into the log.
    Boot(Box<Boot>),
    /// Hands the log to the program, which runs the node.
    Run,
    Refuse(Obstacle),
}

/// What a starting member asks its peers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StartCheck {
    /// May this member bootstrap the cluster (M13)?
    Bootstrap,
    /// Does any member admit this one (M10)?
    Join,
    /// Does a member admit this one, or are all its fellow founders (M15)?
    JoinOrBootstrap,
    /// Could another history serve beside this restored member, or beside the result of its rescue (M3)?
    Restored { is_rescue: bool },
    /// Does the cluster expect a member at this URL that has never run (M15)?
    ExpectsNewMember,
    /// Does the directory belong to the cluster of the listed members (M13)?
    Belongs,
    /// Does no listed peer have another history than this member, which has always been alone (M25)?
    IsOnlyHistory,
    /// Is the majority lost, and is this the survivor to rescue (M18)?
    NeedsRescue,
    /// Does a URL that the log records lead to this process, so that it is not a copy (M18)?
    IsOriginal,
    /// Is this the directory of the member at this URL, and does the cluster have its entries (M22)?
    ConfirmOwner,
    /// Will a member replace the directory's owner by a new member (M16)?
    Replace,
}

/// A change of the marker files.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Marker {
    /// This start is asked to rescue.
    RescueOrdered,
    /// The rescue is about to be made, and removes the members at these URLs.
    RescueBegins(Vec<String>),
    /// The member is about to ask for its own removal, or to move its data.
    RepairBegins(Confirmation),
    /// The member has booted.
    Booted,
}

/// Why the directory alone forbids a start.
#[derive(Debug, PartialEq)]
pub(super) enum Obstacle {
    Duplicate,
    NothingToRescue,
    NotEmpty,
    /// The data cannot be used, and the program does not repair it.
    Fault,
    /// A repair has no peer to ask.
    Alone,
    /// This directory holds the data of an earlier repair.
    EarlierRepair(PathBuf),
}

/// Why a member cannot run with its data, if a repair may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataFault {
    /// The data is damaged, or has lost entries.
    Damaged,
    /// The cluster has removed the member.
    Removed,
}

/// The results of the steps so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) is_checked: bool,
    /// The last change of the marker files.
    pub(super) marked: Option<Marker>,
    pub(super) expects_new_member: Option<bool>,
    /// How the peers let a member without data start.
    pub(super) admitted: Option<Box<Boot>>,
    pub(super) rescue_need: Option<RescueNeed>,
    pub(super) booted: Option<Booted>,
    pub(super) belongs: bool,
    pub(super) fault: Option<DataFault>,
    pub(super) confirmed: Option<Confirmed>,
    pub(super) is_replaced: bool,
    /// Whether this start has set data aside.
    pub(super) is_repaired: bool,
}

/// What a boot has shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Booted {
    pub(super) is_first_start: bool,
    pub(super) has_run_alone: bool,
}

/// The next step of a start.
pub(super) fn next(intent: &Intent, directory: &Directory, progress: &Progress) -> Step {
    // A rescue wants this member's own data.
    let repairs = intent.repairs && !intent.goal.is_rescue();
    if repairs && directory.is_repairing && directory.set_aside.is_some() {
        return Step::SetAside; // a crash has interrupted the move
    }
    if directory.is_duplicate {
        return Step::Refuse(Obstacle::Duplicate);
    }
    if progress.fault.is_some() {
        return if repairs {
            repair(intent, directory, progress)
        } else {
            Step::Refuse(Obstacle::Fault)
        };
    }

    if let Some(booted) = progress.booted {
        return after_boot(intent, booted, progress);
    }

    match (directory.log, intent.goal) {
        (Log::Unopened, _) => Step::OpenLog,
        (Log::HoldsMember, Goal::Rescue(rescue)) => {
            restart_as_standalone_node(rescue, intent.rescue_guard, directory, progress)
        }
        (Log::HoldsMember, Goal::Restore) => Step::Refuse(Obstacle::NotEmpty),
        (Log::HoldsMember, _) => restart_node(directory),
        (Log::Lost, goal) if directory.has_import && !goal.is_rescue() => Step::SetSnapshotsAside,
        (Log::Lost | Log::Missing, _) if directory.has_import => Step::CreateLog,
        (Log::Empty, _) if directory.has_import => Step::Import,
        (_, Goal::Rescue(_)) => Step::Refuse(Obstacle::NothingToRescue),
        (log, Goal::Found | Goal::Restore) => {
            start_node(StartCheck::Bootstrap, intent, log, progress)
        }
        // The data that was set aside proves that the cluster exists.
        (log, Goal::Enter { may_found: true }) if !progress.is_repaired => {
            start_node(StartCheck::JoinOrBootstrap, intent, log, progress)
        }
        (log, _) => start_node(StartCheck::Join, intent, log, progress),
    }
}

/// A member without data bootstraps a cluster or joins one, as the answers to `check` allow.
fn start_node(check: StartCheck, intent: &Intent, log: Log, progress: &Progress) -> Step {
    if log == Log::Missing && intent.creates_log_first {
        return Step::CreateLog;
    }
    if !progress.is_checked {
        return Step::CheckLocally;
    }

    // The snapshots show that a member has run here, so only a newly added member may take their place (M15).
    if log == Log::Lost {
        match progress.expects_new_member {
            None if intent.goal.may_join() => return Step::Ask(StartCheck::ExpectsNewMember),
            Some(true) => return Step::SetSnapshotsAside,
            _ if intent.creates_log_first || intent.repairs => return Step::CreateLog,
            _ => {} // the peers' refusal says more than the lost log
        }
    }

    match &progress.admitted {
        None => Step::Ask(check),
        Some(_) if log != Log::Empty => Step::CreateLog,
        Some(how) => Step::Boot(how.clone()),
    }
}

/// A member with data continues from its log, whatever the program says about a new cluster. It needs no peer.
fn restart_node(directory: &Directory) -> Step {
    if directory.is_newly_restored {
        return Step::Ask(StartCheck::Restored { is_rescue: false });
    }
    Step::Boot(Box::new(Boot::Restart))
}

/// A survivor goes on alone, unless the order may have been forgotten in the program, or the peers object (M18).
fn restart_as_standalone_node(
    rescue: Rescue,
    guard: RescueGuard,
    directory: &Directory,
    progress: &Progress,
) -> Step {
    if guard == RescueGuard::Ignore && directory.follows_rescue {
        if directory.may_be_rescued_copy {
            return Step::Ask(StartCheck::IsOriginal);
        }
        return restart_node(directory);
    }
    if !progress.is_checked {
        return Step::CheckLocally;
    }

    // The marker precedes any refusal, because a supervisor repeats the start until the others happen to be silent.
    // With `RescueGuard::Ignore` the marker would cancel a rescue that is interrupted, so only a refusal sets it.
    if guard == RescueGuard::AwaitMajority && progress.marked.is_none() {
        return Step::Mark(Marker::RescueOrdered);
    }

    if directory.is_newly_restored && rescue.asks {
        return Step::Ask(StartCheck::Restored { is_rescue: true });
    }
    let former_urls = match &progress.rescue_need {
        None if rescue.asks => return Step::Ask(StartCheck::NeedsRescue),
        Some(RescueNeed::Restart) => return restart_node(directory),
        Some(RescueNeed::Alone) if guard == RescueGuard::AwaitMajority => {
            return restart_node(directory);
        }
        Some(RescueNeed::Rescue { former_urls }) => former_urls.clone(),
        None | Some(RescueNeed::Alone) => Vec::new(),
    };

    if !matches!(progress.marked, Some(Marker::RescueBegins(_))) {
        return Step::Mark(Marker::RescueBegins(former_urls));
    }
    Step::Boot(Box::new(Boot::Standalone(rescue.options)))
}

/// A member with unusable data has itself replaced, and only then sets that data aside (M22).
fn repair(intent: &Intent, directory: &Directory, progress: &Progress) -> Step {
    if let Some(earlier) = &directory.set_aside {
        return Step::Refuse(Obstacle::EarlierRepair(earlier.clone()));
    }
    if !progress.is_checked {
        return Step::CheckLocally;
    }
    if intent.others().is_empty() {
        return Step::Refuse(Obstacle::Alone);
    }

    let Some(confirmed) = progress.confirmed else { return Step::Ask(StartCheck::ConfirmOwner) };
    // The marker lets a member go on after its own request has removed it. A member that others have removed gets no
    // such right, and needs the marker only for the move.
    let needs_marker = progress.is_replaced || !confirmed.has_successor;
    if needs_marker && progress.marked.is_none() {
        return Step::Mark(Marker::RepairBegins(confirmed.by));
    }
    if progress.is_replaced { Step::SetAside } else { Step::Ask(StartCheck::Replace) }
}

/// Every kind of start ends here.
fn after_boot(intent: &Intent, booted: Booted, progress: &Progress) -> Step {
    if progress.marked != Some(Marker::Booted) {
        return Step::Mark(Marker::Booted);
    }

    if booted.is_first_start || progress.belongs {
        return Step::Run;
    }
    let may_list_others = intent.members.is_empty() || !intent.others().is_empty();
    match intent.recheck {
        Recheck::Always => Step::Ask(StartCheck::Belongs),
        Recheck::AlwaysAlone if booted.has_run_alone && may_list_others => {
            Step::Ask(StartCheck::IsOnlyHistory)
        }
        Recheck::AlwaysAlone | Recheck::Never => Step::Run,
    }
}
