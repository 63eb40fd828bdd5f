//! The distribution's `etcdctl` with certificates.

use std::process::{Command, Stdio};

use oarlock_tests::require;

use super::*;

#[test]
fn etcdctl_works_with_certificates() {
    let Some(program) = require("etcdctl") else { return };
    scenario("tls etcdctl", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let client = files.issue("client", &Request::new(["client.example"]))?;
        let extra = [arg("--trusted-ca-file", &files.ca())];
        let served = Served::start(scratch, &own, &extra)?;
        let trust =
            [arg("--cacert", &files.ca()), arg("--cert", &client.cert), arg("--key", &client.key)]
                .concat();
        let ctl = |args: &[&str]| {
            let all: Vec<_> =
                trust.iter().map(String::as_str).chain(args.iter().copied()).collect();
            oarlock_tests::etcdctl(&program, &served.url(), &all)
        };
        let lease = ctl(&["lease", "grant", "100"])?; // waits for the level, from which on there is a history to watch
        assert_eq!(ctl(&["put", "k", "v"])?, "OK\n");
        assert_eq!(ctl(&["get", "k"])?, "k\nv\n");
        let status = ctl(&["endpoint", "status"])?;
        assert!(status.starts_with(&served.url()), "{status}");
        assert!(ctl(&["endpoint", "health"]).is_ok());
        let id = lease.split_whitespace().nth(1).unwrap_or_default();
        assert_eq!(ctl(&["put", "--lease", id, "leased", "v"])?, "OK\n");
        assert!(ctl(&["lease", "keep-alive", "--once", id])?.contains("keepalived"));
        assert!(ctl(&["lock", "l", "/bin/echo", "held"])?.contains("held"));

        let mut watch = Command::new(&program)
            .env_clear()
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &served.url()])
            .args(&trust)
            .args(["watch", "k", "--rev=2"])
            .stdin(Stdio::null())
            .stdout(fs::File::create(scratch.path().join("watched"))?)
            .spawn()?;
        let watched = || fs::read_to_string(scratch.path().join("watched")).ok();
        let seen =
            eventually("the watched change", BOUND, || (watched()? == "PUT\nk\nv\n").then_some(()));
        watch.kill()?;
        watch.wait()?;
        seen?;

        let backup = scratch.path().join("backup.db").display().to_string();
        assert!(ctl(&["snapshot", "save", &backup])?.contains("Snapshot saved"));
        assert!(ctl(&["snapshot", "status", &backup])?.contains(", "));
        Ok(())
    });
}

#[test]
fn a_backup_is_saved_over_tls() {
    scenario("tls snapshot save", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let client = files.issue("client", &Request::new(["client.example"]))?;
        let served = Served::start(scratch, &own, &[arg("--trusted-ca-file", &files.ca())])?;
        served.member.client()?.put("k", "v")?;

        let endpoint = format!("127.0.0.1:{}", served.port);
        let save = |flags: &[String]| -> Outcome<(bool, String)> {
            let mut save = Command::new(oarlock_tests::server_binary()?);
            save.env_clear().args(["snapshot", "save", "--endpoints", &endpoint]);
            let output = save.arg(scratch.path().join("backup.db")).args(flags).output()?;
            let text = [output.stdout, output.stderr].concat();
            Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
        };

        let own = [arg("--cert", &client.cert), arg("--key", &client.key)].concat();
        let (ca, blind) = (arg("--cacert", &files.ca()), ["--insecure-skip-tls-verify".into()]);
        for trust in [&ca[..], &blind] {
            let (is_saved, text) = save(&[trust, &own].concat())?;
            assert!(is_saved && text.contains("Snapshot saved"), "{text}");
        }

        for (flags, reason) in [
            (own.clone(), "needs a CA"),
            ([&ca[..], &own[..2]].concat(), "--cert and --key must both"),
            (ca.to_vec(), "has sent no complete backup"), // the member's log says why
            ([&arg("--cacert", &client.cert)[..], &own].concat(), "from a CA that is not trusted"),
        ] {
            let (is_saved, text) = save(&flags)?;
            assert!(!is_saved && text.contains(reason), "{reason}: {text}");
        }
        Ok(())
    });
}
