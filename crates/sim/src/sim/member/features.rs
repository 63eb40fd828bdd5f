//! The state of [`Simulation::all_features`](crate::sim::Simulation::all_features), and its power cuts between steps.

use std::ops::Range;

use oarlock_core::util::random::Random;
use oarlock_wal::testing::{SimDisk, Unsynced};

use super::requests::Requests;
use crate::harness::{CrashPoint, Error, Job};
use crate::sim::report::coverage::{Coverage, Situation};

/// Milliseconds that a slow restore takes: time for several compactions on the leader.
const SLOW_RESTORE: Range<u64> = 500..4_000;

/// A run with the fault `crash` cuts the power in one of so many crash points. Each run has one rate.
const POINTS_PER_CUT: [u64; 3] = [20, 50, 150];
const RARE_POINTS_PER_CUT: u64 = 6;

/// Clients pause in the last one of every so many seconds. Only an idle member writes a second file for the same mark.
const SECONDS_PER_PAUSE: u64 = 3;

pub(crate) struct Features {
    pub(crate) are_on: bool,
    /// Whether the power may fail between the steps of a compaction or a restore.
    pub(crate) cuts_power: bool,
    points_per_cut: u64,
    pub(crate) random: Random,
    pub(crate) coverage: Coverage,
    pub(crate) requests: Requests,
}

impl Features {
    pub(crate) fn new(mut random: Random, are_on: bool, has_crashes: bool) -> Self {
        let points_per_cut = if are_on { random.choice(&POINTS_PER_CUT) } else { None };
        Self {
            are_on,
            cuts_power: are_on && has_crashes,
            points_per_cut: points_per_cut.unwrap_or(1),
            random,
            coverage: Coverage::default(),
            requests: Requests::default(),
        }
    }

    /// Whether the clients pause, `now` milliseconds after the start of the run.
    pub(crate) const fn clients_pause(&self, now: u64) -> bool {
        self.are_on && (now / 1_000 + 1).is_multiple_of(SECONDS_PER_PAUSE)
    }

    /// Cuts the power of `disk` at some of the crash points.
    pub(crate) fn crash_point(&mut self, point: CrashPoint, disk: &SimDisk) -> Result<(), Error> {
        // Only members that send or get content pass the rare points.
        let (situation, is_rare) = match point {
            CrashPoint::BeforeFlush => (Situation::CutBeforeFlush, false),
            CrashPoint::AfterFlush => (Situation::CutAfterFlush, false),
            CrashPoint::AfterHead => (Situation::CutAfterHead, false),
            CrashPoint::AfterContent => (Situation::CutAfterContent, false),
            CrashPoint::AfterMark => (Situation::CutAfterMark, false),
            CrashPoint::AfterRelease => (Situation::CutAfterRelease, false),
            CrashPoint::AfterPurge => (Situation::CutAfterPurge, false),
            CrashPoint::AfterReceipt => (Situation::CutAfterReceipt, true),
            CrashPoint::AfterAcceptance => (Situation::CutAfterAcceptance, true),
            CrashPoint::BeforeRestore => (Situation::CutBeforeRestore, true),
            CrashPoint::AfterRestore => (Situation::CutAfterRestore, true),
            CrashPoint::AfterWithdrawal => (Situation::CutAfterWithdrawal, true),
            CrashPoint::AfterReplacement => (Situation::CutAfterReplacement, true),
        };
        let points_per_cut = if is_rare { RARE_POINTS_PER_CUT } else { self.points_per_cut };
        if !self.cuts_power || !self.random.one_in(points_per_cut) {
            return Ok(());
        }

        self.coverage.count(situation);
        switch_off(disk);
        Err(Error::PowerCut(situation.name()))
    }

    /// Milliseconds that the next job of an apply loop takes beyond the usual time.
    pub(crate) fn extra_time(&mut self, job: Option<&Job>) -> u64 {
        let is_slow = self.are_on && matches!(job, Some(Job::Restore(_))) && self.random.coin();
        if is_slow { self.random.within(SLOW_RESTORE) } else { 0 }
    }
}

/// Cuts the power now. The member's next start decides which unsynced bytes are left.
pub(crate) fn switch_off(disk: &SimDisk) {
    drop(disk.reboot(Unsynced::Lost));
}
