//! `oarlock snapshot restore`: writes the data directory of a new member that begins with a backup.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use indicatif::ProgressBar;
use oarlock_etcd_api::{snapshot_content, used_bytes};
use oarlock_etcd_config::{Config, RestoreFlags, shell_word, wal_dir};
use oarlock_kv::{
    Level,
    backup::{self, Checksum, Restored, UsersPolicy},
};
use oarlock_membership::{Cluster, Levels};
use oarlock_raftnode::storage::{LogStore, WalOptions};
use oarlock_raftnode::{SnapshotView, bootstrap::bootstrap_from_backup};

use super::{BackupFile, refused, target::Target};
use crate::{
    cluster::bootstrap::LEVELS,
    exit::{Failure, Kind},
    fault,
    tools::{
        print,
        progress::{self, Measure},
    },
};

/// The levels of a cluster whose backup has users or roles. Like [`LEVELS`], they are part of the cluster's id.
const WITH_USERS: Levels = Levels::new(1, 3);
/// The levels of any other cluster that begins with a bump: the lowest whose images record the skip (D9).
const WITH_BUMP: Levels = Levels::new(1, 2);

/// The advice for the one case in which the default bump is too small. A backup does not show that case.
const SECOND_RESTORE: &str = "if clients have used another restore or a rescue since this backup was saved, restore \
    all members again before you start them, into empty directories, with a larger bump: --bump-revision=2000000000 \
    after one bump of a billion, and a billion more for each further one. An import on top of etcdutl's bump counts \
    as two. Some clients fail at revisions above 2147483647\n";

/// Bootstraps one member of a new cluster from a backup.
///
/// # Errors
/// The flags are wrong, the backup cannot be used, or the data directory is not empty, is in use, or cannot be written.
/// What was written is removed again.
pub(crate) fn restore(flags: &RestoreFlags) -> Result<(), Failure> {
    let config = config(flags)?;
    check_flags(flags)?;
    let cluster = Cluster::from_initial(&config.token, &config.initial_cluster)
        .map_err(|error| Failure::from_error(Kind::Usage, &error))?;
    let own = cluster.member_by_name(&config.name);
    let id = own.ok_or_else(|| Failure::new(Kind::Internal, "a listed member is not in it"))?.id;

    warn_of_variable(flags, &config);
    warn_of_owner(&config.data_dir);
    Target::check(&config.data_dir)?;
    wal_dir::check(&config.data_dir, config.wal_dir.as_deref())?;

    // Reading takes long, and a member must not start empty after it was interrupted.
    let mut target = Target::begin(&config.data_dir)?;
    let store = read(flags)?;
    let levels = levels(flags.max_levels, &store)?;
    let revision = store.revision();
    let keys = store.size().keys;
    let users = describe_users(&store);
    warn_of_quota(&config, used_bytes(&store));

    target.create_member()?;
    wal_dir::attach(&config.data_dir, config.wal_dir.as_deref())?;
    let bootstrapped = bootstrap(&config, id, &cluster.bootstrapped_at(levels), store);
    if bootstrapped.is_err()
        && let Some(dir) = &config.wal_dir
    {
        log::warn!("move the files in {} aside: they may be a part of the log", dir.display());
    }
    let cluster_id = bootstrapped?;
    target.finish()?;

    let advice = if flags.bump_revision > 0 { SECOND_RESTORE } else { "" };
    print(&format!(
        "restored {keys} keys at revision {revision} to {}, as member {id:x} ({}) of the new cluster {cluster_id:x}\n\
         {users}{advice}",
        config.data_dir.display(),
        config.name
    ))
}

/// Skips `count` revisions of a restored store, at a level that records the skip if `max_levels` allows one.
pub(super) fn bump(
    store: &mut oarlock_kv::Store,
    count: u64,
    max_levels: Option<Levels>,
) -> Result<(), Failure> {
    if count > 0 && max_levels.is_none_or(|limit| limit.covers(WITH_BUMP)) {
        store.raise(Level::ChangedRanges);
    }
    store.skip_revisions(count).map_err(|error| {
        Failure::from_error(Kind::Usage, &error).help("choose a smaller --bump-revision")
    })
}

/// The levels at which the cluster begins with `store`.
pub(super) fn levels(
    max_levels: Option<Levels>,
    store: &oarlock_kv::Store,
) -> Result<Levels, Failure> {
    let levels = match store.level() {
        Level::NoHistory | Level::History => LEVELS,
        Level::ChangedRanges => WITH_BUMP,
        _ => WITH_USERS,
    };
    let Some(limit) = max_levels.filter(|limit| !limit.covers(levels)) else {
        return Ok(levels);
    };
    let error =
        format!("this backup needs level {levels}, which --max-levels={limit} does not allow");
    let help = "restore and start without --max-levels, or leave out its users and roles with --without-users";
    Err(Failure::new(Kind::Usage, error).help(help))
}

/// A line about the users and roles, if there are any.
pub(super) fn describe_users(store: &oarlock_kv::Store) -> String {
    let all = store.users();
    let state = if all.is_enabled() { "enabled" } else { "disabled" };
    match (all.users().count(), all.roles().count()) {
        (0, 0) => String::new(),
        (users, roles) => format!("restored {users} users and {roles} roles; users are {state}\n"),
    }
}

/// The configuration of a server that gets the same flags, so that they are judged as at its start.
fn config(flags: &RestoreFlags) -> Result<Config, Failure> {
    let mut words = vec![
        "oarlock".to_owned(),
        format!("--name={}", flags.name),
        format!("--initial-cluster-token={}", flags.initial_cluster_token),
        format!("--initial-advertise-peer-urls={}", flags.initial_advertise_peer_urls),
    ];
    words.extend(flags.initial_cluster.iter().map(|list| format!("--initial-cluster={list}")));

    let mut serve = oarlock_etcd_config::parse(words, []).map_err(Failure::from)?.cli.serve;
    serve.data_dir.clone_from(&flags.data_dir);
    serve.wal_dir.clone_from(&flags.wal_dir);
    serve.quota_backend_bytes = flags.quota_backend_bytes.unwrap_or_default();

    Ok(Config::new(&serve)?.with_listed_urls()?)
}

/// Subcommands read no variables, like `etcdutl`. A server with the same environment would miss the restored data.
fn warn_of_variable(flags: &RestoreFlags, config: &Config) {
    let Some(dir) = std::env::var_os("ETCD_DATA_DIR").map(PathBuf::from) else { return };
    let names_another_dir = dir != Path::new("") && dir != config.data_dir;
    if names_another_dir && flags.data_dir.is_none() {
        log::warn!(
            "a restore does not read ETCD_DATA_DIR, and writes to {}; give --data-dir to restore to {}",
            config.data_dir.display(),
            dir.display()
        );
    }
}

fn check_flags(flags: &RestoreFlags) -> Result<(), Failure> {
    if flags.mark_compacted.is_some_and(|is_marked| is_marked != (flags.bump_revision > 0)) {
        let error = "--bump-revision and --mark-compacted are needed together";
        let help =
            "leave out --mark-compacted; to keep the backup's revision, give --bump-revision=0";
        return Err(Failure::new(Kind::Usage, error).help(help));
    }
    Ok(())
}

/// Warns if a state that counts as `used` bytes does not fit the quota, which is the default if none was given.
fn warn_of_quota(config: &Config, used: u64) {
    if let Some(quota) = config.quota_bytes.filter(|quota| used >= *quota) {
        log::warn!(
            "the restored state counts as {used} bytes, more than the quota of {quota}: start the member with a \
             --quota-backend-bytes well above {used}, or it refuses puts"
        );
    }
}

/// Warns if the place of the data belongs to another user than this one or root, who is probably the member's. That is
/// no error, because runbooks for etcd restore as root, and then change the owner.
fn warn_of_owner(data_dir: &Path) {
    let Ok(dir) = std::path::absolute(data_dir) else { return };
    let Some(place) = dir.ancestors().find_map(|place| fs::metadata(place).ok()) else { return };

    let owner = place.uid();
    let user = rustix::process::geteuid().as_raw();
    if owner != user && owner != 0 {
        let dir = shell_word(dir.display());
        log::warn!(
            "user {user} restores into a directory of user {owner}: if the member runs as user {owner}, restore as \
             that user, or run `chown -R {owner} {dir}` afterwards"
        );
    }
}

/// Reads the backup into a store, as the flags want it.
fn read(flags: &RestoreFlags) -> Result<oarlock_kv::Store, Failure> {
    let file = BackupFile::open(&flags.file)?;
    let checksum = if flags.skip_hash_check { Checksum::Ignored } else { Checksum::Required };
    let users = if flags.without_users { UsersPolicy::LeaveOut } else { UsersPolicy::Keep };
    let restored = backup::read(&file.with_progress(checksum), checksum, users);
    let restored = restored.map_err(|error| refused(&error, &flags.file))?;
    warn_of_omissions(&restored);

    let mut store = restored.store;
    bump(&mut store, flags.bump_revision, flags.max_levels)?;
    Ok(store)
}

/// Logs what the store lacks of the backup (D4), and the alarms that it brings along.
pub(super) fn warn_of_omissions(restored: &Restored) {
    let &Restored { ref left_out, detached, void_permissions, .. } = restored;
    let (of_users, others): (Vec<_>, Vec<_>) =
        left_out.iter().partition(|(bucket, _)| matches!(&**bucket, "authUsers" | "authRoles"));
    if !of_users.is_empty() {
        log::warn!(
            "the users and roles of the backup are left out: everybody can read and write all keys"
        );
    }

    for alarm in restored.store.alarms() {
        log::warn!(
            "the backup has the alarm {} of member {:x}, so the cluster refuses writes until `etcdctl alarm disarm`",
            alarm.alarm().as_str_name(),
            alarm.member_id
        );
    }

    if void_permissions > 0 {
        log::warn!("{void_permissions} permissions of the backup allow nothing, and are left out");
    }
    for (bucket, entries) in others {
        log::warn!(
            "oarlock has no place for the bucket {bucket} of the backup: {entries} entries are left out"
        );
    }
    if detached > 0 {
        log::warn!(
            "{detached} keys were attached to leases that had ended; they stay, without a lease"
        );
    }
}

/// Writes the member's log and snapshot, and returns the cluster's id.
fn bootstrap(
    config: &Config,
    id: u64,
    cluster: &Cluster,
    store: oarlock_kv::Store,
) -> Result<u64, Failure> {
    let dir = config.member_dir();
    let log = WalOptions::new(&dir).create();
    let mut log = log.map_err(|error| fault::store(&error, &dir))?;
    let snapshots = log.snapshots();

    let mut content = ShownView { view: snapshot_content(store), bar: None };
    let bootstrapped = bootstrap_from_backup(&mut log, &*snapshots, id, cluster, &mut content);
    let bootstrapped = bootstrapped.map_err(|error| fault::boot(&error))?;
    Box::new(log).close().map_err(|error| fault::boot(&error.into()))?;
    Ok(bootstrapped.cluster.id())
}

/// Shows the two passes of [`bootstrap_from_backup`]. The first measures the length for the second.
struct ShownView<V> {
    view: V,
    bar: Option<ProgressBar>,
}

impl<V: SnapshotView> SnapshotView for ShownView<V> {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let bar = match &self.bar {
            None => progress::show("hashing the state", Measure::Bytes),
            Some(first) => progress::show("writing the state", Measure::ShareOf(first.position())),
        };
        self.view.write_to(&mut self.bar.insert(bar).wrap_write(to))
    }
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes the names in a directory durable.
pub(super) fn sync(dir: &Path) -> Result<(), Failure> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| cannot("sync", dir, error))
}

pub(super) fn cannot(what: &str, path: &Path, error: io::Error) -> Failure {
    let usual = "choose a --data-dir that has room and that you may write to";
    let help = oarlock_etcd_config::file_advice(&error, usual);
    Failure::from_error(Kind::Io, &error)
        .context(format_args!("cannot {what} {}", path.display()))
        .at(path, None)
        .help(help)
}
