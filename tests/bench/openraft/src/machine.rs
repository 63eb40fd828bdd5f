//! A state machine without data. A snapshot consists of its metadata.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;

use crate::{Request, Types};

type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, ()>;

/// What a state machine does with its entries. `()` does nothing.
pub trait Effect: Clone + Send + Sync + 'static {
    fn write(&self, _data: &[u8]) {}

    /// All entries up to `index` are applied.
    fn reach(&self, _index: u64) {}
}

impl Effect for () {}

#[derive(Clone)]
pub struct Machine<E> {
    effect: E,
    applied: Meta,
    /// Shared with the clones that build snapshots.
    snapshot: Arc<Mutex<Option<Meta>>>,
}

impl<E> Machine<E> {
    pub fn new(effect: E) -> Self {
        Self { effect, applied: Meta::default(), snapshot: Arc::default() }
    }
}

impl<E: Effect> RaftSnapshotBuilder<Types> for Machine<E> {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        *self.snapshot.lock() = Some(self.applied.clone());
        Ok(Snapshot { meta: self.applied.clone(), snapshot: () })
    }
}

impl<E: Effect> RaftStateMachine<Types> for Machine<E> {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(Request(Some(data))) => self.effect.write(&data),
                EntryPayload::Membership(members) => {
                    self.applied.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
                _ => {}
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        self.effect.reach(self.applied.last_log_id.map_or(0, |id| id.index));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, (): ()) -> io::Result<()> {
        self.applied = meta.clone();
        *self.snapshot.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().clone().map(|meta| Snapshot { meta, snapshot: () }))
    }
}
