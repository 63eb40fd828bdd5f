//! Lets a restored or rescued store continue at a later revision.

use crate::{Store, image::MAX_SKIPPED_REVISION, store::changed_ranges::ChangedRanges};

/// The skip would exceed the highest possible revision: skip fewer revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{count} revisions cannot follow revision {revision}: the last possible one is {MAX_SKIPPED_REVISION}"
)]
#[non_exhaustive]
pub struct TooManyRevisions {
    /// The revision of the store.
    pub revision: i64,
    /// The number of revisions to skip.
    pub count: u64,
}

impl Store {
    /// Raises the revision by `count`, as if that many changes had been made and then compacted. The keys stay as they
    /// are.
    ///
    /// Clients that watch may know revisions from after the backup. A restored store that continued from the backup's
    /// revision would create the same revisions again, with other changes, and these clients would miss them. After a
    /// skip beyond the revisions that the clients know, they are told that their revision is compacted, and read all
    /// keys again. This is `--bump-revision` and `--mark-compacted` of etcd's tools.
    ///
    /// A watch may begin at the new revision, since that changed no key. Images record this from
    /// [`Level::ChangedRanges`](crate::Level::ChangedRanges) on, so [raise](Self::raise) the store before the skip.
    ///
    /// # Errors
    /// [`TooManyRevisions`]; nothing was changed.
    ///
    /// ```
    /// let mut store = oarlock_kv::Store::default(); // or one from `backup::read`
    /// store.skip_revisions(1_000_000_000)?;
    /// assert_eq!((store.revision(), store.compacted()), (1_000_000_001, 1_000_000_001));
    /// # Ok::<(), oarlock_kv::TooManyRevisions>(())
    /// ```
    pub fn skip_revisions(&mut self, count: u64) -> Result<(), TooManyRevisions> {
        if count == 0 {
            return Ok(());
        }

        let revision = self.revision;
        let later = i64::try_from(count).ok().and_then(|count| revision.checked_add(count));
        let later = later.filter(|later| *later <= MAX_SKIPPED_REVISION);
        self.revision = later.ok_or(TooManyRevisions { revision, count })?;
        self.forget_history();
        self.changed_ranges = ChangedRanges::of_skip();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Answer, Refusal,
        pb::{PutRequest, RangeRequest, command::Op},
    };

    fn put(store: &mut Store, value: &str) {
        let put =
            PutRequest { key: "a".into(), value: value.to_owned().into(), ..Default::default() };
        store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    }

    #[test]
    fn skipped_revisions_count_as_compacted_and_the_keys_stay() {
        let mut store = Store::default();
        put(&mut store, "1");
        put(&mut store, "2");
        store.skip_revisions(100).expect("far from the last one");
        let (mut image, note) = (Vec::new(), 0);
        store.write_image(note, &mut image).expect("memory");
        let (restored, _) = Store::read_image(&mut &image[..]).expect("it was written so");

        for mut store in [store, restored] {
            assert_eq!((store.revision(), store.compacted()), (103, 103));
            let at = |revision| RangeRequest { key: "a".into(), revision, ..Default::default() };
            let key = store.range(&at(0)).expect("the latest").kvs.remove(0);
            assert_eq!((&key.value[..], key.mod_revision, key.version), (&b"2"[..], 3, 2));
            assert_eq!(store.range(&at(103)).expect("the first that can be read").count, 1);
            for revision in [2, 3, 4, 102] {
                assert_eq!(store.range(&at(revision)), Err(Refusal::Compacted), "{revision}");
            }
            assert!(store.changes(103).is_err(), "a watch from before learns that it missed some");
            put(&mut store, "3");
            assert_eq!(store.changes(104).expect("what is new").count(), 1);
        }
    }

    #[test]
    fn no_revision_is_beyond_the_last_one() {
        let mut store = Store::default();
        for count in [u64::MAX, i64::MAX as u64, MAX_SKIPPED_REVISION as u64] {
            let refused = Err(TooManyRevisions { revision: 1, count });
            assert_eq!(store.skip_revisions(count), refused);
        }
        store.skip_revisions(MAX_SKIPPED_REVISION as u64 - 1).expect("the last one");
        assert_eq!(store.revision(), MAX_SKIPPED_REVISION);
    }
}
