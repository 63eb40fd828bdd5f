//! `--self-repair`: the server's directories and rules for the library's repair (M16, M22).

use std::{ffi::OsStr, sync::Arc};

use oarlock_admission::setup::{Applicant, DataDir, JoinRules, Repair, SetupError};
use oarlock_etcd_api::PublishedState;
use oarlock_etcd_config::Config;
use oarlock_raftnode::bootstrap::Remedy;

use crate::exit::Failure;

/// The repair of the member, if it has the flag.
pub(crate) fn of(config: &Config) -> Option<Repair> {
    let main = DataDir { path: config.data_dir.clone(), is_data: |name| name == "member" };
    let is_data = |name: &OsStr| {
        let name = name.to_string_lossy();
        [".wal", ".tmp", ".torn-"].iter().any(|it| name.contains(it))
            || ["LOCK", "wal-dir.id", "owner", "oarlock"].contains(&&*name)
    };
    let wal_dir =
        config.wal_dir.clone().filter(|dir| !dir.starts_with(config.data_dir.join("member")));
    let log = wal_dir.map(|path| DataDir { path, is_data });
    config.self_repair.then(|| Repair::new(&config.data_dir.join("member"), main, log))
}

/// Has the member replaced because of `damage`, and sets its data aside.
///
/// # Errors
/// The damage, with the reason why it is not repaired; or the others have not answered in time.
pub(crate) fn run(
    config: &Config,
    applicant: &Applicant<'_>,
    damage: Failure,
) -> Result<(), Failure> {
    let others = config.with_discovered_members()?.other_peer_urls();
    let Some(repair) = of(config).filter(|_| !others.is_empty()) else {
        return Err(damage.repairable(false));
    };
    match repair.run(applicant, &others, &damage.text()) {
        Err(SetupError::NotRepaired { reason, .. }) => {
            let failure =
                damage.context(format_args!("the member does not repair itself, because {reason}"));
            let by_hand =
                failure.help("correct that if you can, and start again, or do it by hand");
            Err(by_hand.remedy(Remedy::SaveAndReplace).repairable(false))
        }
        done => Ok(done?),
    }
}

/// Which members this one replaces, or adds again, at their own request: those of its list, if it has the flag.
pub(crate) fn rules(config: &Config, state: PublishedState) -> JoinRules {
    if !config.self_repair {
        return JoinRules::default();
    }
    let discovered = config.with_discovered_members().inspect_err(|error| {
        let error = &error.message;
        log::warn!(target: "oarlock_server::start", "no other member can repair itself through this one: {error}");
    });
    let has_tls = config.checks_peers();
    // Whoever holds a member's address would read everything.
    let veto = move || {
        let reason = "users are enabled, so a repair needs https and --peer-trusted-ca-file on all peer ports";
        (!has_tls && state.are_users_enabled()).then(|| reason.to_owned())
    };
    let listed = discovered.map_or_else(|_| Vec::new(), |config| config.other_peer_urls());
    JoinRules {
        is_open: false,
        listed,
        replaces: true,
        repairs: true,
        has_tls,
        veto: Some(Arc::new(veto)),
    }
}
