//! A restore, or a volume, of another user than the member's.

use std::os::unix::{fs::chown, process::CommandExt};

use super::*;

const USER: u32 = 65532;

/// Copies the server into `dir`, because the other user may be unable to reach the checkout.
fn copy_server(dir: &Path) -> Outcome<PathBuf> {
    let binary = dir.join("oarlock");
    assert!(Command::new("cp").arg(server_binary()?).arg(&binary).status()?.success());
    Ok(binary)
}

#[test]
fn a_restore_by_root_is_named_and_the_advice_works() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root"); // only root can be two users
    }
    scenario("restore by root", |scratch| {
        let cluster = Cluster::start(scratch, 1)?;
        cluster.client(0)?.put("boat", "oarlock")?;
        let backup = scratch.path().join("backup.db");
        prints(&["save", text(&backup), "--endpoints", &cluster.endpoints()])?;

        let volume = tempfile::tempdir()?;
        let binary = copy_server(volume.path())?;
        chown(volume.path(), Some(USER), None)?;
        for (name, is_prepared) in [("absent", false), ("prepared", true)] {
            let mut flags = Flags::new(volume.path(), name)?;
            flags.extra.push("--self-repair".to_owned());
            let dir = text(&flags.data_dir);
            if is_prepared {
                fs::create_dir(dir)?;
                chown(dir, Some(USER), None)?;
            }
            let advice = format!("chown -R {USER} {dir}");
            let restored = snapshot(&restore_flags(text(&backup), &flags, &flags.peer_url()))?;
            assert!(String::from_utf8_lossy(&restored.stderr).contains(&advice), "{restored:?}");

            let log = scratch.path().join(name).with_extension("log");
            let start = || Process::spawn(name, flags.command(&binary).uid(USER).gid(USER), &log);
            let mut refused = start()?;
            assert_eq!(refused.wait(BOUND)?.code(), Some(EX_IOERR));
            let said = refused.log_text();
            assert!(said.contains("is owned by user 0") && said.contains(&advice), "{said}");

            assert!(Command::new("sh").args(["-c", &advice]).status()?.success());
            let _member = start()?;
            let client = oarlock_tests::Client::new(&flags.client_url(), BOUND)?;
            eventually("the restored key", BOUND, || client.get("boat").ok().flatten())?;
        }
        Ok(())
    });
}

#[test]
fn a_volume_of_root_is_named_with_its_whole_path_and_the_advice_works() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root");
    }
    scenario("volume of root", |scratch| {
        let volume = tempfile::tempdir()?;
        let volume = &volume.path().canonicalize()?;
        fs::set_permissions(volume, fs::Permissions::from_mode(0o755))?;
        let binary = copy_server(volume)?;
        let mut command = Flags::new(Path::new(""), "m1")?.command(&binary);
        command.current_dir(volume).uid(USER).gid(USER);
        let mut start = || Process::spawn("m1", &mut command, &scratch.path().join("m1.log"));

        let mut refused = start()?;
        assert_eq!(refused.wait(BOUND)?.code(), Some(EX_IOERR));
        let (said, path) = (refused.log_text(), text(volume));
        let expected = format!("runs as user {USER}: cannot use {path}/m1.oarlock as --data-dir");
        assert!(said.contains(&expected) && said.contains(&format!("chown {USER}")), "{said}");
        chown(volume, Some(USER), None)?;
        start()?.wait_for_log("ready to serve", BOUND)
    });
}

#[test]
fn the_owner_is_named_whichever_step_of_the_start_is_denied() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root");
    }
    scenario("denied steps", |scratch| {
        let volume = tempfile::tempdir()?;
        fs::set_permissions(volume.path(), fs::Permissions::from_mode(0o755))?;
        let binary = copy_server(volume.path())?;
        for (name, flag) in [
            ("plain", "--pre-vote=true"),
            ("certificate", "--peer-auto-tls"),
            ("log", "--wal-dir=log.oarlock/wal"),
            ("socket", "--listen-metrics-urls=unix://socket.oarlock/metrics"),
            ("key", "--auth-token=jwt,sign-method=HS256,priv-key=key.oarlock/key"),
        ] {
            let mut flags = Flags::new(Path::new(""), name)?;
            flags.extra.push(flag.to_owned());
            let dir = volume.path().join(&flags.data_dir);
            fs::create_dir(&dir)?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))?;

            let mut command = flags.command(&binary);
            command.current_dir(volume.path()).uid(USER).gid(USER);
            let log = scratch.path().join(name).with_extension("log");
            let mut refused = Process::spawn(name, &mut command, &log)?;
            refused.wait(BOUND)?;

            let said = refused.log_text();
            assert!(said.contains("is owned by user 0"), "{flag}: {said}");
        }
        Ok(())
    });
}

/// Such a link looks like a dangling one, but the advice to mount its target would not help.
#[test]
fn a_link_into_a_closed_directory_is_refused_for_its_permissions() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root");
    }
    scenario("closed link", |scratch| {
        let volume = tempfile::tempdir()?;
        let (binary, closed) = (copy_server(volume.path())?, volume.path().join("closed"));
        let (flags, target) = (Flags::new(volume.path(), "m1")?, closed.join("data"));
        fs::create_dir_all(&target)?;
        std::os::unix::fs::symlink(&target, &flags.data_dir)?;
        for dir in [volume.path(), &target] {
            chown(dir, Some(USER), None)?;
        }
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o700))?;
        let log = scratch.path().join("m1.log");
        let start = || Process::spawn("m1", flags.command(&binary).uid(USER).gid(USER), &log);

        let mut refused = start()?;
        let (status, said) = (refused.wait(BOUND)?, refused.log_text());
        assert!(status.code() == Some(EX_IOERR) && said.contains("Permission denied"), "{said}");
        chown(&closed, Some(USER), None)?;
        start()?.wait_for_log("ready to serve", BOUND)
    });
}

/// As in a container whose `user` was changed. Another directory would start an empty store.
#[test]
fn a_volume_that_cannot_be_entered_is_not_taken_for_an_empty_one() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root");
    }
    scenario("closed volume", |scratch| {
        let outer = tempfile::tempdir()?;
        fs::set_permissions(outer.path(), fs::Permissions::from_mode(0o755))?;
        let (binary, volume) = (copy_server(outer.path())?, outer.path().join("volume"));
        fs::create_dir(&volume)?;
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o700))?;
        let (flags, log) = (Flags::new(&volume, "m1")?, scratch.path().join("m1.log"));
        let start = |user| Process::spawn("m1", flags.command(&binary).uid(user).gid(user), &log);
        let client = || oarlock_tests::Client::new(&flags.client_url(), BOUND);
        let mut first = start(0)?;
        first.wait_for_log("ready to serve", BOUND)?;
        client()?.put("boat", "oarlock")?;
        first.kill();

        let mut refused = start(USER)?;
        assert_eq!(refused.wait(BOUND)?.code(), Some(EX_IOERR));
        let said = refused.log_text();
        assert!(said.contains("may hold a member's data") && !said.contains("choose"), "{said}");
        assert!(said.contains(&format!("chown -R {USER} DIR")), "{said}");
        assert!(
            Command::new("chown").args(["-R", &USER.to_string()]).arg(&volume).status()?.success()
        );
        let mut member = start(USER)?;
        member.wait_for_log("ready to serve", BOUND)?;
        assert!(client()?.get("boat")?.is_some());
        Ok(())
    });
}

#[test]
fn a_restore_need_not_list_the_parent_of_an_existing_directory() {
    if !rustix::process::geteuid().is_root() {
        return oarlock_tests::skip("root");
    }
    scenario("parent of mode 711", |scratch| {
        let parent = tempfile::tempdir()?;
        let [backup, dir] = ["backup.db", "data"].map(|name| parent.path().join(name));
        let cluster = Cluster::start(scratch, 1)?;
        prints(&["save", text(&backup), "--endpoints", &cluster.endpoints()])?;

        fs::create_dir(&dir)?;
        chown(&dir, Some(USER), None)?;
        chown(&backup, Some(USER), None)?;
        fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o711))?;

        let mut restore = Command::new(copy_server(parent.path())?);
        restore.args(["snapshot", "restore", text(&backup), "--data-dir", text(&dir)]);
        let restored = restore.env_clear().uid(USER).gid(USER).output()?;
        assert!(restored.status.success(), "{restored:?}");
        Ok(())
    });
}
