//! Detects the data of a real etcd where oarlock would start with an empty state.
//!
//! If an operator puts `oarlock` into the unit file of an etcd, its keys are expected to be there. A new, empty cluster
//! with the same URLs would look like data loss to every client. So a directory that etcd's `snapshot restore` has made
//! is imported, and any other data of etcd is refused.

use std::path::{Path, PathBuf};

pub use crate::data_dir::{
    RestoredMember, database, has_lost_imported_log, is_database_renamed, is_nested, keep_etcd_out,
};
use crate::{
    config::{Config, InitialState},
    data_dir::{
        NESTED, barrier, can_serve, entries, etcd_logs, has_restore_log, is_import_begun,
        may_have_log, read_log, segments,
    },
    error::{ConfigError, invalid},
    shell_word,
};

/// Refuses a start that would pass over data of etcd. If a member was bootstrapped beside such data, it only logs a
/// warning.
///
/// # Errors
/// The error names the file.
pub fn check(config: &Config) -> Result<(), ConfigError> {
    check_default_dir(config)?;
    if !may_have_log(&config.member_dir()) {
        return to_import(config).map(drop);
    }
    if is_import_begun(&config.data_dir) {
        return check_not_run_since(config);
    }

    check_not_restored_since(config)?;
    if let Some(found) = found_in(&config.data_dir) {
        log::warn!(
            target: "oarlock_server::etcd_data",
            "{} is data of etcd's beside oarlock's own, and is not served: if nobody needs it, move it away",
            found.display()
        );
    }
    Ok(())
}

/// What a member without data of its own has to import. `None` if there is no data of etcd. Changes nothing.
///
/// # Errors
/// There is data of etcd that cannot be imported, or the flags do not fit it.
pub fn to_import(config: &Config) -> Result<Option<RestoredMember>, ConfigError> {
    check_imported_log(config)?;

    let data_dir = &config.data_dir;
    let Some(found) = found_near(config) else { return Ok(None) };
    if found != database(data_dir) {
        let reason = format!("{} has none of oarlock's", data_dir.display());
        return Err(not_served(&found, &reason));
    }

    let mut restored = None;
    for dir in etcd_logs(data_dir, config.wal_dir.as_deref()) {
        let reason = "an etcd has run on it, whose log may hold writes that this file lacks, or its restore was \
            interrupted";
        restored = Some(read_log(&dir)?.ok_or_else(|| not_served(&found, reason))?);
    }
    let reason = "its log is neither in member/wal nor in --wal-dir";
    let restored = restored.ok_or_else(|| not_served(&found, reason))?;
    check_flags(config, &restored)?;
    Ok(Some(restored))
}

/// Refuses a directory that was imported, and has lost the log with all later writes.
fn check_imported_log(config: &Config) -> Result<(), ConfigError> {
    let data_dir = &config.data_dir;
    // A joiner bootstraps nothing. Deleting `member/*` leaves the barrier, whose name begins with a dot.
    let may_join = config.self_repair || config.initial_state == InitialState::Existing;
    if may_join && found_in(data_dir).is_none() {
        return Ok(());
    }
    let Some(barrier) = barrier(data_dir) else { return Ok(()) };
    if !has_lost_imported_log(data_dir) {
        return Ok(());
    }

    let own = data_dir.join("member").join(NESTED);
    let error = format!(
        "{} was imported before, and the log in {} with all later writes is gone",
        data_dir.display(),
        own.display()
    );
    let again = if database(data_dir).is_file() {
        format!("move {} and {} out of --data-dir", own.display(), barrier.display())
    } else {
        "restore it into an empty --data-dir".to_owned()
    };
    Err(invalid(error).at(&own).help(format!(
        "nothing was changed. Put the log back, or move --data-dir aside and replace the member. To begin again with \
         the backup, and without these writes, {again}"
    )))
}

/// A file of etcd in the data directory, one level below it, or in etcd's default directory.
fn found_near(config: &Config) -> Option<PathBuf> {
    if let Some(found) = found_in(&config.data_dir) {
        return Some(found);
    }

    // What a repair has set aside is not in use.
    let below = entries(&config.data_dir).into_iter().filter(|dir| !dir.ends_with("set-aside"));
    below.chain(config.etcd_default_dir.clone()).find_map(|dir| found_in(&dir))
}

/// The refusal of etcd's data, of which `found` is a file, with what the operator can do.
pub fn not_served(found: &Path, reason: &str) -> ConfigError {
    let is_database = found.file_name().is_some_and(|name| name == "db");
    let db = if is_database { shell_word(found.display()) } else { "member/snap/db".to_owned() };
    let error = format!(
        "{} is data of a real etcd, which oarlock does not serve: {reason}",
        found.display()
    );
    invalid(error).at(found).help(format!(
        "nothing was changed. To bring these keys over, restore a backup into a new --data-dir: `etcdctl snapshot save \
         backup.db` while etcd runs, then `oarlock snapshot restore backup.db --data-dir NEW`; or, once etcd was \
         stopped, `oarlock snapshot restore {db} --skip-hash-check --data-dir NEW`. Restore each member with its \
         --name, --initial-advertise-peer-urls and --initial-cluster. After `etcdutl snapshot restore`, start with the \
         --data-dir and --wal-dir of the restore. To begin without these keys, give --data-dir a directory of its own"
    ))
}

/// As in etcd, the directory decides who the member is, and the `--initial-*` flags do not. Refuses those that show a
/// mistake.
fn check_flags(config: &Config, restored: &RestoredMember) -> Result<(), ConfigError> {
    let RestoredMember { id, cluster } = restored;
    let dir = config.data_dir.display();
    let at_own_urls = config.claimed_peer.iter().filter_map(|url| cluster.member_by_peer_url(url));
    let mut claimed = at_own_urls.chain(cluster.member_by_name(&config.name));
    if let Some(other) = claimed.find(|member| member.id != *id)
        && let Some(own) = cluster.member(*id)
    {
        let own = &own.name;
        let other = &other.name;
        let error = format_args!(
            "{dir} was restored for the member {own}, but --name or --initial-advertise-peer-urls is that of {other}"
        );
        let help = "nothing was changed. Restore each member with its own --name and --initial-advertise-peer-urls";
        return Err(invalid(error).at(&config.data_dir).help(help));
    }

    if config.force_new.is_some() {
        return Ok(());
    }
    // Members that were each restored alone would serve as separate clusters.
    let listed = config.initial_cluster.len();
    let founders = cluster.members().len();
    if listed > founders {
        let error = format_args!(
            "--initial-cluster lists {listed} members, but {dir} was restored for a cluster of {founders}"
        );
        return Err(invalid(error).at(&config.data_dir).help(
            "nothing was changed. Restore every member with the whole --initial-cluster. To begin with the smaller \
             cluster, and add the others later, start without that flag",
        ));
    }

    let peers = cluster.members().filter(|member| member.id != *id);
    let initial_cluster = peers.map(|peer| (peer.name.clone(), peer.peer_urls.clone())).collect();
    Config { initial_cluster, ..config.clone() }.check_can_dial()
}

/// Refuses an imported directory on which an etcd has run too: each may have writes that the other lacks.
fn check_not_run_since(config: &Config) -> Result<(), ConfigError> {
    for dir in etcd_logs(&config.data_dir, config.wal_dir.as_deref()) {
        if read_log(&dir)?.is_none() {
            let error = format!(
                "an etcd has written to {} since oarlock imported {}: each may hold writes that the other lacks",
                dir.display(),
                config.data_dir.display()
            );
            return Err(invalid(error).at(&dir).help(format!(
                "nothing was changed. To go on with oarlock's data, move {} and the *.wal files of etcd in {} away. To \
                 go on with etcd's, save a backup with etcd, and restore it into a new --data-dir",
                config.data_dir.join("member/snap").display(),
                dir.display()
            )));
        }
    }
    Ok(())
}

/// Refuses a restore that was copied into a directory of oarlock's own: the operator expects it to be served (D6).
fn check_not_restored_since(config: &Config) -> Result<(), ConfigError> {
    let database = database(&config.data_dir);
    if !database.is_file() || !has_restore_log(&config.data_dir, config.wal_dir.as_deref()) {
        return Ok(());
    }

    let error = format!(
        "{} is a restore beside oarlock's own log, and would not be served",
        database.display()
    );
    Err(invalid(error).at(&database).help(
        "nothing was changed. To serve the backup, restore it into a new or empty --data-dir. To go on with oarlock's \
         data, move this one file away",
    ))
}

fn check_default_dir(config: &Config) -> Result<(), ConfigError> {
    let other = config.etcd_default_dir.as_ref().filter(|dir| **dir != config.data_dir);
    let Some(other) = other.filter(|dir| can_serve(dir, config.wal_dir.as_deref())) else {
        return Ok(());
    };

    let error = format!(
        "both {} and the restored {} hold a member of this name",
        config.data_dir.display(),
        other.display()
    );
    Err(invalid(error).at(other).help("nothing was changed. Choose one with --data-dir"))
}

/// A file of etcd in `dir`, which may be its data directory, the `member` directory in it, or its `--wal-dir`.
pub fn found_in(dir: &Path) -> Option<PathBuf> {
    let keys = ["member/snap/db", "snap/db"].map(|name| dir.join(name));
    if let Some(database) = keys.into_iter().find(|path| path.is_file()) {
        return Some(database);
    }

    let logs = ["member/wal", "wal", ""].map(|name| dir.join(name));
    logs.iter().find_map(|dir| segments(dir).next())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use oarlock_wal::Options;

    use super::*;

    const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

    fn config(args: &[&str]) -> Config {
        let args = ["oarlock"].iter().chain(args).map(ToString::to_string);
        Config::new(&crate::parse(args, []).expect("valid").cli.serve).expect("valid")
    }

    /// Where etcd's files are, and the directory that an operator may then give to oarlock.
    #[test]
    fn data_of_etcd_is_found_wherever_it_was_meant() {
        for (file, data_dir) in [
            ("member/snap/db", ""),
            (&*format!("member/wal/{SEGMENT}"), ""),
            ("default/member/snap/db", ""), // Debian's directory is one level further down
            ("default.etcd/member/snap/db", ""),
            ("member/snap/db", "member"),
            (SEGMENT, ""), // a former --wal-dir of etcd
        ] {
            let tmp = tempfile::tempdir().expect("a directory");
            let file = tmp.path().join(file);
            fs::create_dir_all(file.parent().expect("not the root")).expect("made");
            fs::write(&file, "its data").expect("written");

            let data_dir = tmp.path().join(data_dir);
            let given = ["--data-dir", data_dir.to_str().expect("text")];
            let failure = check(&config(&given)).expect_err("refused");
            assert_eq!(failure.kind, crate::ErrorKind::Invalid);
            assert_eq!(failure.file, Some(file), "{}", failure.message);
        }
    }

    #[test]
    fn without_a_directory_etcds_default_is_looked_at_too() {
        assert_eq!(config(&["--name", "a"]).etcd_default_dir, Some("a.etcd".into()));
        assert_eq!(config(&["--data-dir", "d"]).etcd_default_dir, None);
    }

    /// A release at level 0 bootstrapped its cluster there, and the cluster may have been written to since.
    #[test]
    fn data_of_oarlocks_own_is_served_whatever_lies_beside_it() {
        let tmp = tempfile::tempdir().expect("a directory");
        let snap = tmp.path().join("member/snap");
        fs::create_dir_all(&snap).expect("made");
        fs::write(snap.join("db"), "its data").expect("written");
        let given = ["--data-dir", tmp.path().to_str().expect("text")];
        check(&config(&given)).expect_err("nothing of ours");
        Options::new().maintainer(false).create(tmp.path().join("member/wal"), b"").expect("a log");
        check(&config(&given)).expect("ours");
    }

    #[test]
    fn other_files_are_nothing() {
        let tmp = tempfile::tempdir().expect("a directory");
        let given = ["--data-dir", tmp.path().to_str().expect("text")];
        check(&config(&given)).expect("empty");
        for name in ["00000001.wal", "0000000000000000.wal", "0-0.wal", "lost+found", "db"] {
            fs::write(tmp.path().join(name), "").expect("written");
        }
        check(&config(&given)).expect("nothing of etcd's");
        check(&config(&["--data-dir", "/no/such/directory"])).expect("nothing at all");
    }
}
