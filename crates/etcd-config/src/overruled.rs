//! Refuses to begin in an empty directory while a setting without effect names one that holds a member (S15).

use std::path::{Path, PathBuf};

use crate::{
    cli::{ServeFlags, settings::Place},
    config::Config,
    data_dir::{database, default_dir, may_have_log, member_dir},
    error::{ConfigError, invalid},
    wal_dir::{has_log, holds_any_log, is_same, pairing_file},
};

/// Changes nothing. A directory that cannot be read proves nothing, and causes no refusal.
pub(crate) fn check(config: &Config, flags: &ServeFlags) -> Result<(), ConfigError> {
    if may_have_log(&config.member_dir()) || holds_member(&config.data_dir) {
        return Ok(());
    }

    for setting in &flags.places {
        let dir = match Place::of(&setting.name) {
            Some(Place::Name) if flags.data_dir.is_some() => continue,
            Some(Place::Name) => default_dir(&setting.value, None),
            _ => PathBuf::from(&setting.value),
        };
        let mut chosen = [&config.data_dir].into_iter().chain(&config.wal_dir);
        if dir.is_empty() || chosen.any(|chosen| is_same(chosen, &dir)) {
            continue;
        }

        if holds_member(&dir) || holds_any_log(&dir).unwrap_or(false) {
            let error = format!(
                "{} holds a member's data, but the {} that leads there has no effect, and the member would begin empty \
                 in {}",
                dir.display(),
                setting.spelled(),
                config.data_dir.display()
            );
            return Err(invalid(error).at(dir).help(
                "nothing was changed. To serve that member, give its name, data-dir and any wal-dir once each: with a \
                 configuration file, as keys at its top level. To begin without that data, take that setting out",
            ));
        }
    }
    Ok(())
}

/// Whether `data_dir` has a log, belongs to a log elsewhere, or has a database of etcd.
fn holds_member(data_dir: &Path) -> bool {
    has_log(&member_dir(data_dir).join("wal")).unwrap_or(false)
        || pairing_file(data_dir).exists()
        || database(data_dir).is_file()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Whether a start is refused. `@` stands for `root`, and `@/f` is a file with this text.
    fn is_refused(root: &Path, line: &str, variable: &str, file: &str) -> bool {
        let filled = |text: &str| text.replace('@', &root.display().to_string());
        fs::write(root.join("f"), filled(file)).expect("written");
        let args = ["oarlock"].into_iter().chain(line.split_whitespace()).map(filled);
        let env = variable.split_once('=').map(|(name, value)| (name.to_owned(), filled(value)));

        let error = crate::parse(args, env).expect(line).config().err();
        error.is_some_and(|error| error.message.contains("would begin empty"))
    }

    #[test]
    fn a_named_directory_with_a_member_is_not_ignored_for_an_empty_one() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path();
        for member in ["old/member", "other/member", "m.oarlock/member"] {
            fs::create_dir_all(root.join(member)).expect("created");
            oarlock_wal::Options::new().create(root.join(member).join("wal"), b"").expect("a log");
        }
        fs::write(root.join("g"), "log-level: info").expect("written");

        for (line, variable, file) in [
            ("--data-dir @/old --config-file @/f", "", "log-level: info"),
            ("--config-file @/f", "ETCD_DATA_DIR=@/old", "data-dir: @/new"),
            ("--wal-dir @/old/member/wal --config-file @/f", "", "data-dir: @/new"),
            ("--name @/m --config-file @/f", "", "log-level: info"),
            ("--data-dir @/old --data-dir @/new", "", ""),
            ("--config-file @/g", "ETCD_CONFIG_FILE=@/f", "data-dir: @/old"),
            ("--config-file @/f", "", "data-dir: @/old\ndata-dir: @/new"),
            ("--config-file @/f", "", "member:\n  data_dir: @/old"),
            ("", "ETCD_DATADIR=@/old", ""),
        ] {
            assert!(is_refused(root, line, variable, file), "S15: {line} {variable} {file}");
        }

        for (line, file) in [
            ("--data-dir @/old --config-file @/f", "data-dir: @/other"),
            ("--data-dir @/old --config-file @/f", "data-dir: @/old/"),
            ("--data-dir @/absent --config-file @/f", "data-dir: @/new"),
            ("--name @/m --data-dir @/new", ""),
            ("--data-dir @/new --wal-dir @/old/member/wal", ""), // S5 judges this
        ] {
            assert!(!is_refused(root, line, "", file), "{line} {file}");
        }
    }
}
