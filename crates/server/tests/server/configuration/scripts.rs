//! What scripts and files that were written for etcd rely on.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    os::unix::process::CommandExt,
};

use oarlock_tests::{Cluster, Flags, Member, http_get, scenario};

use super::{BOUND, oarlock, run};

#[test]
fn installed_as_etcd_the_program_names_the_version_of_etcd_first() {
    scenario("--version", |scratch| {
        let own = env!("CARGO_PKG_VERSION");
        for (name, expected) in [
            ("/usr/bin/etcd", format!("etcd Version: 3.5.30\noarlock Version: {own}\n")),
            ("/opt/etcd/oarlock", format!("oarlock {own}\n")),
        ] {
            let (code, out, _) = run(oarlock(scratch.path(), "--version").arg0(name))?;
            assert_eq!((code, out), (Some(0), expected));
        }
        Ok(())
    });
}

#[test]
fn a_file_with_enable_v2_starts_with_a_warning_and_v2_requests_get_the_reason() {
    scenario("enable-v2", |scratch| {
        fs::write(scratch.path().join("etcd.yml"), "enable-v2: true\n")?;
        let (code, _, log) =
            run(&mut oarlock(scratch.path(), "check-config --config-file etcd.yml"))?;
        assert!(code == Some(0) && log.contains("only the v3 API is served"), "{log}");

        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra.push("--enable-v2".into());
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let answer = http_get(member.flags.client_port, "/v2/keys/a")?;
        assert_eq!(answer.status, 410);
        assert!(answer.body.contains("does not serve etcd's v2 API"), "{}", answer.body);
        Ok(())
    });
}

/// Bitnami's image reads the log without a time limit, until it has this line, or that of a removal.
#[test]
fn the_log_has_etcds_words_for_a_reached_peer() {
    scenario("etcd's words", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let process = cluster.members[2].process()?;
        process.wait_for_log("established TCP streaming connection with remote peer", BOUND)
    });
}

/// As `printf ... | nc -N` does.
#[test]
fn probes_are_answered_after_they_have_closed_their_sending_side() {
    scenario("half-closed probes", |scratch| {
        let cluster = Cluster::start(scratch, 1)?;
        for path in ["/metrics", "/health", "/version", "//metrics"] {
            let mut stream =
                TcpStream::connect(("127.0.0.1", cluster.members[0].flags.client_port))?;
            stream.set_read_timeout(Some(BOUND))?;
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
            stream.shutdown(Shutdown::Write)?;

            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            assert!(answer.starts_with("HTTP/1.0 200 "), "{path}: {answer}");
        }
        Ok(())
    });
}
