//! Fault injection.

use std::time::Duration;

use oarlock_host::Error;
use oarlock_host::raftnode::wal::testing::{Fault, Op, SimDisk, Unsynced};

use crate::network::CALM_DELAY_MS;
use crate::world::World;

impl World {
    /// Any host that is not lost.
    pub(crate) fn any_host(&mut self) -> u32 {
        *self.random.choice(self.sites.keys()).expect("a host")
    }

    pub(crate) fn any_place(&mut self) -> (u32, u64) {
        let groups = self.groups();
        (self.any_host(), groups[self.random.usize(..groups.len())])
    }

    /// Injects one random fault.
    pub(crate) fn strike(&mut self) {
        let ((host, group), other) = (self.any_place(), self.any_host());
        let (until, few) =
            (self.now + Duration::from_millis(self.random.u64(..3000)), self.random.u64(1..12));
        let pair = (u64::from(host), u64::from(other));

        match self.random.u8(..27) {
            0 | 1 => self.crash(host, until),
            2 => {
                for host in self.hosts() {
                    self.crash(host, self.now);
                }
            }
            3 | 4 => self.site(host).faulty_disk().cut_power_after(few),
            5 => self.site(host).faulty_disk().fail_nth(Op::Sync, few, Fault::Io),
            6 => self.fill_disk(host),
            7 => self.site(host).idle_until = until,
            8 => self.site(host).stalled_until = until,
            9 if few > 6 => self.hang_for_good(host, group),
            9 => self.site(host).hung = (group, until),
            10 => _ = self.lists.0.lock().doomed.insert((host, group)),
            11 => _ = self.network.0.lock().cuts.insert(pair),
            12 => {
                let others = self.hosts().into_iter().map(u64::from);
                let pairs = others.flat_map(|other| [(pair.0, other), (other, pair.0)]);
                self.network.0.lock().cuts.extend(pairs);
            }
            13 => self.network.break_connections(|it| it == pair),
            14 => {
                let network = &mut *self.network.0.lock();
                (network.loss_percent, network.max_delay_ms) =
                    (self.random.u32(..20), self.random.u64(..350));
            }
            15..=17 => self.swap_disk(host),
            18 => self.lists.0.lock().fails_to_destroy ^= true,
            19 | 20 => self.crash(host, until + Duration::from_secs(3)), // so that it lags behind splits
            21 => _ = self.lists.0.lock().broken.insert((host, group)),
            22 => _ = self.lists.0.lock().failing_forks.insert((host, group)),
            23 => self.network.0.lock().congested.extend(self.groups()),
            _ => self.mend_network(),
        }
    }

    pub(crate) fn hang_for_good(&mut self, host: u32, group: u64) {
        log::info!("at {:?}: the state machine of group {group} hangs on host {host}", self.now);
        self.site(host).hung = (group, Duration::MAX);
    }

    pub(crate) fn fill_disk(&mut self, host: u32) {
        let disk = self.site(host).faulty_disk();
        disk.set_capacity(Some(disk.used()));
    }

    fn mend_network(&self) {
        let network = &mut *self.network.0.lock();
        network.cuts.clear();
        network.congested.clear();
        (network.loss_percent, network.max_delay_ms) = (0, CALM_DELAY_MS);
    }

    /// Cuts the power, or kills the process. The host starts again at `until`, on its own disk.
    pub(crate) fn crash(&mut self, host: u32, until: Duration) {
        log::info!("at {:?}: host {host} is down until {until:?}", self.now);
        let (seed, how, site) = (self.random.u64(..), self.random.u8(..3), self.site(host));
        let next = match how {
            0 => site.disk.reboot(Unsynced::Kept),
            1 => site.disk.reboot(Unsynced::Lost),
            _ => site.disk.reboot(Unsynced::Random(seed)),
        };

        let own = site.set_aside.take();
        let is_own = own.is_none();
        (site.disk, site.idle_until) = (own.unwrap_or(next), until);
        if !is_own {
            return self.stop(host);
        }

        // Take the store first, so that the process commits nothing while it is dropped.
        let mut store = std::mem::take(self.lists.0.lock().store(host));
        let lost = store
            .crash(|unflushed| [unflushed, 0, self.random.usize(..=unflushed)][usize::from(how)]);
        self.stopped.retain(|(of, _)| *of != host);
        self.count("lost commits", lost as u64);
        self.lists.0.lock().reserved.retain(|((of, _), _)| *of != host);

        let site = self.site(host);
        let has_swept = site.process.as_ref().is_some_and(|it| it.log().stats().sweeps > 0);
        let checked = site.process.is_some().then(|| site.disk.fork());
        if let Some(disk) = &checked {
            site.backup.get_or_insert_with(|| (disk.fork(), site.start));
            self.check_disk(host, disk);
            self.count("crashes", 1);
        }

        self.stop(host);
        *self.lists.0.lock().store(host) = store;
        if let Some(disk) = checked.filter(|_| has_swept || self.random.u8(..8) == 0) {
            self.check_damage(host, &disk);
        }
    }

    /// Restarts a host on an empty disk or a stale copy, provided that all peers have seen a later start of the host.
    fn swap_disk(&mut self, host: u32) {
        let is_wiped = self.random.bool();
        let backup = self.site(host).backup.take_if(|_| !is_wiped);
        let (wrong, start) = backup.unwrap_or_else(|| (SimDisk::new(), 0));
        let has_met =
            |other: u32| self.network.0.lock().met.get(&(other.into(), host.into())) > Some(&start);
        if self.hosts().into_iter().all(|other| other == host || has_met(other)) {
            self.crash(host, self.now);
            let site = self.site(host);
            site.set_aside = Some(std::mem::replace(&mut site.disk, wrong));
            for _ in 0..self.random.u8(1..4) {
                self.stop(host); // before it has met another host
                self.start(host).expect("no disk is faulty");
            }
            let process = self.sites[&host].process.as_ref().expect("it has started");
            for (group, founders) in &self.families {
                let _ = process.host().create(*group, founders.iter().copied()); // as a program does at every start
            }
        }
    }

    /// Starts a host that is down, and restarts one that has failed.
    pub(crate) fn supervise(&mut self, host: u32) {
        let site = &self.sites[&host];
        let Some(process) = &site.process else {
            match self.start(host) {
                Ok(()) => {}
                Err(Error::Log(_) | Error::Record(_)) if self.sites[&host].had_disk_fault => {
                    self.crash(host, self.now);
                    self.start(host).expect("a host starts on its own disk, once that works");
                }
                Err(error) => panic!("host {host} does not start: {error:?}"),
            }
            return;
        };
        let (is_off, is_wrong) = (site.disk.is_off(), site.set_aside.is_some());
        let what = match process.host().wait_failure(Duration::ZERO).as_deref() {
            Some(Error::Wiped { .. }) if is_wrong => "wiped hosts that ended",
            Some(Error::RolledBack { .. }) if is_wrong => "rolled-back hosts that ended",
            Some(Error::Log(_) | Error::Record(_)) if site.had_disk_fault => "failed hosts",
            Some(error) => panic!("host {host} has failed: {error:?}"),
            None if is_off => "power cuts within a write",
            None => return,
        };
        // A failed host may run on for a while.
        if is_off || self.random.u8(..16) == 0 {
            self.count(what, 1);
            self.crash(host, self.now);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.mend_network();
        self.lists.0.lock().doomed.clear();
        self.lists.0.lock().broken.clear();
        self.lists.0.lock().fails_to_destroy = false;
        self.lists.0.lock().failing_forks.clear();
        self.power_cuts.clear();
        self.agenda.clear();
        for host in self.hosts() {
            let (now, site) = (self.now, self.site(host));
            site.disk.heal();
            site.disk.set_capacity(None);
            site.disk.cut_power_after(u64::MAX);
            if site.set_aside.is_some() {
                self.crash(host, now);
            }
        }
    }
}
