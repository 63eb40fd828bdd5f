//! The start of a member on what its disk holds, and whether a refusal to start is justified.

use std::sync::Arc;

use oarlock_admission::Answer;
use oarlock_core::bootstrap::{Boot, is_initialised};
use oarlock_core::util::random::Random;
use oarlock_core::{StartError, StateMachine};
use oarlock_logstore::WalOptions;
use oarlock_membership::Cluster;
use oarlock_wal::testing::SimDisk;

use super::World;
use super::event::SimEvent;
use crate::harness::{Admission, Loss, Options};
use crate::sim::case::Fault;
use crate::sim::member::process::SimProcess;
use crate::sim::member::refusal::StartRefusal;
use crate::sim::member::{Host, Member};
use crate::sim::report::coverage::Situation;
use crate::sim::workload::{DataFile, Setup};

/// Bytes of entries in memory: few, so that the log itself is read, too.
const CACHE_BYTES: u64 = 1 << 10;

/// The smallest segment size that the log accepts, so that it rolls often.
const SEGMENT_BYTES: u64 = 64 << 10;

/// How a member's log is opened.
pub(super) fn wal_options(id: u64, disk: SimDisk) -> WalOptions {
    let options = WalOptions::new("/member").vfs(Arc::new(disk)).segment_size(SEGMENT_BYTES);
    options.maintainer(false).log_id(id)
}

/// How a member with an empty disk boots after `loss`. `answers` are the other members' reports of the cluster, which
/// must prevent the start if the member has run before.
fn first_boot(how: &Boot, loss: Option<Loss>, answers: &[Cluster]) -> Result<Boot, StartRefusal> {
    match (how, loss) {
        // The directory exists and has no readable log. No operator would bootstrap or join a cluster with it.
        (_, Some(Loss::Rot)) => Ok(Boot::Restart),
        (Boot::New { id, cluster }, Some(_)) => {
            let is_known = answers.iter().any(|known| known.directory_id(*id).is_some());
            let answers: Vec<_> = answers.iter().cloned().map(Answer::Member).collect();
            oarlock_admission::Admission::bootstrap(*id, cluster).decide(&answers)?;
            Err(if is_known { StartRefusal::Overlooked } else { StartRefusal::Forgotten })
        }
        (Boot::Join { id, .. }, Some(_)) => {
            let known = answers.iter().find(|cluster| cluster.directory_id(*id).is_some());
            let cluster = known.ok_or(StartRefusal::Forgotten)?.clone();
            Ok(Boot::Join { id: *id, cluster })
        }
        _ => Ok(how.clone()),
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A new host with an empty disk. The caller schedules its start.
    pub(super) fn add_member(&mut self, id: u64, how: Boot) {
        self.cluster.members.insert(id, Member::new(Host::new(how)));
        self.install_first(id);
    }

    /// A member's process has ended, and another one starts later.
    pub(super) fn restart(&mut self, id: u64) {
        let delay = self.disks.random.within(50..2_000);
        self.after(delay, SimEvent::Start(id));
    }

    pub(super) fn start(&mut self, id: u64) {
        if self.pid_of(id).is_some() {
            return;
        }

        let mut random = Random::new(self.disks.random.next());
        let left = self.surviving_bytes(&mut random);
        let crashes = self.faults.contains(&Fault::Crash) && random.one_in(8);
        let wrong_data = self.wrong_data(id);

        let Some(Member { host, .. }) = self.cluster.members.get_mut(&id) else { return };
        if host.is_retired || host.is_refused {
            return;
        }

        // After a power cut the new process finds only the bytes that survived.
        let capacity = host.disk.capacity().filter(|_| host.disk_is_full);
        if host.disk.is_off() {
            host.reboot(left, &mut self.env.features);
        } else {
            host.disk = host.disk.kill();
        }
        host.disk.set_capacity(capacity);
        if crashes {
            host.disk.cut_power_after(random.below(40));
        }

        host.starts += 1;
        host.disk_fails = false;
        host.reads = self.upgrades.program(id).reads;
        let pid = (id, host.starts);
        let data = wrong_data.clone().unwrap_or_else(|| host.data.clone());
        if let Err(refusal) = self.try_start(id, data.clone()) {
            return self.check_start_refusal(id, &refusal, wrong_data.is_some());
        }

        // After a refusal the operator puts the right data back. Without one, the log has rebuilt the wrong data.
        self.cluster.members.entry(id).and_modify(|member| member.host.data = data);
        self.env.features.coverage.count_if(Situation::DataRebuilt, wrong_data.is_some());
        let has_group_commit = self.holds.are_on;
        self.notify(id, |node| node.core.set_group_commit(has_group_commit));
        if self.pid_of(id).is_some() {
            self.start_clock(pid);
            self.start_service(pid);
            self.check_quarantine(id);
        }
    }

    fn try_start(&mut self, id: u64, data: DataFile) -> Result<(), StartRefusal> {
        let Setup { open_data, machine, sync, .. } = self.setup;
        let machine = match open_data {
            Some(open) => open(data),
            None => machine(),
        };
        let data_index = open_data.is_some().then(|| machine.applied_index());

        let Member { host, loss, .. } = &self.cluster.members[&id];
        let mut store =
            wal_options(id, host.disk.clone()).unsafe_no_fsync(!sync).open_or_create()?;
        let snapshots = store.snapshots();
        let how = if !is_initialised(&store)? {
            first_boot(&host.how, *loss, &self.answers_for(id))?
        } else if let Some(rescue) = host.rescue {
            self.preview_rescue(id, rescue, data_index)?
        } else {
            Boot::Restart
        };
        let mut recovered = self.cluster.boot(id, &mut store, &*snapshots, &how)?;
        if let Some(member) = self.cluster.members.get_mut(&id)
            && let Some(rescue) = &mut member.host.rescue
        {
            rescue.again = false;
        }

        recovered.promise(&mut store, &self.config)?;
        let program = self.upgrades.program(id);
        let config = match program.cap {
            Some(cap) => self.config.clone().max_levels(cap),
            None => self.config.clone(),
        };
        let options = Options {
            store,
            snapshots,
            machine,
            process: SimProcess::new(Admission::new(&recovered)),
            config,
            reads: program.reads,
            cache_bytes: CACHE_BYTES,
            data_index,
            compacts_in_background: true,
        };
        self.cluster.start(&recovered, options, &mut self.env)?;

        let is_ahead = data_index.is_some_and(|index| index > recovered.hard_state.commit);
        self.env.features.coverage.count_if(Situation::DataAhead, is_ahead);
        Ok(())
    }

    /// Only a fault may keep a member from starting. The member is started again unless it was removed.
    fn check_start_refusal(&mut self, id: u64, refusal: &StartRefusal, has_wrong_data: bool) {
        let Some(Member { host, loss, model, .. }) = self.cluster.members.get_mut(&id) else {
            return;
        };
        let is_too_old = matches!(refusal, StartRefusal::Start(StartError::Level { .. }));
        let is_behind =
            matches!(refusal, StartRefusal::Start(StartError::StateMachineBehind { .. }));
        let lacks_room = host.disk_is_full && refusal.is_disk_full();
        // The node refuses a program that is too old only after the boot has written the rescue.
        let ends_after_rescue = is_too_old && host.rescue.is_some();

        if host.disk.is_off() || lacks_room || ends_after_rescue {
            model.is_half_booted = true;
        } else if loss.is_some_and(|loss| refusal.is_right_after(loss)) {
            host.is_refused = true;
        } else if has_wrong_data && is_behind {
            self.env.features.coverage.count(Situation::DataRefused);
        } else if !is_too_old {
            if !(refusal.is_removal() && self.cluster.witness.was_removed(id)) {
                return self.cluster.witness.violation(format!("{id} does not start: {refusal}"));
            }
            host.is_retired = true;
        }

        self.env.trace.log(id, || format!("does not start: {refusal}"));
        let is_retired = host.is_retired;
        if is_too_old {
            self.report_outdated(id);
        }
        if !is_retired {
            self.outcome.ended += 1;
            self.restart(id);
        }
    }

    /// Sometimes an empty file or an older copy, which a starting member finds instead of its own data (O38).
    fn wrong_data(&mut self, id: u64) -> Option<DataFile> {
        self.setup.open_data.as_ref()?;
        let host = &self.cluster.members.get(&id)?.host;
        if host.starts == 0 || host.rescue.is_some() {
            return None;
        }

        match self.env.features.random.below(6) {
            0 if self.faults.contains(&Fault::LostDisk) => Some(DataFile::new()),
            1 if self.faults.contains(&Fault::OlderDisk) => Some(host.data.older_copy()),
            _ => None,
        }
    }
}
