//! What the operator can do. Every action can be taken in every state.

use std::fmt;

/// The founders are among the first three machines, two more are spares, and the last one is [`ELSEWHERE`].
pub(super) const MACHINES: usize = 6;

/// The machine on which copies of other machines' directories are started.
pub(super) const ELSEWHERE: usize = MACHINES - 1;

/// The values of `--initial-cluster-state`.
pub(super) const NEW: &str = "new";
pub(super) const EXISTING: &str = "existing";

/// A setting of a machine. It applies to every start and restore until the operator takes it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    /// `--force-new-cluster`.
    Force,
    /// `--skip-rescue-check`, which etcd does not get.
    SkipCheck,
    /// `--self-repair`, which etcd does not get.
    SelfRepair,
    /// The token has a typing error.
    MistypedToken,
    /// A restore keeps the token of the earlier cluster.
    OldToken,
    /// The machine has a certificate for its peers, and so can dial `https`.
    Certificate,
    /// The peer URL has `https`. This implies the certificate.
    Https,
    /// The peer URL has the machine's second port.
    NewAddress,
}

/// The disk with which a rollout starts each machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    Kept,
    Empty,
}

/// One step of the operator. Numbers are machines; an action on a machine's files stops its process first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Starts the machine with this `--initial-cluster-state`, and these machines as `--initial-cluster`.
    Start(usize, &'static str, Vec<usize>),
    /// Starts the machine with the state and the list of its last start.
    Restart(usize),
    /// Runs the machine once without its settings, as a package does when it is installed.
    RunWithDefaults(usize),
    Set(Setting, Vec<usize>),
    Unset(Setting, Vec<usize>),
    /// From now on, a process that exits is started again, once during each action.
    Supervise,
    /// Restarts these machines in turn with this state, and halts at the first that does not pass its probe.
    RollOut(Disk, &'static str, Vec<usize>),
    Stop(usize),
    Wipe(usize),
    /// Copies the data directory.
    Copy(usize),
    /// Replaces the data directory by its last copy.
    Revert(usize),
    /// Gives [`ELSEWHERE`] the machine's name, and a copy of its data directory.
    CopyElsewhere(usize),
    /// Deletes the keys on [`ELSEWHERE`] if it serves with `--force-new-cluster`, and so seems to be on its own.
    Drill,
    Add(usize),
    Remove(usize),
    /// Records the peer URL of the machine's settings with `member update`, which must succeed.
    Update(usize),
    Backup,
    /// Replaces the data directory by the last backup, as a founder among these machines.
    Restore(usize, Vec<usize>),
    /// Restores the last backup without the machine's name, URL, list and token.
    RestoreWithDefaults(usize),
    /// Writes a key through every running member.
    Write,
    /// Writes until these machines acknowledge it, and fails if they do not.
    Demand(Vec<usize>),
    /// Does nothing for this many seconds.
    Pause(u64),
    /// Waits until the machine passes its probe, or has exited.
    Probe(usize),
    /// Waits until these founders serve, and know each other.
    AwaitFounders(Vec<usize>),
}

/// The name of a machine's member.
pub(super) fn name(machine: usize) -> String {
    format!("m{}", machine + 1)
}

pub(super) fn names(machines: &[usize]) -> String {
    machines.iter().map(|&machine| name(machine)).collect::<Vec<_>>().join(",")
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(at, state, list) => {
                write!(f, "start {} as {state} of {}", name(*at), names(list))
            }
            Self::Restart(at) => write!(f, "restart {}", name(*at)),
            Self::RunWithDefaults(at) => write!(f, "run {} with default flags", name(*at)),
            Self::Set(setting, list) => write!(f, "set {setting:?} on {}", names(list)),
            Self::Unset(setting, list) => write!(f, "unset {setting:?} on {}", names(list)),
            Self::Supervise => f.write_str("supervise"),
            Self::RollOut(disk, state, list) => {
                write!(f, "roll out {} as {state} with {disk:?} disks", names(list))
            }

            Self::Stop(at) => write!(f, "stop {}", name(*at)),
            Self::Wipe(at) => write!(f, "wipe {}", name(*at)),
            Self::Copy(at) => write!(f, "copy {}", name(*at)),
            Self::Revert(at) => write!(f, "revert {}", name(*at)),
            Self::CopyElsewhere(at) => write!(f, "copy {} to {}", name(*at), name(ELSEWHERE)),
            Self::Drill => write!(f, "drill on {}", name(ELSEWHERE)),

            Self::Add(at) => write!(f, "add {}", name(*at)),
            Self::Remove(at) => write!(f, "remove {}", name(*at)),
            Self::Update(at) => write!(f, "update {}", name(*at)),
            Self::Demand(list) => write!(f, "demand writes of [{}]", names(list)),
            Self::Pause(seconds) => write!(f, "pause for {seconds} s"),

            Self::Backup => f.write_str("back up"),
            Self::Restore(at, list) => write!(f, "restore {} of {}", name(*at), names(list)),
            Self::RestoreWithDefaults(at) => write!(f, "restore {} by directory", name(*at)),

            Self::Write => f.write_str("write"),
            Self::Probe(at) => write!(f, "probe {}", name(*at)),
            Self::AwaitFounders(_) => f.write_str("await the founders"),
        }
    }
}

pub(super) fn describe(actions: &[Action]) -> String {
    actions.iter().map(Action::to_string).collect::<Vec<_>>().join("; ")
}
