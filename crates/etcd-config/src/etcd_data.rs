//! Detects the data of a real etcd where oarlock would start with an empty state.
//!
//! If an operator puts `oarlock` into the unit file of an etcd, its keys are expected to be there. A new, empty cluster
//! with the same URLs would look like data loss to every client.

use std::{
    fs,
    path::{Path, PathBuf},
};

use oarlock_wal::Options;

use crate::{
    config::Config,
    error::{ConfigError, invalid},
};

/// How many entries of a directory are checked. A data directory has only a few.
const MAX_ENTRIES: usize = 1_000;

/// What the operator can do with the data of an etcd, of which `found` is a file.
fn help(found: &Path) -> String {
    let db = match found.file_name().is_some_and(|name| name == "db") {
        true => found.display().to_string(),
        false => "member/snap/db".to_owned(),
    };
    format!(
        "nothing was changed. To bring these keys over, restore a backup into a new --data-dir: `etcdctl snapshot save \
         backup.db` while etcd runs, then `oarlock snapshot restore backup.db --data-dir NEW`; or, once etcd was \
         stopped, `oarlock snapshot restore {db} --skip-hash-check --data-dir NEW`. Restore each member with its \
         --name, --initial-advertise-peer-urls and --initial-cluster. To begin without these keys, give --data-dir a \
         directory of its own"
    )
}

/// Refuses to found or join a cluster in a directory with etcd's data. If oarlock's data is there too, it only logs a
/// warning.
///
/// # Errors
/// The error names the file.
pub fn check(config: &Config) -> Result<(), ConfigError> {
    let log = config.member_dir().join("wal");
    // If a directory cannot be listed, opening the log reports the error.
    let has_own = Options::new().exists(log).unwrap_or(true);
    if has_own {
        if let Some(found) = found_in(&config.data_dir) {
            log::warn!(
                target: "oarlock_server::etcd_data",
                "{} is data of etcd's beside oarlock's own, and is not served: if nobody needs it, move it away",
                found.display()
            );
        }
        return Ok(());
    }
    let below = entries(&config.data_dir).into_iter().find_map(|dir| found_in(&dir));
    let beside = || config.etcd_default_dir.as_deref().and_then(found_in);
    let Some(found) = found_in(&config.data_dir).or(below).or_else(beside) else { return Ok(()) };
    let error = format!(
        "{} is data of a real etcd, which oarlock does not serve, and {} has none of oarlock's",
        found.display(),
        config.data_dir.display()
    );
    let help = help(&found);
    Err(invalid(error).at(found).help(help))
}

/// A file of etcd in `dir`, which may be its data directory, the `member` directory in it, or its `--wal-dir`.
pub fn found_in(dir: &Path) -> Option<PathBuf> {
    let keys = ["member/snap/db", "snap/db"].map(|name| dir.join(name));
    let logs = ["member/wal", "wal", ""].map(|name| dir.join(name));
    let segment = |dir: &PathBuf| {
        entries(dir).into_iter().find(|path| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(is_segment_of_etcd)
        })
    };
    keys.into_iter().find(|path| path.is_file()).or_else(|| logs.iter().find_map(segment))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().take(MAX_ENTRIES);
    let mut entries: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    entries.sort_unstable();
    entries
}

/// etcd names a segment by its number and its first index (`walName` in its `server/storage/wal/util.go`), each with 16
/// hexadecimal digits. oarlock uses only the number, with 8 digits.
fn is_segment_of_etcd(name: &str) -> bool {
    let hex = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(number, index)| hex(number) && hex(index))
}

#[cfg(test)]
mod tests {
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

    /// A release at level 0 founded its cluster there, and the cluster may have been written to since.
    #[test]
    fn data_of_oarlocks_own_is_served_whatever_lies_beside_it() {
        let tmp = tempfile::tempdir().expect("a directory");
        let snap = tmp.path().join("member/snap");
        fs::create_dir_all(&snap).expect("made");
        fs::write(snap.join("db"), "its data").expect("written");
        let given = ["--data-dir", tmp.path().to_str().expect("text")];
        check(&config(&given)).expect_err("nothing of ours");
        Options::new().create(tmp.path().join("member/wal"), b"").expect("a log");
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
