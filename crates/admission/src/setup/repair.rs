//! A member with damaged or outdated data has itself replaced, and sets that data aside (M22).
//!
//! The steps, each of which may be interrupted:
//!
//! 1. The peers confirm that the directory is that of a present member, and that they have its last committed entry, if
//!    that can be read. The file `repairing` records it.
//! 2. The peers remove that member, and add a new one at its URL (M16).
//! 3. The data moves to [`SET_ASIDE`], and `repairing` is deleted. The directory is then that of a joiner.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use oarlock_core::bootstrap::Recovered;
use oarlock_logstore::{LogReader, LogStore, WalView};
use oarlock_membership::Cluster;
use serde::{Deserialize, Serialize};

use super::files::{self, at, sync_name};
use super::peers::json;
use super::start::Fit;
use super::{Applicant, LOG_TARGET, SetupError};

/// The directory, within each [`DataDir`], that gets the data. Nothing here ever deletes it.
pub const SET_ASIDE: &str = "set-aside";

/// Asks whether the cluster has a [`Committed`] entry. A member answers after a read index.
pub(super) const QUERY_HOLDS: &str = "oarlock.holds";

/// A committed entry. After the revert of a majority, another one may have its index and its term.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Committed {
    index: u64,
    term: u64,
    /// The CRC-32 of its data; `None` if the log has been compacted.
    crc: Option<u32>,
}

impl Committed {
    fn at(log: &dyn LogReader, index: u64) -> Option<Self> {
        let entry =
            log.entries(index, index.checked_add(1)?, u64::MAX).ok().and_then(|mut it| it.pop());
        Some(Self {
            index,
            term: log.term(index).ok()?,
            crc: entry.map(|it| crc32fast::hash(&it.data)),
        })
    }

    /// Whether a current `log` has this entry. Of a compacted one, it can only tell that terms never decrease.
    pub(super) fn is_in(self, log: &dyn LogReader) -> Option<bool> {
        if self.index > log.last_index() {
            return Some(false);
        }
        let own = Self::at(log, self.index.max(log.first_index().saturating_sub(1)))?;
        let has_same_data = own.crc.zip(self.crc).is_none_or(|(own, theirs)| own == theirs);
        Some(if own.index > self.index {
            own.term >= self.term
        } else {
            own.term == self.term && has_same_data
        })
    }
}

/// Whose a directory is. A damaged log cannot tell.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Owner {
    cluster: u64,
    member: u64,
    birth: u64,
    /// The number of its rescues, which may have kept the cluster's id.
    rescues: u64,
}

/// The cluster that has confirmed the owner. A later rescue changes it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Confirmation {
    cluster: u64,
    epoch: u64,
}

/// A directory that holds data of a member, and may be the root of a volume.
#[derive(Debug)]
pub struct DataDir {
    /// The directory.
    pub path: PathBuf,
    /// Whether the entry with this name is data of the member.
    pub is_data: fn(&OsStr) -> bool,
}

/// The repair of one member.
#[derive(Debug)]
pub struct Repair {
    /// The files that name the [`Owner`]. A directory of the log has one too, because either disk may be lost.
    owners: Vec<PathBuf>,
    confirmation: PathBuf,
    dirs: Vec<DataDir>,
}

impl Repair {
    /// For the member whose snapshots are below `member_dir`. `main` contains that directory, or is it.
    #[must_use]
    pub fn new(member_dir: &Path, main: DataDir, log: Option<DataDir>) -> Self {
        let homes = [member_dir].into_iter().chain(log.iter().map(|dir| &*dir.path));
        let (owners, confirmation) =
            (homes.map(|dir| dir.join("owner")).collect(), main.path.join("repairing"));
        Self { owners, confirmation, dirs: [main].into_iter().chain(log).collect() }
    }

    /// Records whose the directory is. Call it after each boot.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn record_owner(&self, recovered: &Recovered) -> Result<(), SetupError> {
        let owner = Owner {
            cluster: recovered.cluster.id(),
            member: recovered.id,
            birth: recovered.birth,
            rescues: recovered.rescue_epoch,
        };
        self.owners.iter().try_for_each(|path| files::write(path, &owner))
    }

    /// Whether a repair was interrupted, and may have removed the member.
    #[must_use]
    pub fn is_begun(&self) -> bool {
        self.confirmation.exists()
    }

    /// Gives up an interrupted repair, because the operator has mended the data meanwhile.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn cancel(&self) -> Result<(), SetupError> {
        files::remove(&self.confirmation)
    }

    /// Finishes a repair that was interrupted while it moved the data, and returns whether there was one. Call it
    /// before the data is looked at.
    ///
    /// # Errors
    /// The data cannot be moved.
    pub fn resume(&self) -> Result<bool, SetupError> {
        if self.is_begun() && self.earlier().is_some() {
            self.set_aside().map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Has the member replaced by one of the `others`, because of this `damage`, and then sets its data aside.
    ///
    /// # Errors
    /// [`SetupError::NotRepaired`], or why no peer has replaced the member in time. The data is where it was.
    pub fn run(
        &self,
        applicant: &Applicant<'_>,
        others: &[String],
        damage: &dyn Display,
    ) -> Result<(), SetupError> {
        let refused = |reason: &str| SetupError::NotRepaired {
            damage: damage.to_string(),
            reason: reason.into(),
        };
        if let Some(earlier) = self.earlier() {
            let earlier = earlier.display();
            return Err(refused(&format!(
                "{earlier} holds the data of an earlier repair: check the disk, and delete that"
            )));
        }
        let owners = self.owners.iter().filter_map(|path| files::read::<Owner>(path).transpose());
        let owners = owners.collect::<Result<Vec<_>, _>>()?;
        let Some(&owner) = owners.first().filter(|first| owners.iter().all(|it| it == *first))
        else {
            return Err(refused(
                "nothing shows whose the data is: it has not run with self-repair, or is mixed",
            ));
        };
        if others.is_empty() {
            return Err(refused("it knows no other member"));
        }
        let id = owner.member;
        log::warn!(target: LOG_TARGET, "{damage}; member {id:x} repairs itself, once a majority runs without it");
        let read =
            |log: WalView| Committed::at(&*log.reader(), log.state().ok()?.hard_state.commit);
        let committed = WalView::open(&applicant.dir).ok().and_then(read);
        let is_held = || {
            let Some(committed) = committed else { return Some(true) };
            let ask = |url: &String| applicant.asker.query(url, QUERY_HOLDS, json(&committed)).ok();
            others.iter().filter_map(ask).find_map(|answer| serde_json::from_slice(&answer).ok())
        };
        let screen = |theirs: &Cluster| {
            let fit = owner.fit(theirs, &applicant.url(), files::read(&self.confirmation)?);
            if matches!(fit, Fit::Yes) {
                match is_held() {
                    Some(true) => {}
                    Some(false) => {
                        return Err(refused(
                            "it has committed entries that the others lack: save them",
                        ));
                    }
                    None => return Ok(Fit::NotYet),
                }
                self.dirs.iter().try_for_each(|dir| at(&dir.path, create_dir(&dir.path)))?; // a disk may be new
                files::write(
                    &self.confirmation,
                    &Confirmation { cluster: theirs.id(), epoch: theirs.epoch() },
                )?;
            }
            Ok(fit)
        };
        match applicant.enter(others, None, &screen) {
            Ok(_) => self.set_aside(),
            Err(SetupError::InUse { .. }) => Err(refused(
                "it was removed or left out of a rescue, the data is another member's, or the others replace nobody",
            )),
            Err(error) => Err(error),
        }
    }

    fn earlier(&self) -> Option<PathBuf> {
        self.dirs
            .iter()
            .map(|dir| dir.path.join(SET_ASIDE))
            .find(|aside| aside.symlink_metadata().is_ok())
    }

    fn set_aside(&self) -> Result<(), SetupError> {
        for dir in &self.dirs {
            at(&dir.path, dir.set_aside())?;
        }
        files::remove(&self.confirmation)?;
        log::warn!(
            target: LOG_TARGET,
            "the data of the replaced member is in {}: delete it once the cause is known, or no further repair is made",
            self.earlier().unwrap_or_default().display()
        );
        Ok(())
    }
}

impl Owner {
    /// Whether a peer's report shows that this is the directory of the member at `url`, or was so at the confirmation.
    fn fit(self, theirs: &Cluster, url: &str, confirmed: Option<Confirmation>) -> Fit {
        let listed = theirs.member_by_peer_url(url).filter(|listed| listed.id == self.member);
        match (confirmed, listed, theirs.birth(self.member)) {
            _ if theirs.id() != self.cluster => Fit::No,
            // The peer replays its log, or is one of those that the rescue has left out.
            _ if theirs.epoch() < self.rescues => Fit::NotYet,
            (_, Some(_), Some(birth)) => {
                if birth == self.birth {
                    Fit::Yes
                } else {
                    Fit::No
                }
            }
            (Some(then), ..) if theirs.epoch() > then.epoch => Fit::No,
            (Some(then), ..) if theirs.epoch() == then.epoch => Fit::Yes,
            (None, ..) if theirs.is_removed(self.member) => Fit::No,
            // A learner that was still catching up has published nothing.
            (None, Some(listed), None) if listed.is_learner => Fit::Yes,
            (None, None, Some(_)) if theirs.member(self.member).is_some() => Fit::No,
            _ => Fit::NotYet,
        }
    }
}

impl DataDir {
    fn set_aside(&self) -> io::Result<()> {
        let aside = self.path.join(SET_ASIDE);
        create_dir(&aside)?;
        let names = fs::read_dir(&self.path)?
            .map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<Vec<_>>>()?;
        for name in names.iter().filter(|name| *name != SET_ASIDE && (self.is_data)(name)) {
            fs::rename(self.path.join(name), aside.join(name))?;
        }
        fs::File::open(&aside)?.sync_all()?;
        sync_name(&aside)
    }
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_name(path)
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::{LogBatch, MemStore, raft::eraftpb::Entry};
    use oarlock_membership::Change;

    use super::*;

    const URL: &str = "http://a:1";

    /// M22.
    #[test]
    fn only_the_directory_of_the_present_member_at_the_url_is_repaired() {
        let founders = [("a", [URL]), ("b", ["http://b:1"])];
        let cluster = Cluster::from_initial("token", &founders).expect("valid founders");
        let [a, b] = ["a", "b"].map(|name| cluster.member_by_name(name).expect("listed").id);
        let known = cluster.clone().with_births([(a, 7), (b, 8)].into());
        let mut removed = known.clone();
        removed.apply(&Change::Remove(a)).expect("a member");
        let own = Owner { cluster: cluster.id(), member: a, birth: 7, rescues: 0 };
        let confirmed = Some(Confirmation { cluster: cluster.id(), epoch: 0 });
        assert!(matches!(own.fit(&known, URL, None), Fit::Yes));
        assert!(
            matches!(own.fit(&removed, URL, confirmed), Fit::Yes),
            "its own request has removed it"
        );
        assert!(matches!(own.fit(&cluster, URL, None), Fit::NotYet));
        let rescued = Owner { rescues: 1, ..own };
        assert!(
            matches!(rescued.fit(&known, URL, None), Fit::NotYet),
            "M22: its old majority replaces it"
        );
        for (owner, theirs, what) in [
            (own, &removed, "removed, or left out"),
            (Owner { birth: 9, ..own }, &known, "another history"),
            (Owner { member: b, birth: 8, ..own }, &known, "another member"),
            (Owner { cluster: 1, ..own }, &known, "another cluster"),
        ] {
            assert!(matches!(owner.fit(theirs, URL, None), Fit::No), "M22: {what}");
        }
    }

    #[test]
    fn a_move_that_was_interrupted_is_finished_and_nothing_else_is_moved() {
        let tmp = tempfile::tempdir().expect("a directory");
        let path = |name: &str| tmp.path().join(name);
        let main =
            DataDir { path: tmp.path().into(), is_data: |name| name == "wal" || name == "snap" };
        let repair = Repair::new(tmp.path(), main, None);
        for name in ["snap", "other", "set-aside/wal"] {
            fs::create_dir_all(path(name)).expect("made");
        }
        assert!(!repair.resume().expect("nothing to do"), "that repair is complete");
        files::write(&repair.confirmation, &Confirmation { cluster: 1, epoch: 0 })
            .expect("written");
        assert_eq!(
            fs::read_to_string(path("repairing")).expect("there"),
            r#"{"cluster":1,"epoch":0}"#
        );
        assert!(repair.resume().expect("moved"));
        let exist = ["set-aside/wal", "set-aside/snap", "other", "snap", "repairing"]
            .map(|it| path(it).exists());
        assert_eq!(exist, [true, true, true, false, false]);
    }

    /// M22.
    #[test]
    fn an_entry_of_a_reverted_cluster_is_told_from_the_one_in_its_place() {
        let mut log = MemStore::new();
        let entry = |index| Entry {
            index,
            term: 2,
            data: [index as u8].into_iter().collect(),
            ..Entry::default()
        };
        log.append(&LogBatch { entries: &[entry(1), entry(2)], ..LogBatch::default() })
            .expect("written");
        let own = Committed::at(&log, 2).expect("readable");
        assert_eq!(json(&own), r#"{"index":2,"term":2,"crc":1007455905}"#);
        assert_eq!(own.is_in(&log), Some(true));
        for other in [
            Committed { index: 3, ..own },
            Committed { term: 1, ..own },
            Committed { crc: Some(0), ..own },
        ] {
            assert_eq!(other.is_in(&log), Some(false), "M22: {other:?}");
        }
    }

    #[test]
    fn the_owner_keeps_its_bytes() {
        let text = r#"{"cluster":1,"member":2,"birth":3,"rescues":4}"#;
        assert_eq!(
            serde_json::from_str(text).ok(),
            Some(Owner { cluster: 1, member: 2, birth: 3, rescues: 4 })
        );
    }
}
