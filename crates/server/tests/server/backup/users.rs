//! Backups carry users from an etcd and back, and no tool shows their secrets.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use oarlock_kv::{
    Answer, Level, Store,
    auth::{Change, Identity, PasswordHash, TokenHash},
    backup::{self, Checksum, Origin, UsersPolicy},
    command::{Action, Entry},
};
use oarlock_membership::ProposalId;
use oarlock_raftnode::wire::Payload;
use oarlock_tests::{
    Flags, Member, Outcome, Process, Scratch, etcdctl, eventually, require, scenario, server_binary,
};
use serde_json::Value;

use super::{BOUND, Etcd, etcd_restore_flags, fails, prints, restore_flags, text};
use crate::sysexits::EX_USAGE;

const ROOT: &str = "--user=root:top:secret";

/// Restores `backup` with `extra` flags. Returns the member, which is not started, and what the restore printed.
fn restored(
    scratch: &Scratch,
    name: &str,
    backup: &Path,
    extra: &[&str],
) -> Outcome<(Member, String)> {
    let member = Member::new(scratch, Flags::new(scratch.path(), name)?)?;
    let peer_url = member.flags.peer_url();
    let printed =
        prints(&[&restore_flags(text(backup), &member.flags, &peer_url), extra].concat())?;
    Ok((member, printed))
}

/// What `etcdctl` prints about the users at `url`. Checks on the way that these are in force.
fn users_at(ctl: &Path, url: &str, names: &[&str]) -> Outcome<String> {
    let run = |line: &str| etcdctl(ctl, url, &line.split(' ').collect::<Vec<_>>());
    eventually("an answer", BOUND, || run("--user=ann:apple put shop/a 1").ok())?;
    for (line, expected) in [
        ("get shop/a", "user name is empty"),
        ("--user=ann:apple put menu 1", "permission denied"),
        ("--user=ann:pear get shop/a", "authentication failed"),
        ("--user=cert:any get shop/a", "authentication failed"),
    ] {
        let error = run(line).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(expected), "{line}: {error}");
    }
    let lines = ["auth status", "user list", "role list", "role get shop"].map(str::to_owned);
    let lines = lines.into_iter().chain(names.iter().map(|name| format!("user get {name}")));
    lines.map(|line| run(&format!("{ROOT} {line}"))).collect()
}

#[test]
fn users_go_from_an_etcd_to_oarlock_and_back_with_their_passwords() {
    let (Some(program), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("users both ways", |scratch| {
        let etcd = Etcd::start(scratch, &program, &ctl)?;
        for line in [
            "user add root --new-user-password=top:secret",
            "user add ann:apple",
            "user add cert --no-password",
            "role add shop",
            "role grant-permission shop readwrite shop/ --prefix",
            "role grant-permission shop read menu",
            "role grant-permission shop write z --from-key",
            "user grant-role ann shop",
            "auth enable",
        ] {
            etcd.ctl(&line.split(' ').collect::<Vec<_>>())?;
        }
        let [there, back] = ["there.db", "back.db"].map(|name| scratch.path().join(name));
        let expected = users_at(&ctl, &etcd.flags.client_url(), &["ann", "cert"])?;
        save_as_root(&there, &etcd.flags.client_url())?;
        drop(etcd);

        let (mut member, printed) = restored(scratch, "m1", &there, &[])?;
        assert!(
            printed.ends_with("restored 3 users and 2 roles; users are enabled\n"),
            "{printed}"
        );
        member.start()?;
        let url = member.flags.client_url();
        assert_eq!(users_at(&ctl, &url, &["ann", "cert"])?, expected);
        etcdctl(&ctl, &url, &[ROOT, "user", "add", "bob:banana"])?;
        etcdctl(&ctl, &url, &[ROOT, "user", "grant-role", "bob", "shop"])?;
        member.kill();
        member.start()?;
        let expected = users_at(&ctl, &url, &["ann", "bob", "cert"])?;
        save_as_root(&back, &url)?;
        let status = ["status", text(&back), "-w", "json"];
        let theirs = etcdctl(&ctl, &url, &[&["snapshot"], &status[..]].concat())?;
        let [ours, theirs]: [Value; 2] =
            [serde_json::from_str(&prints(&status)?)?, serde_json::from_str(&theirs)?];
        assert_eq!(ours["hash"], theirs["hash"]);
        drop(member);

        let flags = Flags::new(scratch.path(), "again")?;
        let (url, peer_url) = (flags.client_url(), flags.peer_url());
        etcdctl(
            &ctl,
            &url,
            &[&["snapshot"], &etcd_restore_flags(text(&back), &flags, &peer_url)[..]].concat(),
        )?;
        let _etcd = Process::spawn(
            "etcd",
            &mut flags.command(&program),
            &scratch.path().join("again.log"),
        )?;
        assert_eq!(users_at(&ctl, &url, &["ann", "bob", "cert"])?, expected);
        etcdctl(&ctl, &url, &["--user=bob:banana", "put", "shop/b", "2"])?;
        etcdctl(&ctl, &url, &[ROOT, "user", "delete", "ann"]).map(drop)
    });
}

/// Saves a backup, once all who may not were refused. Nothing that the tool prints has a password.
fn save_as_root(file: &Path, url: &str) -> Outcome {
    let save = |flags: &[&str], variables: &[(&str, &str)]| -> Outcome<(Option<i32>, String)> {
        let mut command = Command::new(server_binary()?);
        command.env_clear().envs(variables.iter().copied()).stdin(Stdio::null());
        let output = command
            .args(["snapshot", "save", text(file), "--endpoints", url])
            .args(flags)
            .output()?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!printed.contains("secret") && !printed.contains("apple"), "{printed}");
        Ok((output.status.code(), printed))
    };
    for flags in [&[][..], &["--user=root"], &["--user=root:no secret"], &["--user=ann:apple"]] {
        let (code, printed) = save(flags, &[])?;
        assert!(
            code == Some(EX_USAGE) && printed.contains("--user") && !file.exists(),
            "{flags:?}: {printed}"
        );
    }
    let variables = [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "top:secret")];
    for (flags, variables) in [(&["--help"][..], &variables[..]), (&[], &variables), (&[ROOT], &[])]
    {
        let (code, printed) = save(flags, variables)?;
        assert_eq!(code, Some(0), "{flags:?}: {printed}");
    }
    Ok(())
}

fn anonymous(change: Change) -> Entry {
    Entry { caller: Identity::Anonymous, action: Action::Users(change) }
}

/// Writes a backup with one key, and with users enabled whose root has a password that nobody knows.
fn write_locked(file: &Path) -> Outcome {
    let mut store = Store::new(Level::Users);
    let put = oarlock_kv::pb::TxnRequest::put_if_absent("key", "value");
    store.apply(&oarlock_kv::pb::command::Op::Txn(put), Answer::Unwanted)?;
    for change in [
        Change::AddUser { user: "root".into(), password: Some(PasswordHash::new(b"lost")) },
        Change::GrantRole { user: "root".into(), role: "root".into() },
        Change::Enable,
    ] {
        store.apply_entry(&anonymous(change), Answer::Unwanted)?;
    }
    store.write_backup(Origin::default(), &mut fs::File::create_new(file)?)?;
    Ok(())
}

#[test]
fn a_restore_without_users_is_the_way_back_in() {
    scenario("lost root password", |scratch| {
        let [locked, open] = ["locked.db", "open.db"].map(|name| scratch.path().join(name));
        write_locked(&locked)?;
        let (mut member, _) = restored(scratch, "m1", &locked, &[])?;
        member.start()?;
        assert!(member.client()?.put("key", "other").is_err(), "D4: everybody can write the data");

        let (mut member, printed) =
            restored(scratch, "m2", &locked, &["--without-users", "--max-levels=7.1"])?;
        assert!(!printed.contains("users and"), "{printed}");
        member.start()?;
        // A script that gives credentials goes on working.
        prints(&["save", text(&open), "--endpoints", &member.flags.client_url(), ROOT])?;
        let store =
            backup::read(&&fs::read(&open)?[..], Checksum::Required, UsersPolicy::Keep)?.store;
        assert_eq!((store.size().keys, store.users()), (1, &Default::default()));
        Ok(())
    });
}

#[test]
fn a_limit_of_levels_refuses_a_restore_of_users_and_never_drops_them() {
    scenario("users above the limit", |scratch| {
        let [locked, data] = ["locked.db", "data"].map(|name| scratch.path().join(name));
        write_locked(&locked)?;
        let (code, last) =
            fails(&["restore", text(&locked), "--data-dir", text(&data), "--max-levels=7.2"])?;
        assert!(code == EX_USAGE && last["help"].to_string().contains("--without-users"), "{last}");
        assert!(!data.exists(), "nothing was written");

        let (mut member, _) = restored(scratch, "m1", &locked, &["--max-levels=7.3"])?;
        member.flags.extra = vec!["--max-levels=7.2".into()];
        member.start()?; // a limit never lowers the level of data
        assert!(member.client()?.put("key", "other").is_err(), "D4: everybody can write the data");
        Ok(())
    });
}

#[test]
fn no_form_of_a_dump_shows_a_hash() {
    scenario("dump of secrets", |scratch| {
        let hash = || PasswordHash::new(&[b'Z'; 60]);
        let changes = [
            Change::AddUser { user: "ann".into(), password: Some(hash()) },
            Change::ChangePassword { user: "ann".into(), password: hash() },
            Change::Login { token: TokenHash([b'Z'; 32]), issued: 7 },
        ];

        let dir = scratch.path().join("log");
        let log = oarlock_wal::Options::new()
            .maintainer(false)
            .segment_size(32 << 10)
            .create(&dir, b"unreadable metadata")?;
        for (index, change) in (1..).zip(changes) {
            let id = ProposalId { origin: 1, incarnation: 1, sequence: index };
            let data = Payload::Application { id, data: anonymous(change).encode()? }.encode();
            let _ =
                log.append(&oarlock_wal::Batch::of(&[oarlock_wal::Entry::new(index, 1, 0, data)]))?;
        }
        log.sync()?;

        for (payload, shown) in [("describe", "3"), ("text", "ann"), ("hex", "616e6e")] {
            for json in [&[][..], &["--json"]] {
                let mut dump = Command::new(server_binary()?);
                let output = dump
                    .args(["wal", "dump", text(&dir), "--payload", payload])
                    .args(json)
                    .output()?;
                let printed = String::from_utf8_lossy(&output.stdout);
                assert!(printed.contains(shown), "{printed}");
                assert!(
                    !printed.contains("ZZ") && !printed.contains("5a5a5a"),
                    "a hash shows: {printed}"
                );
            }
        }
        Ok(())
    });
}
