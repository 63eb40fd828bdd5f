//! The released items that the generator cannot read, because they are defined in hidden modules.

use oarlock_raftnode::hosted::{LogScope, random_id, with_seeded_ids};
use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::{any, is};

hold! {
    fn f(command: oarlock_raftnode::apply::Command) { is::<oarlock_raftnode::Command>(command); }
    fn f(step: oarlock_raftnode::apply::Step) { is::<oarlock_raftnode::Step>(step); }
    fn f() { is::<u64>(random_id()); }
    fn f<T>(simulation: impl FnOnce() -> T) { is::<T>(with_seeded_ids(simulation)); }
    const F: LogScope = LogScope::new(1_u64, 2_u64);
    fn f() { is::<Option<LogScope>>(LogScope::current()); }
    fn f() -> impl Drop { any::<LogScope>().enter() }
    fn f() where LogScope: Copy + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
}

#[cfg(feature = "raftnode-wal")]
hold! {
    const F: oarlock_membership::Levels = oarlock_admission::setup::supported_levels(1_u32);
}

#[cfg(feature = "host")]
hold! {
    const F: u32 = oarlock_host_core::host_of(1_u64);
}
