//! [`simulate_upgrade`]: one log through two versions of a service.
//!
//! Faults of disks and networks decide only where a member has its last snapshot, and when it changes its program. So
//! this tries each such place, with the state machine that members run.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fastrand::Rng;
use oarlock_raftnode::{Bytes, Committed, SnapshotId, StateMachine};

use super::{SimulationError, is_same, panic_text, shown, shown_apart};
use crate::machine::{Machine, is_unknown_migration};
use crate::{Service, codec};

/// The most commands before the upgrade, during it, and after it.
const COMMANDS: usize = 24;
/// The commands of a long history, after so many of which both versions are compared each time.
const LONG_HISTORY: (usize, usize) = (1000, 50);

/// Runs an upgrade from the service `Old` to `New`, once for each seed. Clients first propose the commands that
/// `old_command` generates. Then they also propose those commands from `new_command` whose [version](Service::version)
/// the old members have, and after the migrations all commands from `new_command`. `invariant` is called with the state
/// after the migrations, and after each later command.
///
/// Members change their program at every possible entry, and read each other's snapshots in both directions. They must
/// end with equal states. That finds a changed rule, a new field in an old command, a field that is dropped or renamed,
/// and a migration that panics or is not deterministic. It also fails if `New` drops a migration of `Old` without
/// naming it in [`Service::REMOVED_MIGRATION`]. Use [`simulate`](super::simulate) for each version by itself.
///
/// For each seed, up to 24 commands come before the upgrade, during it, and after it. Both versions also replay a
/// history of 1,000 old commands, which finds a changed rule that only a longer history meets. Let the generators
/// choose among few keys, so that commands meet the same data, and run more seeds for rarer cases.
///
/// ```
/// # use oarlock_service::{Rng, Service, simulate_upgrade};
/// #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Bookings<const VERSION: u32>(Vec<u32>);
///
/// impl<const VERSION: u32> Service for Bookings<VERSION> {
///     type Command = u32;
///     type Output = ();
///     const VERSION: u32 = VERSION;
///     fn apply(&mut self, seats: u32) {
///         let limit = if VERSION == 0 { 10 } else { 6 }; // wrong: old entries get the new rule too
///         self.0.extend((seats <= limit).then_some(seats));
///     }
/// }
///
/// let seats = |rng: &mut Rng| rng.u32(..12);
/// let found = simulate_upgrade::<Bookings<0>, Bookings<1>>(0..20, seats, seats, |_| true);
/// assert!(found.unwrap_err().report.contains("another effect"));
/// ```
///
/// # Errors
/// The first failure that was found.
pub fn simulate_upgrade<Old, New>(
    seeds: Range<u64>,
    old_command: impl Fn(&mut Rng) -> Old::Command,
    new_command: impl Fn(&mut Rng) -> New::Command,
    invariant: impl Fn(&New) -> bool,
) -> Result<(), SimulationError>
where
    Old: Service<Command: Debug>,
    New: Service<Command: Debug> + Debug + PartialEq,
{
    for seed in seeds {
        let run = AssertUnwindSafe(|| {
            run_upgrade::<Old, New>(seed, &old_command, &new_command, &invariant)
        });
        let result = catch_unwind(run)
            .unwrap_or_else(|panic| Err(format!("the service panics: {}", panic_text(&*panic))));
        result.map_err(|report| SimulationError { seed, report })?;
    }
    Ok(())
}

fn run_upgrade<Old, New>(
    seed: u64,
    old_command: &impl Fn(&mut Rng) -> Old::Command,
    new_command: &impl Fn(&mut Rng) -> New::Command,
    invariant: &impl Fn(&New) -> bool,
) -> Result<(), String>
where
    Old: Service<Command: Debug>,
    New: Service<Command: Debug> + Debug + PartialEq,
{
    if New::VERSION <= Old::VERSION {
        return Err(format!("the new `Service::VERSION` must be above {}", Old::VERSION));
    }
    check_removed_migrations::<Old, New>()?;

    let rng = &mut Rng::with_seed(seed);
    let mut log = migrations::<Old>(0);
    for _ in 0..rng.usize(..=COMMANDS) {
        log.push(Logged::of::<Old>(&old_command(rng))?.0);
    }

    let first_upgrade = log.len();
    for _ in 0..rng.usize(..=COMMANDS) {
        let (entry, needed) = if rng.bool() {
            Logged::of::<Old>(&old_command(rng))?
        } else {
            Logged::of::<New>(&new_command(rng))?
        };
        if needed <= Old::VERSION {
            log.push(entry);
        }
    }

    let member = until_upgrade::<Old, New>(&log, first_upgrade)?;

    // A command of an old member may be committed between the level upgrade and the migrations.
    let upgrade = log.len();
    log.push(Logged::of::<Old>(&old_command(rng))?.0);
    log.extend(migrations::<New>(Old::VERSION));
    let migrated = log.len();
    for _ in 0..COMMANDS {
        log.push(Logged::of::<New>(&new_command(rng))?.0);
    }
    after_upgrade(member, &log, upgrade..migrated, invariant)?;

    replay_long_history::<Old, New>(rng, old_command)
}

/// Compares the versions only now and then. After a difference, [`until_upgrade`] finds the command.
fn replay_long_history<Old, New>(
    rng: &mut Rng,
    old_command: &impl Fn(&mut Rng) -> Old::Command,
) -> Result<(), String>
where
    Old: Service<Command: Debug>,
    New: Service + Debug + PartialEq,
{
    let (len, step) = LONG_HISTORY;
    let mut log = migrations::<Old>(0);
    let mut old = Member::<Old>::new(Old::VERSION);
    old.apply(&log, 0..log.len())?;
    let mut new = old.restart::<New>()?;

    while log.len() < len {
        let start = log.len();
        for _ in 0..step {
            log.push(Logged::of::<Old>(&old_command(rng))?.0);
        }
        old.apply(&log, start..log.len())?;
        new.apply(&log, start..log.len())?;

        let cause = || "old commands have another effect in the other version".into();
        if let Err(report) = new.compare(&old.restart()?, cause) {
            return until_upgrade::<Old, New>(&log, usize::MAX).and(Err(report));
        }
    }
    Ok(())
}

/// Fails unless `New` has or names each migration that `Old` has or names (V12).
fn check_removed_migrations<Old: Service, New: Service>() -> Result<(), String> {
    let known = Old::MIGRATIONS.iter().map(|(version, _)| *version).chain([Old::REMOVED_MIGRATION]);
    let Some(dropped) = known.filter(|version| is_unknown_migration::<New>(*version)).max() else {
        return Ok(());
    };
    Err(format!(
        "version {} drops migration {dropped} without naming it, so it would load an older backup or directory without \
         that migration: keep the migration, or set `Service::REMOVED_MIGRATION` to {dropped}",
        New::VERSION
    ))
}

struct Logged {
    data: Bytes,
    shown: String,
}

impl Logged {
    /// The entry of a command, and the version that it needs.
    fn of<S: Service<Command: Debug>>(command: &S::Command) -> Result<(Self, u32), String> {
        let (data, needed) =
            codec::encode_command::<S>(command).map_err(|error| super::refused(command, &error))?;
        let shown = format!(
            "the command {} (written by version {}, whose `version` gives {needed})",
            shown(command),
            S::VERSION
        );
        Ok((Self { data, shown }, needed))
    }
}

fn migrations<S: Service>(after: u32) -> Vec<Logged> {
    let versions = S::MIGRATIONS.iter().map(|(version, _)| *version);
    let entries = versions.filter(|version| *version > after).map(|version| Logged {
        data: codec::encode_migration::<S>(version),
        shown: format!("migration {version}"),
    });
    entries.collect()
}

/// Returns a member at the end of `log`, which all others equal.
fn until_upgrade<Old: Service, New: Service + Debug + PartialEq>(
    log: &[Logged],
    first_upgrade: usize,
) -> Result<Member<New>, String> {
    let end = log.len();
    let level = Old::VERSION;
    let mut old = Member::<Old>::new(level);
    // An earlier migration may be gone from the new program, and then no member replays it.
    let start = Old::MIGRATIONS.len();
    old.apply(log, 0..start)?;
    let mut last = old.restart::<New>()?;
    last.apply(log, start..end)?;

    if start == 0 {
        let mut joiner = Member::<New>::new(level);
        joiner.apply(log, 0..end)?;
        joiner.compare(&last, || "the initial state has changed".into())?;
    }

    for at in start..end {
        old.apply(log, at..at + 1)?;
        let mut new = old.restart::<New>()?;
        if at + 1 >= first_upgrade {
            let back = new.restart::<Old>()?.restart::<New>()?;
            back.compare(&new, || "an old member loses a part of a new member's snapshot".into())?;
        }
        new.apply(log, at + 1..end)?;
        new.compare(&last, || {
            format!("{} has another effect in the other version", log[at].shown)
        })?;
        last = new;
    }
    Ok(last)
}

fn after_upgrade<New: Service + Debug + PartialEq>(
    mut member: Member<New>,
    log: &[Logged],
    window: Range<usize>,
    invariant: &impl Fn(&New) -> bool,
) -> Result<(), String> {
    member.level = New::VERSION;
    member.machine.level_changed(New::VERSION);
    for at in window.start..log.len() {
        let mut restarted = member.restart::<New>()?;
        member.apply(log, at..at + 1)?;
        restarted.apply(log, at..at + 1)?;
        member.compare(&restarted, || {
            format!("{} has another effect after a restart", log[at].shown)
        })?;

        let state = member.state();
        if at + 1 >= window.end && !invariant(&state) {
            return Err(format!(
                "after {}, the invariant does not hold for {}",
                log[at].shown,
                shown(&state)
            ));
        }
    }
    Ok(())
}

struct Member<S> {
    machine: Machine<S>,
    level: u32,
}

impl<S: Service> Member<S> {
    fn new(level: u32) -> Self {
        let mut machine = Machine::new(&std::env::temp_dir());
        machine.level_changed(level);
        Self { machine, level }
    }

    fn apply(&mut self, log: &[Logged], range: Range<usize>) -> Result<(), String> {
        for at in range {
            let applied = self.machine.apply(&Committed::new(at as u64 + 1, 1, &log[at].data));
            applied.map_err(|error| {
                format!("version {} ends at {}: {error}", S::VERSION, log[at].shown)
            })?;
        }
        Ok(())
    }

    /// A member with the program `T`, which has loaded this one's snapshot.
    fn restart<T: Service>(&mut self) -> Result<Member<T>, String> {
        let mut bytes = Vec::new();
        let mut view = self.machine.snapshot().map_err(|error| error.to_string())?;
        let written = view.write_to(&mut bytes).map_err(|error| error.to_string());
        view.fault().map_or(written, Err)?;

        let mut next = Member::<T>::new(self.level);
        next.machine.restore(SnapshotId::default(), &mut &bytes[..]).map_err(|error| {
            format!("version {} refuses a snapshot of version {}: {error}", T::VERSION, S::VERSION)
        })?;
        Ok(next)
    }

    fn state(&self) -> S {
        self.machine.shared.state.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    fn compare(&self, other: &Self, cause: impl FnOnce() -> String) -> Result<(), String>
    where
        S: Debug + PartialEq,
    {
        let one = self.state();
        let other = other.state();
        if is_same(&one, &other) {
            return Ok(());
        }
        let [one, other] = shown_apart(&one, &other);
        Err(format!("members differ, because {}.\n  one:   {one}\n  other: {other}", cause()))
    }
}
