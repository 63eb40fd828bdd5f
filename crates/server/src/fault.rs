//! Turns errors of the libraries into failures of the process, with their cause and what to do.

use std::{io, path::Path, sync::Arc};

use oarlock_admission::setup::{DataFault, SetupError};
use oarlock_etcd_config::{CliError, ConfigError, ErrorKind, LOOK_AT_DISK, etcd_data};
use oarlock_grpc::TooFewFiles;
use oarlock_membership::JoinError;
use oarlock_raftnode::error::{NodeError, StartError};
use oarlock_raftnode::storage::{LogError, SnapshotError, WalStoreError};
use oarlock_raftnode::{
    NodeEnd,
    bootstrap::{BootError, DirectoryVerdict, Remedy, ReplayError, Unwelcome},
    chain::causes,
};
use oarlock_wal::{Error as WalError, NoRoom, snapshot::Error as FileError};

use crate::exit::{Failure, Kind};

/// What to do before a member whose data is not reliable is replaced.
pub(crate) const KEEP: &str = "keep the directory for inspection. If it is the only copy there is, restore a \
    backup, or let `oarlock wal repair` show what can be kept. Otherwise the others have the data";

/// What else a rescue can do that has no room for its snapshot.
const NO_BUMP: &str = "or add --bump-revision=0, with which the rescue writes no snapshot, but may give out revisions \
    again that clients have seen";

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        match &error {
            // People get the whole usage message, the last line for machines only its first paragraph.
            CliError::Clap(clap) => {
                Self::from(error.explain()).with_text(clap.render().to_string())
            }
            _ => error.explain().into(),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let kind = match error.kind {
            ErrorKind::Invalid => Kind::Usage,
            ErrorKind::Io => Kind::Io,
        };
        let mut failure = Self::new(kind, error.message);
        failure.is_denied = error.is_denied;
        if let Some(help) = error.help {
            failure = failure.help(help);
        }
        match error.file {
            Some(file) => failure.at(file, None),
            None => failure,
        }
    }
}

impl From<TooFewFiles> for Failure {
    fn from(error: TooFewFiles) -> Self {
        Self::new(Kind::Usage, error)
            .help("raise the limit: ulimit -n, or LimitNOFILE= in a systemd unit")
    }
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Self {
        match &error {
            SetupError::Open { source, dir } => store(source, dir),
            SetupError::Unwelcome(reason) => unwelcome(reason),
            SetupError::OtherMembers(error) => join_failure(error),
            SetupError::Marker { path, source } => io_failure(&error, source).at(path, None),
            SetupError::Boot { source, .. } => match &**source {
                // Of the steps of a start, only a rescue's bump fails in this way.
                BootError::Snapshot(SnapshotError::NoSpace { .. }) => boot(source).more_help(NO_BUMP),
                _ => boot(source),
            },
            SetupError::Start(error) => start(error),
            SetupError::Replay { source, .. } => replay(source),
            SetupError::InUse { url } => {
                let error = format!(
                    "the member at {url} has already been bootstrapped, and its data is not here"
                );
                let help = "with --self-repair, all members need that flag, and this one in their --initial-cluster";
                Self::new(Kind::NotMember, error).help(help).remedy(Remedy::PutBack)
            }
            SetupError::Founders(_) | SetupError::NotAFounder { .. } => {
                Self::from_error(Kind::Usage, &error)
            }
            SetupError::RescueOfCopy { .. } => Self::from_error(Kind::NotMember, &error).help(
                "to make a cluster of its own from this directory, as in a drill, add --skip-rescue-check. Take \
                 --force-new-cluster out only if this is the real member: a copy would take \
                 that member's place in its cluster. If the real cluster has lost its majority, run `oarlock \
                 rescue` on the survivor with the newest log",
            ),
            SetupError::CopyAfterRescue { .. } => Self::from_error(Kind::NotMember, &error).help(
                "if this is the real member, and it has moved, drop the flag: start without --force-new-cluster \
                 and --skip-rescue-check. Never do that with a copy, which would take that member's place. To \
                 make a cluster of its own from a copy, as in a drill, run `oarlock rescue` on it, and start again",
            ),
            SetupError::RestoredBesideOther { .. } => Self::from_error(Kind::NotMember, &error).help(
                "give each `oarlock snapshot restore` its member's --name, --initial-advertise-peer-urls and \
                 --initial-cluster, and start without --force-new-cluster",
            ),
            SetupError::Unresolved { .. } => Self::from_error(Kind::Io, &error).help(
                "start again when the name resolves, or spell --initial-cluster and --initial-advertise-peer-urls as \
                 `etcdctl member list` does",
            ),
            SetupError::NoCluster { .. } => {
                Self::from_error(Kind::InUse, &error).help("correct that, and start again")
            }
            _ => match error.remedy() {
                None => Self::from_error(Kind::Io, &error),
                Some(Remedy::Wait) => Self::from_error(Kind::InUse, &error).remedy(Remedy::Wait),
                Some(remedy) => Self::from_error(Kind::NotMember, &error).remedy(remedy),
            },
        }
    }
}

fn join_failure(error: &JoinError) -> Failure {
    let add =
        "add the member first (etcdctl member add) and use the --initial-cluster that it prints";
    match error {
        JoinError::Initial(_) | JoinError::NotListed { .. } => {
            Failure::from_error(Kind::Usage, error).help(add)
        }
        JoinError::AlreadyStarted { .. } => {
            Failure::from_error(Kind::NotMember, error).remedy(Remedy::PutBack)
        }
        other => Failure::from_error(Kind::NotMember, other).help(add),
    }
}

/// The member's own data is not reliable, for a cause that may be no damage.
fn unreliable(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::from_error(Kind::Damaged, error).help(KEEP).remedy(Remedy::Replace)
}

/// The member's own data is damaged.
fn damage(error: &(dyn std::error::Error + 'static)) -> Failure {
    unreliable(error).repairable(true)
}

/// An earlier run, or this one, has found that the member's data must take no part any more (M19).
fn verdict(id: u64, verdict: DirectoryVerdict) -> Failure {
    let failure = Failure::new(Kind::NotMember, format_args!("member {id:x} {verdict}"));
    match verdict.remedy() {
        // If the others were reverted too, it may have writes that they lack.
        Remedy::Replace => {
            let help = "keep this data directory; only if no other member has more data, run `oarlock rescue` on it";
            failure.help(help).remedy(Remedy::Replace).repairable(true)
        }
        remedy => failure.remedy(remedy),
    }
}

/// The log or the snapshots in `member_dir` could not be opened.
pub(crate) fn store(error: &WalStoreError, member_dir: &Path) -> Failure {
    match error {
        WalStoreError::Log(error) => log(error, &member_dir.join("wal")),
        WalStoreError::Snapshots(error) => snapshot_file(error),
        WalStoreError::LogMissing { .. } => damage(error).at(member_dir.join("wal"), None),
        other => Failure::from_error(Kind::Internal, other),
    }
}

/// The log in `dir` could not be opened or read.
pub(crate) fn log(error: &WalError, dir: &Path) -> Failure {
    match error {
        WalError::Corrupt { segment, offset, .. } => damage(error)
            .context(format_args!("the log in {} is damaged", dir.display()))
            .at(dir.join(segment.to_string()), Some(*offset)),
        WalError::UnknownVersion { segment, offset, .. } => {
            Failure::from_error(Kind::Damaged, error)
                .context(format_args!("the log in {} is of a newer version", dir.display()))
                .at(dir.join(segment.to_string()), Some(*offset))
                .remedy(Remedy::Upgrade)
        }
        WalError::Locked { path, .. } => {
            Failure::from_error(Kind::InUse, error).at(path, None).help(
                "another oarlock serves from this --data-dir: stop it, or choose another directory",
            )
        }
        WalError::NotFound { dir } => {
            Failure::from_error(Kind::Usage, error).at(dir, None).help(help_without_log(dir))
        }
        WalError::NoSpace { source, .. }
        | WalError::Io { source, .. }
        | WalError::NotPrepared { source, .. } => io_failure(error, source),
        other => Failure::from_error(Kind::Io, other).help(LOOK_AT_DISK),
    }
}

fn help_without_log(dir: &Path) -> String {
    // Beside a database of etcd, our log would be `member/oarlock/wal`. A log may also be given directly.
    let of_etcd = dir.ancestors().take(3).filter_map(etcd_data::found_in).last();
    match of_etcd {
        Some(file) => format!(
            "{} is data of a real etcd: look at it with etcd's own tools, or give its member/snap/db to \
             `oarlock snapshot restore --skip-hash-check`",
            file.display()
        ),
        None => "give the --data-dir of a member that has run".to_owned(),
    }
}

pub(crate) fn snapshot_file(error: &FileError) -> Failure {
    match error {
        FileError::Corrupt { path, offset, .. } => damage(error).at(path, Some(*offset)),
        FileError::UnknownVersion { path, .. } => {
            Failure::from_error(Kind::Damaged, error).at(path, None).remedy(Remedy::Upgrade)
        }
        FileError::Io { source, .. } => io_failure(error, source),
        other => Failure::from_error(Kind::Io, other).help(LOOK_AT_DISK),
    }
}

/// A failure to open, read or write a file.
fn io_failure(error: &(dyn std::error::Error + 'static), source: &io::Error) -> Failure {
    let mut failure = Failure::from_error(Kind::Io, error);
    if let Some(path) = file_of(error) {
        failure = failure.at(path, None);
    }

    if let Some(missing) = NoRoom::of(source) {
        return failure.help(format!("{missing}; then start again: nothing acknowledged is lost"));
    }
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            failure.help("let the user that runs oarlock own the --data-dir")
        }
        _ => failure.help(LOOK_AT_DISK),
    }
}

fn as_wal_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a WalError> {
    // All later errors of a log share its first failure.
    error.downcast_ref().or_else(|| error.downcast_ref::<Arc<WalError>>().map(|first| &**first))
}

/// The file that an error, or one of its sources, names.
fn file_of<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Path> {
    for cause in causes(error) {
        if let Some(
            WalError::NoSpace { path, .. }
            | WalError::NotPrepared { path, .. }
            | WalError::Io { path, .. },
        ) = as_wal_error(cause)
        {
            return Some(path);
        }
        if let Some(FileError::Io { path, .. }) = cause.downcast_ref() {
            return Some(path);
        }
    }
    None
}

/// The data on disk is not a valid start.
pub(crate) fn boot(error: &BootError) -> Failure {
    match error {
        BootError::Log(error) => log_error(error),
        BootError::Snapshot(error) => snapshot_error(error),
        BootError::DirectoryVerdict { id, verdict: found, .. } => verdict(*id, *found),
        BootError::Removed { .. } | BootError::AlreadyStarted { .. } => {
            Failure::from_error(Kind::NotMember, error)
                .remedy(error.remedy().unwrap_or(Remedy::Replace))
        }
        BootError::AlreadyInitialised { .. } | BootError::NotInitialised | BootError::ZeroId => {
            Failure::from_error(Kind::Usage, error)
        }
        BootError::NotAMember { .. } | BootError::Founders(_) => {
            Failure::from_error(Kind::Usage, error)
                .help("check --initial-cluster and --initial-advertise-peer-urls")
        }
        BootError::Unfinished(_) => Failure::from_error(Kind::Damaged, error)
            .help("move the data directory aside, and run `oarlock snapshot restore` again"),
        other => match other.remedy() {
            Some(Remedy::Replace) => damage(other),
            Some(remedy) => Failure::from_error(Kind::Damaged, other).remedy(remedy),
            None => unreliable(other),
        },
    }
}

/// The state of a stopped member could not be rebuilt.
pub(crate) fn replay(error: &ReplayError) -> Failure {
    match error {
        ReplayError::Boot(error) => boot(error),
        ReplayError::Start(error) => start(error),
        ReplayError::Apply(error) => node(error),
        other => Failure::from_error(Kind::Internal, other),
    }
}

/// The node could not be started.
pub(crate) fn start(error: &StartError) -> Failure {
    match error {
        StartError::Config(error) => Failure::from_error(Kind::Usage, error),
        StartError::Log(error) => log_error(error),
        StartError::Snapshot(error) => snapshot_error(error),
        StartError::SnapshotHead { .. }
        | StartError::OtherSnapshots { .. }
        | StartError::ForeignSnapshots { .. }
        | StartError::Restore(_)
        | StartError::StateMachineAhead { .. } => unreliable(error),
        StartError::Duplicate { .. } => {
            Failure::from_error(Kind::NotMember, error).remedy(Remedy::SaveAndReplace)
        }
        StartError::Transport(_) | StartError::Thread(_) => Failure::from_error(Kind::Io, error),
        other => Failure::from_error(Kind::Internal, other),
    }
}

/// The end of the node: without an error, or a failure.
pub(crate) fn end(end: &NodeEnd) -> Result<(), Failure> {
    match end {
        NodeEnd::Stopped => Ok(()),
        NodeEnd::Removed => Err(removed()),
        NodeEnd::Failed(error) => Err(node(error)),
        other => Err(Failure::new(
            Kind::Internal,
            format!("the node ended in an unknown way: {other:?}"),
        )),
    }
}

/// This member was removed from its cluster. The words are etcd's, for which scripts wait.
pub(crate) fn removed() -> Failure {
    let mut failure =
        Failure::new(Kind::NotMember, "the member has been permanently removed from the cluster");
    failure.fault = Some(DataFault::Removed);
    let help = "to be a member again, move this data directory aside, add the member (etcdctl member add) unless that \
                is done or all members have --self-repair and list it, and start it with --initial-cluster-state \
                existing. If another member has run at its URL since, first remove that one (etcdctl member remove). \
                In any case, keep this data directory, and delete it only once the cluster is known to have its data. \
                If the cluster has no majority without the successors of removed members, start those from their own \
                directories, or run `oarlock rescue` on a survivor";
    failure.help(help)
}

/// The failure for an objection of the other members. The help names the likely mistake, and then the remedy.
pub(crate) fn unwelcome(error: &Unwelcome) -> Failure {
    let failure = Failure::from_error(Kind::NotMember, error);

    let mistake = match error {
        Unwelcome::Removed { .. } => return removed(),
        Unwelcome::DirectoryVerdict { id, verdict: found, .. } => return verdict(*id, *found),
        Unwelcome::AlreadyBootstrapped { .. } => {
            "if the data directory was moved, give its --data-dir; if it holds writes that this member has served \
             alone, save them with `oarlock snapshot export`; if most members have lost their data, first stop the \
             members without data and keep them from restarting, or they bootstrap an empty cluster, and only then \
             stop a survivor and run `oarlock rescue` on it"
        }
        Unwelcome::Dialled { .. } => {
            let help = "for a new cluster, remove that member from the old one (etcdctl member remove), or skip this \
                        check with --founding-delay=0s; the rest of this advice is for staying in the old one";
            return failure.help(help).remedy(error.remedy());
        }
        Unwelcome::PeerHasData { .. } => {
            return failure.help(
                "that member's log says what it waits for; to rescue it, first stop the members without data and keep \
                 them from restarting, and only then stop it and run `oarlock rescue` on it",
            );
        }
        Unwelcome::ListedElsewhere { .. } => {
            "to bootstrap a cluster, give all founders the same --initial-cluster and --initial-cluster-token"
        }
        Unwelcome::ClusterIdMismatch { .. } => {
            "check --initial-cluster, --initial-cluster-token and --data-dir. Members that were restored from \
             different backups are strangers, too: restore all of them from the same file, with the same options. So \
             is a founder that began at other levels while it could not reach the others: if it has never served, \
             move its data directory aside, and start it while they run"
        }
        Unwelcome::NotItsPlace { .. } => {
            "if the member has moved, tell the cluster first (etcdctl member update), or name it in --moved-members"
        }
        Unwelcome::OtherCluster { .. } => {
            "to be a member of that cluster, add this one (etcdctl member add), and start it with \
             --initial-cluster-state existing; to replace it, move the data directories of all its machines aside, \
             and give them the same new --initial-cluster-token"
        }
        _ => return failure.remedy(error.remedy()),
    };

    failure.help(mistake).remedy(error.remedy())
}

fn node(error: &NodeError) -> Failure {
    match error {
        NodeError::Log(error) => log_error(error),
        NodeError::Snapshot(error) => snapshot_error(error),
        NodeError::Unwelcome(reason) => unwelcome(reason),
        NodeError::Restore { .. } | NodeError::BadEntry { .. } | NodeError::BadSnapshot { .. } => {
            unreliable(error)
        }
        other => Failure::from_error(Kind::Internal, other)
            .help("this is a bug: please report it with the log; starting again is safe"),
    }
}

fn log_error(error: &LogError) -> Failure {
    if let LogError::Other(cause) | LogError::Poisoned { cause: Some(cause) } = error
        && let Some(displaced @ WalError::Displaced { path }) = as_wal_error(&**cause)
    {
        let mut failure = Failure::from_error(Kind::Io, displaced).at(path, None).help(
            "if a volume was mounted over the directory, the latest writes are beneath it: keep both copies, and let \
             the service wait for its mounts (RequiresMountsFor= in a systemd unit)",
        );
        failure.is_displaced = true;
        return failure;
    }

    match error {
        LogError::Corrupt { place: Some((file, offset)), .. } => {
            damage(error).at(file, Some(*offset))
        }
        LogError::Corrupt { place: None, .. } => damage(error),
        LogError::Io { source, .. } | LogError::NoSpace { source } => io_failure(error, source),
        // Another caller, perhaps in the background, got the first failure.
        LogError::Poisoned { .. } => {
            let failure = Failure::from_error(Kind::Io, error);
            match file_of(error) {
                Some(file) => failure.at(file, None).help(LOOK_AT_DISK),
                None => failure
                    .help(format!("the log above says which file failed, and how: {LOOK_AT_DISK}")),
            }
        }
        other => Failure::from_error(Kind::Internal, other),
    }
}

fn snapshot_error(error: &SnapshotError) -> Failure {
    match error {
        SnapshotError::Corrupt { .. } | SnapshotError::NotFound(_) => damage(error),
        SnapshotError::Io { source, .. } | SnapshotError::NoSpace { source } => {
            io_failure(error, source)
        }
        other => Failure::from_error(Kind::Internal, other),
    }
}

#[cfg(test)]
mod tests {
    use oarlock_wal::SegmentId;

    use super::*;

    fn io(kind: io::ErrorKind) -> io::Error {
        kind.into()
    }

    #[test]
    fn the_fault_decides_the_code() {
        let dir = Path::new("data/member/wal");
        let poisoned = || NodeError::Log(LogError::Poisoned { cause: None });
        let poisoned = || NodeEnd::Failed(Arc::new(poisoned()));
        let panicked = NodeError::Panicked { thread: "oarlock-node", message: String::new() };
        let displaced = LogError::Other(Box::new(WalError::Displaced { path: dir.into() }));

        let cases = [
            (node(&NodeError::Log(displaced)), Kind::Io),
            (log(&WalError::Locked { path: "LOCK".into(), holder: Some(1) }, dir), Kind::InUse),
            (log(&WalError::NotFound { dir: dir.into() }, dir), Kind::Usage),
            (
                log(
                    &WalError::Io {
                        op: "read",
                        path: dir.into(),
                        source: io(io::ErrorKind::Other),
                    },
                    dir,
                ),
                Kind::Io,
            ),
            (boot(&BootError::LogShorterThanCommit { commit: 2, last: 1 }), Kind::Damaged),
            (boot(&BootError::Removed { id: 1 }), Kind::NotMember),
            (
                boot(&BootError::Log(LogError::NoSpace { source: io(io::ErrorKind::StorageFull) })),
                Kind::Io,
            ),
            (start(&StartError::Restore("damaged".into())), Kind::Damaged),
            (end(&poisoned()).expect_err("a failure"), Kind::Io),
            (end(&NodeEnd::Removed).expect_err("a failure"), Kind::NotMember),
            (end(&NodeEnd::Failed(Arc::new(panicked))).expect_err("a failure"), Kind::Internal),
        ];

        for (failure, kind) in cases {
            assert_eq!(failure.kind(), kind, "{}", failure.text());
        }
        assert!(end(&NodeEnd::Stopped).is_ok());
    }

    /// Damage that is found while the member serves. The store then knows only its own directory.
    #[test]
    fn damage_met_while_running_names_its_place() {
        let place = Some(("00000001.wal".into(), 8));
        let error = NodeError::Log(LogError::Corrupt { detail: "a bit".into(), place });
        let failure = end(&NodeEnd::Failed(Arc::new(error))).expect_err("a failure");
        let failure = failure.within(Path::new("member/wal"));
        assert_eq!(failure.location(), (Some(Path::new("member/wal/00000001.wal")), Some(8)));
        // A directory is never a file of the log, whatever its name.
        let failure = Failure::new(Kind::Io, "no").at("data", None).within(Path::new("member/wal"));
        assert_eq!(failure.location(), (Some(Path::new("data")), None));
    }

    /// The error names the full or failing file, even if a store's error was passed on by the library.
    #[test]
    fn a_disk_that_refuses_names_the_file() {
        let full = || io(io::ErrorKind::StorageFull);
        let path = || Path::new("/data/member/wal/00000004.wal").to_owned();
        let wrap = |error: WalError| io::Error::new(io::ErrorKind::StorageFull, error);
        let in_log =
            LogError::NoSpace { source: wrap(WalError::NoSpace { path: path(), source: full() }) };
        let sync = wrap(WalError::Io { op: "sync", path: path(), source: full() });
        let in_sync = LogError::Io { op: "sync", source: sync };

        // A later caller, after the one that got the first failure.
        let first = Arc::new(WalError::Io { op: "prepare", path: path(), source: full() });
        let later = LogError::Poisoned { cause: Some(Box::new(first)) };
        let file = FileError::Io { op: "write", path: path(), source: full() };
        let in_snapshot =
            SnapshotError::NoSpace { source: io::Error::new(io::ErrorKind::StorageFull, file) };

        for error in [
            NodeError::Log(in_log),
            NodeError::Log(in_sync),
            NodeError::Log(later),
            NodeError::Snapshot(in_snapshot),
        ] {
            let failure = end(&NodeEnd::Failed(Arc::new(error))).expect_err("a failure");
            assert_eq!((failure.kind(), failure.location()), (Kind::Io, (Some(&*path()), None)));
            assert!(failure.text().contains("/data/member/wal/00000004.wal"), "{}", failure.text());
        }
    }

    /// A quota or a file size limit has to be raised. Looking at the disk does not help.
    #[test]
    fn whoever_has_no_room_is_told_which_kind() {
        for (kind, word) in [
            (io::ErrorKind::StorageFull, "make room"),
            (io::ErrorKind::QuotaExceeded, "quota"),
            (io::ErrorKind::FileTooLarge, "LimitFSIZE="),
        ] {
            let source = io::Error::from(kind);
            let failures = [
                log(&WalError::NoSpace { path: "f".into(), source: io(kind) }, Path::new("wal")),
                snapshot_file(&FileError::Io { op: "write", path: "f".into(), source: io(kind) }),
                boot(&BootError::Log(LogError::NoSpace { source })),
            ];
            for failure in failures {
                assert_eq!(failure.kind(), Kind::Io);
                assert!(failure.help_text().is_some_and(|help| help.contains(word)), "{failure:?}");
            }
        }
    }

    #[test]
    fn unknown_versions_name_their_place() {
        let error = WalError::UnknownVersion {
            segment: SegmentId(1),
            offset: 8,
            what: "version",
            found: 9,
        };
        let failure = log(&error, Path::new("wal"));
        assert_eq!(failure.location(), (Some(Path::new("wal/00000001.wal")), Some(8)));
    }

    #[test]
    fn whoever_is_unwelcome_is_told_what_to_do() {
        let errors = [
            Unwelcome::Removed { id: 1 },
            Unwelcome::AlreadyBootstrapped { id: 1 },
            Unwelcome::ListedElsewhere { theirs: 2 },
            Unwelcome::ClusterIdMismatch { ours: 2 },
            Unwelcome::NotItsPlace { own: Box::default(), other: Box::default() },
        ];
        for error in errors {
            let failure = unwelcome(&error);
            assert_eq!(failure.kind(), Kind::NotMember, "{error}");
            let help = failure.help_text().expect("a way out");
            assert!(help.contains("--") && !failure.text().contains("--"), "{error}: {help}");
        }
    }
}
