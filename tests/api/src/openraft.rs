//! The released items of `oarlock-openraft`. The generator cannot tell the two versions of openraft apart.

use oarlock_openraft::Error;
use oarlock_wal::{Options, Stats};
use std::fmt::Debug;
use std::path::PathBuf;

use crate::{any, is};

hold! {
    fn f() { is::<Options>(any::<oarlock_openraft::wal::Options>()); }
    fn f() where Error: std::error::Error + Send + Sync + Unpin {}
    fn f() where Error: From<oarlock_wal::Error> + From<serde_json::Error> + From<std::io::Error> {}
    fn f() { Error::Wal(any::<oarlock_wal::Error>()); }
    fn f() { Error::Codec(any::<serde_json::Error>()); }
    fn f() { Error::Hole { index: 1_u64, next: 1_u64 }; }
    fn f() { Error::SnapshotNotInstalled { index: 1_u64 }; }
    fn f() { Error::Thread(any::<std::io::Error>()); }
}

#[cfg(feature = "openraft-v0_10")]
mod v0_10 {
    use super::*;
    use oarlock_openraft::v0_10::LogStore;
    use openraft::storage::RaftLogStorage;
    use openraft::{RaftLogReader, RaftTypeConfig};

    hold! {
        fn f<C>(_: LogStore<C>) {}
        fn f<C: RaftTypeConfig>(dir: impl Into<PathBuf> + Send)
            -> impl Future<Output = Result<LogStore<C>, Error>> + Send
        { LogStore::<C>::open(any::<Options>(), dir) }
        fn f<C: RaftTypeConfig>(dir: impl Into<PathBuf>) { LogStore::<C>::open(any(), dir); }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>) { is::<Stats>(log.stats()); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl Future<Output = Result<(), Error>> + Send { log.close() }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogStorage<C, LogReader = LogStore<C>> { log }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogReader<C> + Clone + Debug + Send + Sync + Unpin { log }
        fn f() where std::io::Error: From<Error> {}
    }
}

#[cfg(feature = "openraft-v0_9")]
mod v0_9 {
    use super::*;
    use oarlock_openraft::v0_9::{LogStore, Watched};
    use openraft_0_9::storage::{RaftLogStorage, RaftStateMachine};
    use openraft_0_9::{AnyError, RaftLogReader, RaftTypeConfig};

    hold! {
        fn f<C, M>(_: LogStore<C>, _: Watched<M>) {}
        fn f<C: RaftTypeConfig, M: Send>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, Watched<M>), Error>> + Send
        { LogStore::<C>::open::<M>(any::<Options>(), dir, machine) }
        fn f<C: RaftTypeConfig, M>(dir: impl Into<PathBuf>, machine: M) { LogStore::<C>::open(any(), dir, machine); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) { is::<LogStore<C>>(log.unsafe_purge_without_waiting()); }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>) { is::<Stats>(log.stats()); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl Future<Output = Result<(), Error>> + Send { log.close() }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogStorage<C, LogReader = LogStore<C>> { log }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogReader<C> + Clone + Debug + Send + Sync + Unpin { log }
        fn f<C: RaftTypeConfig, M: RaftStateMachine<C>>(machine: Watched<M>)
            -> impl RaftStateMachine<C, SnapshotBuilder = M::SnapshotBuilder>
        { machine }
        fn f<M: Debug + Send + Sync + Unpin>(machine: Watched<M>) -> impl Debug + Send + Sync + Unpin { machine }
        fn f() where AnyError: From<Error> {}
    }
}
