//! The server's part in the steps of a start: `--data-dir`, `--wal-dir`, discovery, and the import of etcd's data.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use oarlock_admission::setup::{Disk, MemberList, Program};
use oarlock_etcd_api::{Metrics, Preload};
use oarlock_etcd_config::{Config, create_data_dir, etcd_data, wal_dir};
use oarlock_raftnode::bootstrap::{Recovered, ReplayError, Standalone};
use oarlock_raftnode::storage::WalStore;
use oarlock_wal::{Vfs, vfs::PacedVfs};

use crate::{
    cluster::{force::rescue_with_bump, obstacles, repair},
    exclusion::{DirLock, unfinished},
    exit::{Failure, Kind},
    tools,
};

/// The server, as a start sees it.
pub(super) struct ServerProgram<'a> {
    config: &'a Config,
    metrics: Metrics,
    vfs: Arc<dyn Vfs>,
    import: Option<tools::Import>,
    /// Whether this start has imported a directory, and so has bumped the revision.
    has_imported: bool,
    /// Keeps restores out (S8). `None` while the data directory does not exist.
    lock: Option<DirLock>,
    /// Reads the snapshot while the log is verified.
    pub(super) preload: Option<Preload>,
}

impl<'a> ServerProgram<'a> {
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn new(config: &'a Config, metrics: Metrics) -> Result<Self, Failure> {
        let vfs = PacedVfs::spawn()
            .map_err(|error| Failure::new(Kind::Io, error).context("cannot start a thread"))?;
        let vfs = Arc::new(vfs);
        Ok(Self {
            config,
            metrics,
            vfs,
            import: None,
            has_imported: false,
            lock: None,
            preload: None,
        })
    }

    /// Refuses a log that was opened without the lock, because its directory has appeared only just before. A restore
    /// may still write or remove that log.
    pub(super) fn check_locked(&self) -> Result<(), Failure> {
        if self.lock.is_none() {
            return Err(self.written_by_another());
        }
        Ok(())
    }

    fn written_by_another(&self) -> Failure {
        let dir = &self.config.data_dir;
        let error = format!(
            "a restore or another member has written to {} during this start",
            dir.display()
        );
        Failure::new(Kind::InUse, error).at(dir, None).help("start again to serve what is there")
    }

    fn attach_wal_dir(&self) -> Result<(), Failure> {
        Ok(wal_dir::attach(&self.config.data_dir, self.config.wal_dir.as_deref())?)
    }
}

impl Program for ServerProgram<'_> {
    type Error = Failure;

    fn disk(&self) -> Disk {
        let Config { data_dir, wal_dir, unsafe_no_fsync, .. } = self.config;
        let disk = repair::disk(data_dir, wal_dir.as_deref());
        let log = disk.log.vfs(Arc::clone(&self.vfs)).unsafe_no_fsync(*unsafe_no_fsync);
        Disk { log: log.observer(Arc::new(self.metrics.clone())), ..disk }
    }

    fn check(&mut self, is_repair: bool) -> Result<Option<MemberList>, Failure> {
        if self.config.force_new.is_some() {
            return Ok(None); // a survivor needs no list
        }

        let config = self.config.with_discovered_members()?.with_listed_urls()?;
        config.check_can_dial()?;
        // A member without peers is not repaired in any case, and reports its damage.
        if is_repair && !config.other_peer_urls().is_empty() {
            obstacles::check_space(&config)?;
        }
        Ok(Some(config.initial_cluster))
    }

    fn before_open(&mut self) -> Result<(), Failure> {
        let config = self.config;
        self.lock = DirLock::for_start(&config.data_dir)?;
        if repair::is_wanted(config) {
            check_layout(config)?;
        }

        // Either directory may have been moved. If the usual one cannot be listed, opening the log reports that.
        let has_log = match &config.wal_dir {
            Some(given) => wal_dir::has_log(&wal_dir::log_dir(&config.data_dir, given))?,
            None => self.disk().log.exists().unwrap_or(false),
        };
        if has_log {
            self.attach_wal_dir()?;
            self.preload = Preload::begin(&config.member_dir().join("snap"));
        }
        Ok(())
    }

    fn before_create(&mut self) -> Result<(), Failure> {
        let dir = &self.config.data_dir;
        create_data_dir(dir).map_err(|error| unusable_data_dir(dir, &error))?;
        // While the member has waited, the directory may have been created or replaced.
        self.lock = DirLock::for_start(&self.config.data_dir)?;
        if self.lock.is_none() || self.disk().log.exists().unwrap_or(false) {
            return Err(self.written_by_another());
        }
        self.attach_wal_dir()
    }

    fn find_import(&mut self, holds_member: bool) -> Result<bool, Failure> {
        if holds_member {
            tools::check_import(self.config)?;
            etcd_data::keep_etcd_out(&self.config.data_dir)?; // a crash may have ended the import before this
        } else {
            self.preload = None; // an interrupted import may have left a snapshot that the next one replaces
            self.import = tools::Import::read(self.config)?;
        }
        Ok(self.import.is_some())
    }

    fn rescue_is_repeated(&mut self) {
        log::warn!(
            target: "oarlock_server::start",
            "--force-new-cluster is ignored: this member was rescued before, or its rescue was refused, and it has not \
             started without the flag since. Until then, --skip-rescue-check has no effect either. Take the flag out; \
             if the majority is lost, stop any members without data, then this one, and run `oarlock rescue`"
        );
    }

    fn rescue(
        &mut self,
        log: &mut WalStore,
        options: Standalone,
    ) -> Result<Option<Recovered>, ReplayError> {
        // Runbooks start a restored directory with the flag. A second bump would bring revisions too close to 2^31.
        let Some(force) = self.config.force_new.filter(|_| !self.has_imported) else {
            return Ok(None);
        };
        self.preload = None; // the rescue may replace that snapshot
        rescue_with_bump(log, options, force)
    }

    fn import(&mut self, log: &mut WalStore) -> Result<(), Failure> {
        if let Some(import) = self.import.take() {
            import.write(self.config, log)?;
            self.has_imported = true;
            self.preload = Preload::begin(&self.config.member_dir().join("snap"));
        }
        Ok(())
    }
}

/// Checks that `--data-dir` and `--wal-dir` belong together, and hold no data of etcd that cannot be served.
pub(super) fn check_layout(config: &Config) -> Result<(), Failure> {
    let is_lost = etcd_data::has_lost_imported_log(&config.data_dir);
    etcd_data::check(config).map_err(|error| Failure::from(error).repairable(is_lost))?;

    let data_dir = &config.data_dir;
    let wal_dir = config.wal_dir.as_deref();
    let is_lost = wal_dir.is_some_and(|dir| wal_dir::has_lost_one_disk(data_dir, dir));
    wal_dir::check(data_dir, wal_dir).map_err(|error| Failure::from(error).repairable(is_lost))
}

/// Checks that `--data-dir` and `--wal-dir` are directories or can become some, and that no restore is unfinished.
pub(super) fn check_places(config: &Config) -> Result<(), Failure> {
    check_place("--data-dir", &config.data_dir)?;
    if let Some(dir) = &config.wal_dir {
        check_place("--wal-dir", dir)?;
    }
    unfinished(&config.data_dir)
}

/// Refuses a file or a dangling link, because no directory can be created there or below it.
fn check_place(flag: &str, dir: &Path) -> Result<(), Failure> {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let dir: PathBuf = dir.components().collect(); // without a slash at the end
    let existing = dir.ancestors().find(|place| place.symlink_metadata().is_ok());
    let Some(obstacle) = existing.filter(|place| !place.is_dir()) else { return Ok(()) };

    let (kind, help) = match obstacle.metadata() {
        // A link whose target may not be entered is left to the advice on permissions.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        // The disk may be mounted late, and a supervisor tries again after this code.
        Err(_) => (Kind::Io, "it is a link: mount what it leads to, and start again"),
        Ok(_) => (Kind::Usage, "it is a file: choose another directory"),
    };
    let below = if obstacle == dir {
        String::new()
    } else {
        format!(" lies below {}, which", obstacle.display())
    };
    let error = format!("{flag} {}{below} is not a directory", dir.display());
    Err(Failure::new(kind, error).at(obstacle, None).help(help))
}

fn unusable_data_dir(dir: &Path, error: &std::io::Error) -> Failure {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let usual = "choose a directory that the user of oarlock may write to";
    Failure::new(Kind::Io, format_args!("cannot use {} as --data-dir: {error}", dir.display()))
        .caused_by(error)
        .at(dir, None)
        .help(oarlock_etcd_config::file_advice(error, usual))
}
