//! Carries out the steps that [`plan`] chooses.

use std::cell::Cell;
use std::fmt;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{
    Boot, BootError, Recovered, boot, bootstrap_as_admitted, inspect, newest_stored,
};
use oarlock_logstore::raft::eraftpb::HardState;
use oarlock_logstore::{LogBatch, LogError, LogState, LogStore, WalStore};

use super::directory::{Directory, Log};
use super::peers::StartingMember;
use super::plan::{self, Booted, Marker, Obstacle, Progress, StartCheck, Step};
use super::repair::{Claim, HAS_ONLY_COPY};
use super::rescue::{RescueNeed, Survivor};
use super::spelling::Respell;
use super::{
    Cause, Damage, DataFault, Disk, Goal, Intent, LOG_TARGET, MemberList, NoRepair, Program,
    Refused, Rescue, RescueGuard, SetupError, Started, Watcher,
};
use crate::ReplayError;
use crate::ask::Asker;
use crate::log;
use crate::markers::{self, FileError};
use crate::network::{Network, PeerPort};

/// The plan is a function of the steps that were carried out, so no input can break its order.
const IN_ORDER: &str = "the plan has chosen the step that provides this";

/// How often a start takes another spelling of its list. Peers that disagree could otherwise keep it asking for ever.
const MAX_RESPELLINGS: usize = 16;

/// One start of a member.
pub struct Start<'a, P: Program> {
    member: StartingMember<'a>,
    program: &'a mut P,
    disk: Disk,
    // `directory` and `progress` are all that the plan sees besides the intent. The `Option`s below hold what one step
    // leaves for a later one, and the plan never chooses the later step first.
    directory: Directory,
    progress: Progress,
    // Set by `OpenLog` or `CreateLog`. A report of damage closes the log, so that a repair can move it.
    log: Option<WalStore>,
    // Read from the log before a rescue, and taken by the check `NeedsRescue` or `IsOriginal`.
    survivor: Option<Survivor>,
    // Set by the check `ConfirmOwner`, and taken by `Replace`.
    claim: Option<Claim>,
    /// The id of the cluster that the peers have let this member bootstrap.
    admitted_cluster: Option<u64>,
    // Set by `Boot`, and taken by `Run`.
    recovered: Option<Recovered>,
    // Set together with `progress.fault`. It stays until the data is set aside, or the start is refused.
    damage: Option<Damage<P::Error>>,
    may_be_misplaced: bool,
    respellings: usize,
    given_urls: Vec<String>,
}

impl<P: Program> fmt::Debug for Start<'_, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Start").field("next", &self.next_step()).finish_non_exhaustive()
    }
}

impl<'a, P: Program> Start<'a, P> {
    /// Inspects the directory of `program`, and changes nothing yet.
    pub fn new(
        intent: Intent,
        program: &'a mut P,
        network: &'a dyn Network,
        port: &'a dyn PeerPort,
    ) -> Self {
        let disk = program.disk();
        let asker = Asker { network, timeout: intent.answer_timeout };
        Self {
            member: StartingMember {
                intent,
                asker,
                port,
                is_replacement: Cell::new(false),
                respell: None,
                lookup_fails_since: Cell::new(None),
                watcher: None,
            },
            program,
            directory: disk.inspect(),
            disk,
            progress: Progress::default(),
            log: None,
            survivor: None,
            claim: None,
            admitted_cluster: None,
            recovered: None,
            damage: None,
            may_be_misplaced: false,
            respellings: 0,
            given_urls: Vec::new(),
        }
    }

    /// Lets a member that joins, or repairs itself, take the spelling that its cluster has for the listed URLs.
    #[doc(hidden)]
    #[must_use]
    pub fn respelling(mut self, respell: Respell) -> Self {
        self.member.respell = Some(respell);
        self
    }

    /// Lets the program follow and end a founder's wait for the others.
    #[must_use]
    pub fn watched_by(mut self, watcher: &'a dyn Watcher) -> Self {
        self.member.watcher = Some(watcher);
        self
    }

    /// Names the member's URLs as the operator has given them, if the program has replaced them in the intent.
    #[doc(hidden)]
    #[must_use]
    pub fn given_urls(mut self, urls: Vec<String>) -> Self {
        self.given_urls = urls;
        self
    }

    /// Gives up the present data. A program calls this first if the damage has ended its last run.
    pub fn report(&mut self, mut damage: Damage<P::Error>) {
        // An interrupted repair may have removed the member, before its damage shows again.
        if self.directory.is_repairing {
            damage.fault = DataFault::Damaged;
        }
        self.progress = Progress { fault: Some(damage.fault), ..Progress::default() };
        self.damage = Some(damage);
        self.log = None;
    }

    /// Takes all steps.
    ///
    /// # Errors
    /// The member must not start.
    #[expect(clippy::result_large_err, reason = "a start is refused at most once")]
    pub async fn run(mut self) -> Result<Started, Refused<P::Error>> {
        loop {
            if let Some(started) = self.step().await? {
                return Ok(started);
            }
        }
    }

    /// Takes one step. Call it again only if it returns `Ok(None)`.
    ///
    /// # Errors
    /// The member must not start.
    #[expect(clippy::result_large_err, reason = "a start is refused at most once")]
    pub async fn step(&mut self) -> Result<Option<Started>, Refused<P::Error>> {
        let step = self.next_step();
        log::debug!(target: LOG_TARGET, "the next step of the start is {step:?}");
        let is_local_check = step == Step::CheckLocally;
        let done = match step {
            Step::OpenLog => self.open_log(),
            Step::CheckLocally => self.check_locally(),
            Step::Ask(check) => self.ask(check).await.map_err(Cause::Setup),
            Step::Mark(marker) => self.mark(marker).map_err(file_error),
            Step::SetAside => self.set_aside().map_err(file_error),
            Step::SetSnapshotsAside => self.set_snapshots_aside().map_err(file_error),
            Step::CreateLog => self.create_log(),
            Step::Import => self.import(),
            Step::Boot(how) => self.boot(&how).map_err(Cause::Setup),
            Step::Run => return Ok(Some(self.started())),
            Step::Refuse(obstacle) => return Err(self.refuse(obstacle)),
        };

        match done {
            Ok(()) => Ok(None),
            Err(Cause::Setup(SetupError::Respelled(members))) => {
                self.take_spelling(members);
                Ok(None)
            }
            Err(cause) if self.damage.is_some() => Err(self.end_repair(cause, is_local_check)),
            Err(cause) => match self.report_if_damage(cause) {
                Ok(()) => Ok(None),
                Err(cause) => Err(Refused { cause, not_repaired: None }),
            },
        }
    }

    fn next_step(&self) -> Step {
        plan::next(&self.member.intent, &self.directory, &self.progress)
    }

    /// The plan then chooses the interrupted [`StartCheck`] again. A repair begins anew with its confirmation.
    fn take_spelling(&mut self, members: MemberList) {
        log::info!(target: LOG_TARGET, "the cluster spells the listed members as {members:?}");
        self.member.intent.set_members(members);
        self.progress.confirmed = None;

        self.respellings += 1;
        if self.respellings == MAX_RESPELLINGS {
            self.member.respell = None;
        }
    }

    fn open_log(&mut self) -> Result<(), Cause<P::Error>> {
        self.program.before_open().map_err(Cause::Program)?;
        (self.directory.log, self.log) = self.disk.open_log()?;
        let holds_member = self.directory.log == Log::HoldsMember;
        self.directory.has_import =
            self.program.find_import(holds_member).map_err(Cause::Program)?;
        if holds_member {
            self.keep_given_urls();
            self.inspect_member()?;
        }
        Ok(())
    }

    /// A survivor runs at the given URLs that its log records for it. Any other may be that of a member whom the rescue
    /// has to ask (M18).
    fn keep_given_urls(&mut self) {
        let intent = &mut self.member.intent;
        if !intent.goal.is_rescue() || self.given_urls.iter().all(|url| intent.is_own(url)) {
            return;
        }

        // A later step reports a log that cannot be read.
        if let Ok(survivor) = Survivor::read(self.log.as_ref().expect(IN_ORDER), &self.disk) {
            let given = self.given_urls.iter();
            intent.urls.extend(given.filter(|url| survivor.is_recorded_at(url)).cloned());
        }
    }

    /// Finds out what has happened to the member before this start.
    fn inspect_member(&mut self) -> Result<(), SetupError> {
        let state = self.state()?;
        let markers = self.disk.markers();
        let intent = &self.member.intent;
        // A restore writes a snapshot at index 1, and the first leader appends an entry.
        self.directory.is_newly_restored = state.snapshot.is_some() && state.last_index == 1;
        if !intent.goal.is_rescue() || self.program.is_order_explicit() {
            return Ok(());
        }

        if intent.rescue_guard == RescueGuard::Ignore && markers.is_rescue_refused(&state)? {
            let survivor = Survivor::read(self.log.as_ref().expect(IN_ORDER), &self.disk)?;
            self.directory.is_refused_copy = survivor.is_elsewhere(intent);
        }
        self.directory.follows_rescue = match intent.rescue_guard {
            RescueGuard::AwaitMajority => markers.is_rescue_marked()?,
            RescueGuard::Ignore => {
                !self.directory.is_refused_copy && !markers.has_restarted(&state)?
            }
        };

        if self.directory.follows_rescue && intent.rescue_guard == RescueGuard::Ignore {
            self.survivor = match Survivor::read(self.log.as_ref().expect(IN_ORDER), &self.disk) {
                Err(SetupError::NothingToRescue { .. }) => None, // a joiner's log records no URL for it yet
                read => Some(read?).filter(|own| own.has_peers() && own.is_elsewhere(intent)),
            };
            self.directory.may_be_rescued_copy = self.survivor.is_some();
        }
        if self.directory.follows_rescue && !self.directory.may_be_rescued_copy {
            self.program.rescue_is_repeated();
        }
        Ok(())
    }

    fn state(&self) -> Result<LogState, StartError> {
        Ok(self.log.as_ref().expect(IN_ORDER).state()?)
    }

    fn check_locally(&mut self) -> Result<(), Cause<P::Error>> {
        if let Some(members) = self.program.check(self.damage.is_some()).map_err(Cause::Program)? {
            self.member.intent.set_members(members);
        }
        match self.member.intent.goal {
            Goal::Rescue(rescue) => self.check_survivor(rescue)?,
            Goal::Restore => self.member.check_reads(self.member.intent.bootstrap_levels)?,
            Goal::Enter { .. } | Goal::Join => self.check_joiner()?,
            _ if self.damage.is_some() => self.check_joiner()?,
            _ => {}
        }
        self.progress.is_checked = true;
        Ok(())
    }

    fn check_survivor(&mut self, rescue: Rescue) -> Result<(), SetupError> {
        let survivor = match Survivor::read(self.log.as_ref().expect(IN_ORDER), &self.disk) {
            // Only the queries need the members, and the rescue may discard the entry that is at fault.
            Ok(_) | Err(SetupError::Replay { .. }) if !rescue.asks => return Ok(()),
            read => read?,
        };
        // With `RescueGuard::Ignore`, the program lets a member run above its cap, as at any restart.
        if self.member.intent.rescue_guard == RescueGuard::AwaitMajority {
            self.member.check_reads(survivor.levels())?;
        }
        self.survivor = Some(survivor);
        Ok(())
    }

    /// Finds what would stop a member after the cluster has added it.
    fn check_joiner(&self) -> Result<(), SetupError> {
        if self.member.intent.goal == (Goal::Enter { may_found: true }) {
            self.member.founders()?;
        }
        let Some(log) = &self.log else { return Ok(self.disk.check_writable()?) };
        match newest_stored(&*log.snapshots()) {
            Ok(None) => Ok(self.disk.markers().check_writable(&self.disk.dir)?),
            Ok(Some(left)) => Err(self.disk.not_booted(BootError::Unfinished(left))),
            Err(error) => Err(self.disk.not_booted(error.into())),
        }
    }

    async fn ask(&mut self, check: StartCheck) -> Result<(), SetupError> {
        let Self { member, progress, disk, .. } = self;
        match check {
            StartCheck::Bootstrap => {
                let (how, cluster) = member.bootstrap(self.program.backup(), disk).await?;
                progress.admitted = Some(how.into());
                self.admitted_cluster = cluster;
            }
            StartCheck::Join => progress.admitted = Some(member.join().await?.into()),
            StartCheck::JoinOrBootstrap => {
                progress.admitted = Some(member.join_or_bootstrap().await?.into());
            }
            StartCheck::Restored { is_rescue } => self.ask_as_restored(is_rescue).await?,
            StartCheck::ExpectsNewMember => {
                let earlier = disk.members_in_snapshot();
                progress.expects_new_member = Some(member.is_expected(earlier.as_ref()).await?);
            }
            StartCheck::Belongs => {
                let recovered = self.recovered.as_ref().expect(IN_ORDER);
                self.may_be_misplaced = !member.check_belongs(recovered).await?;
                progress.belongs = true;
            }
            StartCheck::IsOnlyHistory => {
                progress.belongs = true;
                self.look_up_members();
                let recovered = self.recovered.as_ref().expect(IN_ORDER);
                self.member.check_alone(recovered, self.log.as_ref().expect(IN_ORDER)).await?;
            }
            StartCheck::NeedsRescue => self.ask_about_rescue().await?,
            StartCheck::IsOriginal => {
                // No refusal is recorded: it would let a forgotten order without checks rescue the member again.
                member.check_original(&self.survivor.take().expect(IN_ORDER)).await?;
                self.directory.may_be_rescued_copy = false;
                self.program.rescue_is_repeated();
            }
            StartCheck::ConfirmOwner => {
                let damage = self.damage.as_ref().expect(IN_ORDER);
                let claim = Claim::read(disk, damage.fault, &damage.text)?;
                // A damaged log cannot say whose it is, so a peer has to confirm the ids in the file `owner` (M22).
                progress.confirmed = Some(member.confirm_owner(&claim).await?);
                self.claim = Some(claim);
            }
            StartCheck::Replace => {
                let claim = self.claim.take().expect(IN_ORDER);
                member.replace_owner(claim, progress.confirmed.expect(IN_ORDER)).await?;
                progress.is_replaced = true;
            }
        }
        Ok(())
    }

    /// Gets the list if the program has to look it up. A restart does not depend on that.
    fn look_up_members(&mut self) {
        if self.member.intent.members.is_empty()
            && let Ok(Some(members)) = self.program.check(false)
        {
            self.member.intent.set_members(members);
        }
    }

    async fn ask_as_restored(&mut self, is_rescue: bool) -> Result<(), SetupError> {
        self.look_up_members();
        let log = self.log.as_ref().expect(IN_ORDER);
        let own = inspect(log, &*log.snapshots()).map_err(|error| self.disk.not_booted(error))?;
        let checked = self.member.check_restored(&own, log, is_rescue).await;
        if is_rescue && checked.is_err() {
            self.mark_refusal()?;
        }
        checked?;

        self.directory.is_newly_restored = false;
        Ok(())
    }

    async fn ask_about_rescue(&mut self) -> Result<(), SetupError> {
        let survivor = self.survivor.take().expect(IN_ORDER);
        let markers = self.disk.markers();
        let earlier = self.directory.follows_rescue.then_some(&*markers.rescued);
        let was_refused = self.directory.is_refused_copy;
        let need = self.member.check_rescue(&survivor, earlier, was_refused).await;

        if was_refused && need.is_ok() {
            self.program.rescue_is_repeated();
        }
        if matches!(need, Ok(RescueNeed::Restart) | Err(_)) {
            self.mark_refusal()?;
        }
        self.progress.rescue_need = Some(need?);
        Ok(())
    }

    fn mark_refusal(&self) -> Result<(), SetupError> {
        Ok(self.disk.markers().mark_refusal(&self.state()?)?)
    }

    fn mark(&mut self, marker: Marker) -> Result<(), FileError> {
        let intent = &self.member.intent;
        let markers = self.disk.markers();
        match &marker {
            Marker::RescueOrdered => markers.mark_rescue()?,
            Marker::RescueBegins(former_urls) => {
                // The old majority would confirm the old owner, and a repair would then undo the rescue.
                markers.suspend_repairs()?;
                if intent.rescue_guard == RescueGuard::AwaitMajority {
                    markers.set_former_urls(former_urls)?;
                }
            }
            Marker::RepairBegins(confirmation) => markers.begin_repair(*confirmation)?,
            Marker::Booted => {
                let recovered = self.recovered.as_ref().expect(IN_ORDER);
                if !intent.goal.is_rescue() {
                    if intent.rescue_guard == RescueGuard::Ignore {
                        markers.record_restart(recovered.rescue_epoch)?;
                    }
                    markers.clear_rescue()?;
                }
                if intent.repairs {
                    markers.record_owner(recovered)?;
                } else if recovered.rescue_epoch > 0 {
                    markers.update_owner(recovered)?;
                }
            }
        }
        self.progress.marked = Some(marker);
        Ok(())
    }

    fn set_aside(&mut self) -> Result<(), FileError> {
        // The member's removal is committed by now (M22). The start begins anew, on an empty directory.
        self.damage = None;
        self.disk.set_aside()?;
        self.disk = self.program.disk();
        self.directory = self.disk.inspect();
        self.progress = Progress { is_repaired: true, ..Progress::default() };
        Ok(())
    }

    fn set_snapshots_aside(&mut self) -> Result<(), FileError> {
        self.disk.set_snapshots_aside()?;
        self.directory.log = Log::Missing;
        Ok(())
    }

    fn create_log(&mut self) -> Result<(), Cause<P::Error>> {
        // A lost log is only reported, so nothing is prepared for it.
        if self.directory.log == Log::Missing {
            self.program.before_create().map_err(Cause::Program)?;
        }
        let created = self.disk.log.clone().create();
        self.log = Some(created.map_err(|error| self.disk.not_opened(error))?);
        self.directory.log = Log::Empty;
        Ok(())
    }

    fn import(&mut self) -> Result<(), Cause<P::Error>> {
        self.program.import(self.log.as_mut().expect(IN_ORDER)).map_err(Cause::Program)?;
        self.directory.log = Log::HoldsMember;
        self.directory.is_newly_restored = true;
        Ok(())
    }

    fn boot(&mut self, how: &Boot) -> Result<(), SetupError> {
        let log = self.log.as_mut().expect(IN_ORDER);
        if matches!((how, &self.progress.rescue_need), (Boot::Restart, Some(RescueNeed::Alone))) {
            raise_term(log, self.member.intent.lowest_term).map_err(StartError::from)?;
        }

        let snapshots = log.snapshots();
        let rescued = match how {
            Boot::Standalone(options) => self.program.rescue(log, *options),
            _ => Ok(None),
        };
        let booted = match (rescued, how, self.program.backup()) {
            (Ok(Some(recovered)), ..) => Ok(recovered),
            (Err(ReplayError::Boot(error)), ..) => Err(error),
            (Err(source), ..) => {
                let dir = self.disk.dir.clone();
                return Err(SetupError::Replay { dir, source: source.into() });
            }
            (Ok(None), Boot::New { id, cluster }, Some(backup)) => {
                let term = self.member.intent.lowest_term;
                let admitted = self.admitted_cluster;
                bootstrap_as_admitted(log, &*snapshots, *id, cluster, backup, admitted, term)
            }
            (Ok(None), ..) => boot(log, &*snapshots, how),
        };
        let recovered = booted.map_err(|error| self.disk.not_booted(error))?;

        // A restored member that has had no leader has waited for the same peers (M3).
        let is_newly_restored = recovered.snapshot.is_some() && recovered.last_index == 1;
        self.progress.booted = Some(Booted {
            is_first_start: recovered.incarnation == 1,
            has_run_alone: recovered.has_always_been_alone() && !is_newly_restored,
        });
        self.recovered = Some(recovered);
        Ok(())
    }

    fn started(&mut self) -> Started {
        Started {
            log: self.log.take().expect(IN_ORDER),
            recovered: self.recovered.take().expect(IN_ORDER),
            is_replacement: self.progress.is_repaired || self.member.is_replacement.get(),
            may_be_misplaced: self.may_be_misplaced,
        }
    }

    /// Lets the plan decide about an error that a repair may cure. Any other error ends the start.
    fn report_if_damage(&mut self, cause: Cause<P::Error>) -> Result<(), Cause<P::Error>> {
        if let Cause::Setup(error) = &cause
            && let Some(fault) = DataFault::shown_by(error, self.directory.log == Log::HoldsMember)
        {
            self.report(Damage { fault, text: error.to_string(), cause });
            return Ok(());
        }
        Err(cause)
    }

    /// The refusal after a step of a repair has failed with `cause`.
    fn end_repair(&mut self, cause: Cause<P::Error>, is_local_check: bool) -> Refused<P::Error> {
        let is_removed = self.progress.fault == Some(DataFault::Removed);
        match cause {
            Cause::Setup(SetupError::RepairForbidden(reason)) => {
                self.unrepaired(Some(NoRepair::Forbidden(reason)))
            }
            cause @ Cause::Setup(SetupError::Unresolved { .. }) => {
                Refused { cause, not_repaired: None }
            }
            Cause::Setup(error) if is_removed || is_local_check => {
                self.unrepaired(Some(NoRepair::Failed(Box::new(error))))
            }
            Cause::Program(_) if is_removed => self.unrepaired(None),
            cause => {
                // The steps that ask the peers log the damage, and none of them has run yet.
                if is_local_check && let Some(damage) = &self.damage {
                    log::error!(target: LOG_TARGET, "{}", damage.text);
                }
                Refused { cause, not_repaired: None }
            }
        }
    }

    /// The refusal that reports the damage itself.
    fn unrepaired(&mut self, reason: Option<NoRepair>) -> Refused<P::Error> {
        let Damage { fault, cause, .. } = self.damage.take().expect(IN_ORDER);
        // Most removals are intended, so their error is the same with and without repairs.
        if fault == DataFault::Removed
            && let Some(reason) = &reason
            && !matches!(reason, NoRepair::Forbidden(rule) if rule == HAS_ONLY_COPY)
        {
            log::info!(target: LOG_TARGET, "the removed member does not join again, because {reason}");
            return Refused { cause, not_repaired: None };
        }
        Refused { cause, not_repaired: reason }
    }

    fn refuse(&mut self, obstacle: Obstacle) -> Refused<P::Error> {
        let dir = self.disk.dir.clone();
        let error = match obstacle {
            Obstacle::Duplicate => {
                StartError::Duplicate { marker: markers::duplicate(&dir) }.into()
            }
            Obstacle::NothingToRescue => SetupError::NothingToRescue { dir },
            Obstacle::NotEmpty => SetupError::NotEmpty { dir },
            Obstacle::Fault => return self.unrepaired(None),
            Obstacle::Alone => {
                return self
                    .unrepaired(Some(NoRepair::Forbidden("it knows no other member".into())));
            }
            Obstacle::EarlierRepair(earlier) => {
                return self.unrepaired(Some(NoRepair::Forbidden(format!(
                    "{} holds the data of an earlier repair: check the disk, and move that directory elsewhere",
                    earlier.display()
                ))));
            }
        };
        Refused { cause: error.into(), not_repaired: None }
    }
}

/// A sole voter needs no rescue, but its data may be a copy from before later terms (V11).
fn raise_term(log: &mut WalStore, lowest: u64) -> Result<(), LogError> {
    let stored = log.state()?.hard_state;
    if stored.term >= lowest {
        return Ok(());
    }

    let raised = HardState { term: lowest, vote: 0, ..stored };
    log.append(&LogBatch { hard_state: Some(raised), ..LogBatch::default() })?;
    log.sync()
}

fn file_error<E>(error: FileError) -> Cause<E> {
    Cause::Setup(error.into())
}
