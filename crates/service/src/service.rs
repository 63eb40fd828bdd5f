//! [`Service`]: the trait that users implement.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A replicated state, and the commands that change it.
///
/// Every member begins with [`Default::default`], and applies the same commands in the same order. So `apply` must be
/// deterministic: no clock, no random number, no I/O, and nothing that depends on the order of a `HashMap`. Let the
/// proposer put the time or a random number into the command. `simulate` (feature `testing`) checks that `apply` is
/// deterministic.
///
/// # Encoding
///
/// Commands, answers and snapshots are [MessagePack](https://msgpack.org), with the names of fields and variants. Keys
/// of maps may be of any type. A `Vec<u8>` is encoded as a list of numbers. `bytes::Bytes` and `serde_bytes` are
/// smaller and faster.
///
/// Some values do not survive a round trip through serde: an untagged enum comes back as the first variant that accepts
/// it, and in a command `Some(None)` and `Some(())` come back as `None`. A command with such a value is refused, with
/// the path of the field. If the state contains such an enum, snapshots and backups are refused, with the event
/// [`SnapshotFault`](crate::NodeEvent::SnapshotFault). Only differences that serde sees are found this way; `simulate`
/// compares with `==`.
///
/// The state keeps a `Some` around a null, such as `Some(None)` or `Some(serde_json::Value::Null)`. An answer that has
/// one is not stored for a retry, and so can get [lost](crate::Error::Answer). In commands and answers, use a plain
/// `Value` or an enum of your own.
///
/// A snapshot holds only what serde writes. A field with `#[serde(skip_serializing)]` or `skip` is lost at a restart,
/// on all members alike, and nothing but `simulate` reports that. So skip only what [`after_load`](Self::after_load)
/// rebuilds. To hide a field from your clients, give their responses a type of their own.
///
/// A command may nest structs, collections and enums 96 levels deep, and a state 127 levels. No snapshot is taken of a
/// deeper state, which is reported by the same event.
///
/// # Versions
///
/// Members are upgraded one by one, and old commands stay in the log. So a command, once proposed, has to keep its
/// effect for ever, and the initial state must stay the same. That also holds for the fix of a bug in `apply`. Raise
/// [`VERSION`](Self::VERSION) for each of these changes:
///
/// - **A new command.** Add a variant.
/// - **A new field in a command.** Give it `#[serde(default)]`. Old members do not see it, so
///   [`version`](Self::version) must return the new version whenever the field differs from its default. This
///   holds for named fields only: a longer tuple, tuple struct or tuple variant is a changed type.
/// - **A new field in the state.** Give it `#[serde(default)]`. Only commands of the new version, or a migration, may
///   change it. The default must not read a clock or be random.
/// - **A changed rule.** Keep both rules, and choose by [`Entry::version`] in [`apply_at`](Self::apply_at).
/// - **A renamed field or variant.** Keep the stored name, with `#[serde(rename = "old")]`. An `alias` reads the old
///   name but writes the new one, which old members do not know. So it makes all commands of an upgraded member wait
///   for the new version, and its snapshots end the rollback.
/// - **A changed type.** Old members have to read what the new type writes. They do for a wider integer up to 64 bits,
///   while the values fit. They do not for another kind of value, as from `u64` to `u128`, a float or a decimal, or
///   from a tuple variant to a struct variant. Nor do they read a longer tuple, and no warning says so. For those,
///   add a new command, or a new field and a migration.
/// - **A removed field.** List it in [`REMOVED_FIELDS`](Self::REMOVED_FIELDS).
/// - **A new structure of the state.** Add one of the [`MIGRATIONS`](Self::MIGRATIONS).
/// - **A migration that is no longer needed.** Replace it by [`REMOVED_MIGRATION`](Self::REMOVED_MIGRATION).
///
/// A new version that would drop a stored value [does not start](crate::Error::Upgrade), unless your own code or
/// `#[serde(other)]` converts the value. Nor does one that [cannot be checked](Self::UNCHECKED_UPGRADE). One that
/// writes a stored value as another kind of value logs a warning. If that value is in a command, the commands with the
/// same variant and field wait for the new version. A member ends if it meets an unknown field in data of its own
/// version, because that shows that `VERSION` was not raised. `simulate_upgrade` (feature `testing`) finds the other
/// mistakes.
///
/// ```
/// use oarlock_service::Service;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Counter {
///     sum: u64,
///     #[serde(default)] // since version 1
///     resets: u64,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Add(u64),
///     Reset, // since version 1
/// }
///
/// impl Service for Counter {
///     type Command = Command;
///     type Output = u64;
///     const VERSION: u32 = 1;
///
///     fn apply(&mut self, command: Command) -> u64 {
///         match command {
///             Command::Add(step) => self.sum = self.sum.saturating_add(step),
///             Command::Reset => {
///                 self.sum = 0;
///                 self.resets += 1;
///             }
///         }
///         self.sum
///     }
///
///     fn version(command: &Command) -> u32 {
///         match command {
///             Command::Add(_) => 0,
///             Command::Reset => 1,
///         }
///     }
/// }
/// ```
///
/// # Members that differ
///
/// Members compare a hash of their states every minute, and report a difference in the log, by
/// [`StatesDiffer`](crate::NodeEvent::StatesDiffer), and in [`comparison`](oarlock_raftnode::NodeHandle::comparison).
/// The hash covers what serde sees. It ignores the order within maps, and within sequences other than `Vec`,
/// `VecDeque`, `LinkedList`, slices and tuples. A member takes part only while its `VERSION` equals the cluster's
/// version.
///
/// A second hash ignores the order within all sequences, and how a decimal number or an instant is spelled. A member
/// that differs in that one [stops answering](crate::Error::Differs): from the majority, or from the leader if no
/// majority agrees. A restarted member [does not start](crate::Error::Replay) if its replay misses its own last hash in
/// the log. For that, [`stop`](crate::Node::stop) and a sole member take hashes too, if a command was applied since the
/// last ones.
///
/// # Large states
///
/// A snapshot blocks commands while the state is traversed once and cloned. Another thread then encodes the copy,
/// checks that it decodes, and writes it. Meanwhile two states are in memory, and a temporary file is in the data
/// directory. A comparison blocks commands for one traversal, if the state has changed. If that is too slow, keep large
/// values in an `Arc`, or use collections that share their structure, and set
/// [`CLONE_IS_SHALLOW`](Self::CLONE_IS_SHALLOW). A state that does not fit in memory belongs in a database: see
/// [`StateMachine::keeps_own_data`](oarlock_raftnode::StateMachine::keeps_own_data).
///
/// A clone must keep its value while commands change the original. So change a value in an `Arc` by `Arc::make_mut`,
/// and never through a `Mutex`, an `RwLock` or an atomic. A member that notices such a change takes that snapshot or
/// backup again, with a warning. From then on, its commands wait while the state is encoded.
pub trait Service: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The commands that callers propose. An encoded command may be up to 8 MiB long.
    type Command: Serialize + DeserializeOwned;

    /// The answer to a command. Members store an answer of up to 16 KiB, so that they can return it when the command is
    /// retried. A longer answer can get [lost](crate::Error::Answer) when the leader changes. So fetch large results
    /// with [`Node::read`](crate::Node::read).
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// The version of this program's commands and state. Once all members have it, a program of an older version no
    /// longer starts.
    const VERSION: u32 = 0;

    /// The name of the service, by which members detect that a joining member runs another service. Defaults to the
    /// name of the type. Set it to the former name if you rename the type without raising [`VERSION`](Self::VERSION).
    const NAME: &'static str = "";

    /// The names of fields whose stored values this version drops on purpose, in the state or in commands. A name
    /// applies to every struct that has such a field. Old members read what new ones write during the upgrade, so the
    /// field must be optional in the previous version.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// Changes to the structure of the state, each with the version that introduces it, in ascending order.
    ///
    /// A migration runs once, at the same entry on all members, soon after all have its version. Commands of that
    /// version wait for the migration. Until it has run, the new program serves the old structure, so the state's type
    /// must keep the old fields. The next version can delete the old fields that are `None` or empty by then, and
    /// others with [`REMOVED_FIELDS`](Self::REMOVED_FIELDS).
    ///
    /// Like `apply`, a migration must be deterministic. A new cluster runs the migrations too. Each member takes a
    /// snapshot after a migration, so a later version can [remove](Self::REMOVED_MIGRATION) the migration once every
    /// member has that snapshot. If the log contains a migration that a member's program lacks, the member ends at that
    /// entry.
    ///
    /// ```
    /// # use oarlock_service::{Entry, Service};
    /// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// struct Contact {
    ///     mail: Option<String>, // until version 1
    ///     #[serde(default)]
    ///     addresses: Vec<String>,
    /// }
    ///
    /// impl Service for Contact {
    ///     type Command = String;
    ///     type Output = ();
    ///     const VERSION: u32 = 1;
    ///     const MIGRATIONS: &[(u32, fn(&mut Self))] =
    ///         &[(1, |contact| contact.addresses.extend(contact.mail.take()))];
    ///
    ///     fn apply(&mut self, address: String) {
    ///         self.addresses.push(address);
    ///     }
    ///
    ///     fn apply_at(&mut self, address: String, entry: Entry) {
    ///         match entry.version {
    ///             0 => self.mail = Some(address),
    ///             _ => self.apply(address),
    ///         }
    ///     }
    /// }
    /// ```
    #[expect(clippy::type_complexity)]
    const MIGRATIONS: &'static [(u32, fn(&mut Self))] = &[];

    /// The version of the last migration that was removed from [`MIGRATIONS`](Self::MIGRATIONS). Remove the oldest
    /// ones first, and keep this constant in all later versions.
    ///
    /// The program refuses a directory or a backup whose state has not run that migration, and names the version to go
    /// through. A new cluster begins as if it had run. Without this constant, the program cannot tell that a state
    /// lacks the migration, so it refuses to upgrade one that has run a migration which it does not know. It warns of
    /// one whose version in force is more than one behind. `simulate_upgrade` fails if the old program has or names a
    /// migration that the new one neither has nor names.
    ///
    /// If a cluster was bootstrapped after the migration was removed, and without this constant, do not set it yet: the
    /// program would refuse that cluster's data. First release a version `N` with the empty migration `(N, |_| {})`,
    /// and with [`UNCHECKED_UPGRADE`](Self::UNCHECKED_UPGRADE) at `N` if other clusters have run the removed one. In
    /// the version after it, remove that migration, and set this constant to `N`.
    const REMOVED_MIGRATION: u32 = 0;

    /// The one [`VERSION`](Self::VERSION) whose upgrade may start although it cannot be checked. That is so if stored
    /// data decodes to another value each time, as with a default that reads a clock, or if the state has run a
    /// migration that the program neither has nor names in [`REMOVED_MIGRATION`](Self::REMOVED_MIGRATION). A narrower
    /// type then goes unnoticed, so change no type in that version. Write the number itself, so that the next version
    /// is checked again.
    const UNCHECKED_UPGRADE: u32 = 0;

    /// Whether `clone` shares the state's structure, as `Arc` and the collections of `imbl` or `rpds` do, and so cannot
    /// overflow the stack. Snapshots and comparisons then block commands only for that `clone`.
    ///
    /// Nothing then checks that a clone keeps its value: if commands change a shared value, as in an `Arc<Mutex<_>>`,
    /// they take effect twice after a restart.
    const CLONE_IS_SHALLOW: bool = false;

    /// Applies a command. Answer an invalid command with an `Output` that says so. A panic ends every member, and does
    /// so again after each restart, until the program is corrected.
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// Applies a command, given its place in the log. Members always call this method, and its default calls
    /// [`apply`](Self::apply).
    fn apply_at(&mut self, command: Self::Command, entry: Entry) -> Self::Output {
        let _ = entry;
        self.apply(command)
    }

    /// Rebuilds what serde skips, such as an index, after the state was loaded from a snapshot or a backup. The result
    /// must be what `apply` would have built.
    fn after_load(&mut self) {}

    /// The oldest version that applies `command` in the same way as this version. The command is proposed only when all
    /// members have that version.
    fn version(command: &Self::Command) -> u32 {
        let _ = command;
        Self::VERSION
    }
}

/// The place of a command in the log, which is the same on every member and at every replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The entry's index. It grows with each command, with gaps. A cluster that is restored from a backup starts a new
    /// sequence of indexes.
    pub index: u64,
    /// The [version](Service::VERSION) in force at this entry: all members had that version, and its migration had run.
    pub version: u32,
}
