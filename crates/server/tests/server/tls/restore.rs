//! A backup that bootstraps members with https URLs.

use std::process::Command;

use oarlock_tests::{Accepts, Cluster, PeerTls, server_binary};

use super::*;

fn snapshot(args: &[&str]) -> Outcome {
    let output = Command::new(server_binary()?).arg("snapshot").args(args).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(Failure::new(String::from_utf8_lossy(&output.stderr))),
    }
}

#[test]
fn a_backup_is_restored_to_members_with_tls() {
    scenario("tls restore", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("member", &local())?;
        let backup = scratch.path().join("backup.db").display().to_string();
        let mut saved = Member::new(scratch, Flags::new(scratch.path(), "saved")?)?;
        saved.start()?;
        saved.client()?.put("k", "v")?;
        snapshot(&["save", &backup, "--endpoints", &saved.flags.client_url()])?;
        saved.kill();

        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        for Member { flags, .. } in &mut cluster.members {
            let (ca, cert, key) = (files.ca(), own.cert.clone(), own.key.clone());
            flags.peer_tls = Some(PeerTls { ca, cert, key, accepts: Accepts::OnlyTls });
        }
        let initial: Vec<_> = cluster.members.iter().map(|one| one.flags.as_initial()).collect();
        let initial = initial.join(",");
        for Member { flags, .. } in &mut cluster.members {
            flags.initial_cluster.clone_from(&initial);
            let data = flags.data_dir.display().to_string();
            let (name, url) = (&*flags.name, &*flags.peer_url());
            let member = ["restore", &backup, "--data-dir", &data, "--name", name];
            let founders = ["--initial-cluster", &initial, "--initial-cluster-token", &flags.token];
            let args = [&member[..], &founders, &["--initial-advertise-peer-urls", url]].concat();
            snapshot(&args)?;
        }
        cluster.start_all()?;
        for place in 0..3 {
            assert_eq!(cluster.client(place)?.get("k")?.expect("it was saved").value, "v");
        }
        Ok(())
    });
}
