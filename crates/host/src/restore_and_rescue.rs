//! The calls of a [`Host`] after a disaster: restores (H16) and rescues (H17 to H19).

use std::time::Duration;

use oarlock_raftnode::bootstrap::{Admission, bootstrap_as_admitted};
use oarlock_raftnode::{Levels, NodeHandle, Pending, SnapshotView};

use crate::groups::Bootstrap;
use crate::machines::Output;
use crate::rescue::Purpose;
use crate::{Error, Host, Machines, RescuePlan};

impl<M: Machines> Host<M> {
    /// Bootstraps a group whose state machines start from a [backup](NodeHandle::backup), and returns this host's node.
    /// The call blocks. When it returns, the member is durable, and later starts need no backup.
    ///
    /// Call it on each of the `founders`, with the same hosts, [machine level](oarlock_raftnode::Backup::machine_level)
    /// and content. Founders that differ in any of these refuse each other, and so do the members of the group from
    /// which the backup was taken. The call may still succeed on such a founder. The group is then [short of
    /// copies](crate::HostStatus::short_of_copies): [remove](Self::remove) it on every founder, and restore it under
    /// another id.
    ///
    /// `backup` is written out up to three times, and must produce the same bytes each time, or nothing is stored.
    /// The call is safe to retry, even after a crash. [`create`](Self::create) refuses a restored group.
    ///
    /// The id may differ from that of the original group. If a host has had the original group, the id must be a new
    /// one. [`Machines::accept`] is not called.
    ///
    /// ```
    /// use oarlock_host::raftnode::BackupFile;
    /// use oarlock_host::{Host, Machines};
    /// use std::fs;
    ///
    /// fn restore(host: &Host<impl Machines>) -> Result<(), Box<dyn std::error::Error>> {
    ///     // `Backup::machine_level` was written to this file when the backup was taken.
    ///     let level: u32 = fs::read_to_string("7.level")?.trim().parse()?;
    ///     host.restore(8, [1, 2, 3], level, &mut BackupFile::new("7.backup"))?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// As for [`create`](Self::create); [`Error::OtherFounders`] also means that the group was restored from another
    /// backup. [`Error::Boot`]: the backup cannot be read or stored. If the state machine cannot restore the content,
    /// the group is down, and you have to remove it.
    pub fn restore(
        &self,
        group: u64,
        founders: impl IntoIterator<Item = u32>,
        machine_level: u32,
        backup: &mut dyn SnapshotView,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let groups = self.inner();
        let id = self.id().into();
        let hosts = founders.into_iter().collect();
        let empty = groups.first_cluster(group, &hosts)?;
        let levels = Levels::new(empty.levels().library, machine_level);
        let empty = empty.bootstrapped_at(levels);

        let admission = Admission::restore(id, &empty, backup)
            .map_err(|source| Error::Boot { group, source: source.into() })?;
        let restored = admission.planned().map_or(&empty, |(_, cluster)| cluster);
        groups.bootstrap(group, &hosts, Bootstrap::Called, restored.clone(), |log, snapshots| {
            let term = groups.engine.scheduler.mode.lowest_term();
            bootstrap_as_admitted(log, snapshots, id, &empty, backup, Some(restored.id()), term)
        })
    }

    /// Finds out what a [rescue](Self::rescue) would do if the hosts `lost` never came back, and changes nothing. The
    /// plan's `Display` is meant to be shown to the operator.
    ///
    /// The call queries all listed hosts. A host that is named as lost for the first time must still be listed, and the
    /// call first waits two election timeouts for it to answer. If a host does not answer and is not named as lost, the
    /// call fails after about seven seconds. Leave `lost` empty after a [restart from
    /// copies](crate::HostBuilder::restore_directory) of all directories, or to recover a group whose other voter was
    /// removed.
    ///
    /// # Errors
    /// [`Error::HostAnswers`], [`Error::NotListed`], [`Error::NamesItself`], [`Error::HostSilent`],
    /// [`Error::UnknownHost`], [`Error::RescueInterrupted`], [`Error::RescueTimedOut`], [`Error::Stopped`].
    pub fn plan_rescue(
        &self,
        lost: impl IntoIterator<Item = u32>,
        timeout: Duration,
    ) -> Pending<RescuePlan, Error> {
        self.inner().begin_rescue(Purpose::Plan, lost.into_iter().collect(), timeout)
    }

    /// Recovers every group that has no majority without the lost hosts of a [plan](Self::plan_rescue). Call it on one
    /// host. The call checks everything again. It resolves with a report of what it has done, once the groups serve and
    /// their other survivors vote again.
    ///
    /// All survivors of such a group are stopped. The survivor with the highest last term, and then the highest last
    /// index, continues alone with its whole log, under a new history id. The others rejoin as new members.
    /// [Add](Self::add_member) any further members yourself, one at a time. **Writes that this survivor lacks are lost,
    /// although they were acknowledged**, and writes that got no answer may appear. Groups that have a majority are not
    /// touched: [move](Self::move_member) their lost members.
    ///
    /// Once a group is rescued, all hosts refuse the lost hosts for ever. A lost host [ends](Error::DeclaredLost) when
    /// it learns of the rescue.
    ///
    /// After a crash or an error, members may stay [held](Error::Held). A rescue does not resume by itself. Call
    /// `plan_rescue` and `rescue` again, on any host, with the hosts that are lost by then.
    ///
    /// # Errors
    /// As for [`plan_rescue`](Self::plan_rescue). [`Error::NotRescued`] is returned once all other groups serve.
    pub fn rescue(&self, plan: &RescuePlan, timeout: Duration) -> Pending<RescuePlan, Error> {
        self.inner().begin_rescue(Purpose::Rescue, plan.lost.iter().copied().collect(), timeout)
    }
}
