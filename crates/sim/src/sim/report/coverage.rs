//! Counts the situations that a run with all features has met, so that a test can tell that none was left out.

macro_rules! situations {
    ($($variant:ident $name:literal)*) => {
        /// A situation that is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Situation {
            $($variant,)*
        }

        const NAMES: &[&str] = &[$($name,)*];
    };
}

situations! {
    CutBeforeFlush "power cuts before a flush"
    CutAfterFlush "power cuts between flush and file"
    CutAfterHead "power cuts between a head's file and its mark"
    CutAfterContent "power cuts between a file with content and its mark"
    CutAfterMark "power cuts between mark and release"
    CutAfterRelease "power cuts after a release"
    CutAfterPurge "power cuts after the removal of older files"
    CutAfterReceipt "power cuts between a received file and its acceptance"
    CutAfterAcceptance "power cuts between acceptance and mark"
    CutBeforeRestore "power cuts between mark and restore"
    CutAfterRestore "power cuts between restore and flush"
    CutAfterWithdrawal "power cuts before content is dropped"
    CutAfterReplacement "power cuts after the file of a mark was replaced"
    BareHead "heads without content"
    LongBatch "batches of several entries"
    CommitsLost "power cuts that undid commits of own data"
    Blackout "power cuts of all members while a follower needed a snapshot"
    DataAhead "starts with own data beyond the log's commit index"
    DataRefused "starts refused for lost or older data"
    DataRebuilt "starts that rebuilt lost or older data"
    RescueKeptData "discarding rescues that kept entries for own data"
    LogKept "compactions held back for a restore"
    Leadership "events of leadership gained"
    Promotion "awaited promotions"
    AbsentVoter "future voters that never started"
    OtherMembers "changes that expected other members"
    Demotion "demotions"
    LeaderDemotion "demotions of leaders"
    PreferredLeader "transfers to a preferred leader"
    Reconfiguration "changes of settings"
}

impl Situation {
    pub(crate) const fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// How often each situation was met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Coverage([u64; NAMES.len()]);

impl Coverage {
    pub(crate) const fn count(&mut self, situation: Situation) {
        self.0[situation as usize] += 1;
    }

    pub(crate) const fn count_if(&mut self, situation: Situation, is_met: bool) {
        self.0[situation as usize] += is_met as u64;
    }

    pub(crate) fn named(self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.iter().copied().zip(self.0)
    }
}
