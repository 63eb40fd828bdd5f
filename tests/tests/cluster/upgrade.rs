//! `cargo xtask upgrade` without an earlier binary: members that are capped at level 0.0 stand in for the old ones.

use oarlock_tests::{
    UpgradeOptions, Version, scenario, server_binary, upgrade, upgrade_with_expired_ca,
};

/// Levels are raised only while every member reads the next ones (L1). A peer is not sent what it cannot read (L2).
#[test]
fn an_upgrade_member_by_member_loses_nothing() {
    scenario("upgrade", |scratch| {
        let (binary, seed) = (server_binary()?, fastrand::u64(..));
        let from = Version { binary: binary.clone(), flags: vec!["--max-levels=7.1".into()] };
        let to = Version { binary, flags: vec!["--bcrypt-cost=4".into()] };
        let options = UpgradeOptions { from, to, writers: 6, seed };
        let report = upgrade(scratch.path(), &options, &mut |line| eprintln!("{line}"))?;
        assert!(report.lost.is_empty(), "seed {seed}\n{}", report.lost.join("\n"));
        eprintln!("acked {}, unknown {}, lost 0", report.acked, report.unknown);
        Ok(())
    });
}

/// C9. The old members run with `--ignore-ca-limits`.
#[test]
fn an_upgrade_with_an_expired_ca_cuts_nobody_off() {
    scenario("expired CA", |scratch| {
        let version = Version { binary: server_binary()?, flags: Vec::new() };
        upgrade_with_expired_ca(scratch.path(), &version, &version, &mut |line| eprintln!("{line}"))
    });
}
