//! Disturbances: which kind of fault strikes next, at which member, and when.

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;

use super::World;
use super::event::SimEvent;
use crate::sim::case::Fault;

impl<M: StateMachine> World<'_, M> {
    /// The disturbance with this number, and when the next one comes.
    ///
    /// Each draws from a generator of its own: when one is left out, the others stay what they were. For the same
    /// reason a kind that a run does not have changes only those disturbances that would have been of this kind.
    pub(super) fn inject_fault(&mut self, number: u64) {
        let mut random = Random::new(self.case.seed).named("disturbance").branch(number);
        self.after(random.within(50..1_500), SimEvent::InjectFault(number + 1));
        if self.case.without.contains(&number) {
            return;
        }

        let fault = self.faults.iter().max_by_key(|fault| random.named(fault.name()).next());
        let Some(&fault) = fault else { return };
        let Some(id) = random.choice(&self.cluster.ids()) else { return };

        self.disturbances.push((number, fault));
        self.env.trace.disturbance = Some(number);
        self.disturb(fault, id, &mut random);
        self.env.trace.disturbance = None;
    }

    /// Lets one `fault` strike. `id` is the victim, if this kind has a single one.
    fn disturb(&mut self, fault: Fault, id: u64, random: &mut Random) {
        match fault {
            Fault::Crash if random.one_in(4) => self.cut_power_of_some(random),
            Fault::Crash => self.cut_power(id, random),
            Fault::FailingDisk => self.fail_disk(id, random),
            Fault::FullDisk => self.fill_disk(id, random),
            Fault::RottenDisk => self.rot_disk(id, random),
            Fault::LostDisk => self.lose_disk(id),
            Fault::OlderDisk => self.copy_disk(id),
            Fault::Rescue if random.one_in(4) => {
                self.lose_majority(random);
            }
            Fault::Rescue => {}
            Fault::Partition => self.partition(random),
            Fault::OneWay => self.cut_one_way(id, random),
            Fault::Jump => self.jump(id, random),
            Fault::Pause => self.pause(id, random),
            Fault::Transfer if self.env.features.are_on && random.coin() => {
                self.transfer_to_preferred();
            }
            Fault::Transfer => self.transfer(id),
            Fault::Members if self.env.features.are_on && !random.one_in(4) => {
                self.request_change(id, random);
            }
            Fault::Members => self.change_members(random),
            Fault::Levels => self.change_version(id, random),
            // These faults are active all the time.
            Fault::Torn
            | Fault::Hidden
            | Fault::Loss
            | Fault::Delay
            | Fault::Double
            | Fault::SlowDisk
            | Fault::StuckDisk
            | Fault::Drift
            | Fault::Snapshots
            | Fault::LeaderWork => self.idle.extend(self.disturbances.pop()),
        }
    }
}
