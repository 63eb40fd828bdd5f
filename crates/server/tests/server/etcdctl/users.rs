//! Users and roles on an `oarlock` and on a real etcd: `etcdctl` prints the same with both, errors too.

use super::{beside_etcd::normalized, *};
use crate::users::{CHEAP_HASHES, await_level, start_etcd};

/// Only commands on which etcd 3.4 and 3.5 agree.
const COMMANDS: &[&str] = &[
    "user list",
    "role list",
    "auth disable",
    "auth enable",
    "user add root:secret",
    "user add root:again",
    "user add ann --new-user-password=one -w json",
    "user add machine --no-password",
    "user list",
    "user list -w json",
    "user list -w fields",
    "user get ann",
    "user get nobody",
    "user grant-role ann app",
    "role add app",
    "role add app",
    "role add other -w json",
    "role list",
    "role list -w json",
    "role get app",
    "role get none",
    "role grant-permission app read a",
    "role grant-permission app write b d",
    "role grant-permission app readwrite k/ --prefix",
    "role grant-permission app read x --from-key -w json",
    "role grant-permission app readwrite a",
    "role grant-permission other read  --prefix",
    "role grant-permission none read a",
    "role get app",
    "role get app -w json",
    "role get app -w fields",
    "role get other",
    "role revoke-permission app b c",
    "role revoke-permission app b d",
    "role revoke-permission app x --from-key",
    "user grant-role ann app",
    "user grant-role ann other -w json",
    "user grant-role nobody app",
    "user get ann",
    "user get ann --detail",
    "user get ann -w json",
    "user revoke-role ann other",
    "user revoke-role ann other",
    "--user=ann:wrong put a v",
    "auth enable",
    "user list",
    "get a",
    "--user=ann:wrong get a",
    "--user=nobody:wrong get a",
    "--user=machine:any get a",
    "--user=ann:one put k/1 v",
    "--user=ann:one get k/ --prefix",
    "--user=ann:one put b v",
    "--user=ann:one del a c",
    "--user=ann:one watch b",
    "--user=ann:one lock k/l /bin/echo held",
    "--user=ann:one user get ann --detail",
    "--user=ann:one user get root",
    "--user=ann:one role get other",
    "--user=ann:one user add eve:x",
    "--user=ann:one auth disable",
    "--user=root:secret auth status",
    "--user=root:secret auth enable",
    "--user=root:secret user get root --detail",
    "--user=root:secret role get root",
    "--user=root:secret user delete root",
    "--user=root:secret role delete root",
    "--user=root:secret user revoke-role root root",
    "--user=root:secret role delete app",
    "--user=ann:one get a",
    "--user=root:secret user get ann",
    "--user=root:secret user delete ann",
    "--user=root:secret user delete ann",
    "--user=root:secret auth disable",
    "auth status -w json",
    "user delete root -w json",
    "role delete root -w json",
];

fn answers(ctl: &Ctl) -> Vec<String> {
    let answer = |command: &&str| {
        let printed = ctl.run(&command.split(' ').collect::<Vec<_>>());
        normalized(&printed.unwrap_or_else(|failure| failure.to_string()))
    };
    COMMANDS.iter().map(answer).collect()
}

#[test]
fn etcdctl_prints_users_and_roles_as_with_an_etcd() {
    let (Some(program), Some(etcd)) = (require("etcdctl"), require("etcd")) else { return };
    scenario("etcdctl users", |scratch| {
        let etcd = start_etcd(scratch, etcd)?;
        let cluster = Cluster::start_with(scratch, 1, &[CHEAP_HASHES])?;
        await_level(&cluster.members[0])?;
        let beside = Ctl { program: program.clone(), endpoints: etcd.flags.client_url() };
        let (here, there) = std::thread::scope(|scope| {
            let there = scope.spawn(|| answers(&beside));
            let here = answers(&Ctl { program, endpoints: cluster.endpoints() });
            (here, there.join().expect("no panic"))
        });
        let mut all: Vec<_> = COMMANDS.iter().zip(here.iter().zip(&there)).collect();
        all.retain(|(_, (here, there))| here != there);
        assert!(all.is_empty(), "here and with etcd: {all:#?}");
        assert!(here.iter().any(|printed| printed == "Authentication Enabled\n"), "{here:#?}");
        Ok(())
    });
}
