//! `--self-repair`: the server's directories and rules for the library's repair (M16, M22).

use std::{ffi::OsStr, path::Path, sync::Arc};

use oarlock_admission::setup::{DataDir, Disk, JoinRules, SetupError};
use oarlock_etcd_api::PublishedState;
use oarlock_etcd_config::{Config, Invitations, member_dir};
use oarlock_membership::Member;
use oarlock_wal::RealVfs;

/// Why a member without peer TLS replaces nobody.
pub(super) const NEEDS_TLS: &str =
    "users are enabled, so a repair needs https and --peer-trusted-ca-file on all peer ports";

/// Whether the member repairs itself. A rescue wants the member's own data, and its dry run changes nothing.
pub(crate) const fn is_wanted(config: &Config) -> bool {
    config.self_repair && config.force_new.is_none()
}

/// Where a server's files are, and which of them a repair sets aside.
pub(crate) fn disk(data_dir: &Path, wal_dir: Option<&Path>) -> Disk {
    let member = data_dir.join("member");
    let wal_dir = wal_dir.filter(|dir| !dir.starts_with(&member)).map(Path::to_owned);
    Disk {
        root: DataDir { path: data_dir.to_owned(), is_data: |name| name == "member" },
        log_root: wal_dir.clone().map(|path| DataDir { path, is_data: is_log_file }),
        owner_dirs: [member].into_iter().chain(wal_dir).collect(),
        ..Disk::new(Arc::new(RealVfs), &member_dir(data_dir))
    }
}

/// Whether the file `name` in `--wal-dir` is the member's.
fn is_log_file(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    [".wal", ".tmp", ".torn-"].iter().any(|part| name.contains(part))
        || ["LOCK", "wal-dir.id", "owner", "oarlock"].contains(&&*name)
}

/// Gives up an interrupted repair, because the member serves from its data after all.
pub(crate) fn end(config: &Config) -> Result<(), SetupError> {
    Ok(disk(&config.data_dir, config.wal_dir.as_deref()).markers().end_repair()?)
}

/// Which members this one replaces, or adds again, at their own request: those of its list, if it has the flag.
pub(crate) fn rules(config: &Config, members: &[Member], state: PublishedState) -> JoinRules {
    if !config.self_repair {
        return JoinRules::default();
    }

    let invitations = Invitations::new(config, members);
    let has_tls = config.checks_peers();
    // Whoever holds a member's address would read everything.
    let veto = move || (!has_tls && state.are_users_enabled()).then(|| NEEDS_TLS.to_owned());
    JoinRules {
        is_open: false,
        listed: Vec::new(),
        invites: Some(Arc::new(move |urls| invitations.include(urls))),
        replaces: true,
        repairs: true,
        has_tls,
        veto: Some(Arc::new(veto)),
    }
}
