//! [`Service`]: the trait that users implement.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A replicated state, and the commands that change it.
///
/// Every member begins with [`Default::default`], and applies the same commands in the same order. So `apply` must be
/// deterministic: no clock, no random number, no I/O, and nothing that depends on the order of a `HashMap`. Let the
/// proposer put the time or a random number into the command. `simulate` (feature `testing`) checks that.
///
/// # Encoding
///
/// Commands, answers and snapshots are [MessagePack](https://msgpack.org), with the names of fields and variants,
/// nested at most 128 deep. Keys of maps may be of any type. `Some(None)` and `Some(())` come back as `None`. A
/// `Vec<u8>` is a list of numbers: `bytes::Bytes` and `serde_bytes` are smaller and faster.
///
/// # Versions
///
/// Members are upgraded one by one, and old commands stay in the log. So a command, once proposed, has to keep its
/// effect for ever, and the initial state stays the same. To change the service:
///
/// 1. Add a variant, or a field with `#[serde(default)]`, to the commands or the state. Only the new commands may
///    change the new part of the state.
/// 2. Raise [`VERSION`](Self::VERSION).
/// 3. Return the old version from [`version`](Self::version) for the old commands. Otherwise an upgraded member holds
///    them back too, until all members are upgraded.
///
/// A member that meets an unknown field of its own version ends, since step 2 was forgotten.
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
///             Command::Reset => (self.sum, self.resets) = (0, self.resets + 1),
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
/// # Large states
///
/// A snapshot holds up commands for one `clone`; another thread encodes the copy, checks that it decodes, and writes
/// it. Meanwhile the memory holds two states and one encoding. If `clone` is too slow, keep large values in an `Arc`,
/// or use collections that share their structure, such as those of `imbl` or `rpds`. A state that does not fit in
/// memory belongs into a database: see
/// [`StateMachine::keeps_own_data`](oarlock_raftnode::StateMachine::keeps_own_data).
pub trait Service: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// What callers propose. Encoded, a command may have up to 8 MiB.
    type Command: Serialize + DeserializeOwned;

    /// The answer to a command. Members keep it for a repeated attempt, if it has at most 16 KiB; a longer one can get
    /// [lost](crate::Error::Answer) in a change of the leader. So fetch large results with
    /// [`Node::read`](crate::Node::read).
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// The version of this program's commands and state. Once all members have it, an older one no longer starts.
    const VERSION: u32 = 0;

    /// Applies a command. Answer an invalid one with an `Output` that says so: a panic ends every member, also after a
    /// restart, until the program is corrected.
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// The oldest version that applies `command` as this one does. It is proposed only when all members have that
    /// version.
    fn version(command: &Self::Command) -> u32 {
        let _ = command;
        Self::VERSION
    }
}
