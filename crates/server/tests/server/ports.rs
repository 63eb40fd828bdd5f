//! Where a member listens: port 0, Unix sockets, ports for HTTP alone, and the limit of streams.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use oarlock_tests::{
    Client, Flags, Member, Outcome, Process, Scratch, free_port, http_get, scenario,
};
use oarlock_transport::tls::{Authority, Request, Tls, TlsOptions};

use crate::sysexits::{EX_TEMPFAIL, EX_USAGE};

const BOUND: Duration = Duration::from_secs(20);
const READY: &str = "ready to serve client requests";

/// A member in the scratch directory, which listens on and advertises `clients`.
fn spawn(scratch: &Scratch, log: &str, clients: &str, more: &[&str]) -> Outcome<Process> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oarlock"));
    command.current_dir(scratch.path());
    command.args(["--listen-client-urls", clients, "--advertise-client-urls", clients]);
    command.args(["--listen-peer-urls=http://127.0.0.1:0"]);
    command.args(["--initial-advertise-peer-urls=http://127.0.0.1:0"]).args(more);
    Process::spawn(log, &mut command, &scratch.path().join(log))
}

/// The URL after `words` in the log.
fn logged(member: &Process, words: &str) -> String {
    let log = member.log_text();
    let (_, rest) = log.split_once(words).unwrap_or_else(|| panic!("no {words:?} in {log}"));
    rest.split_whitespace().next().unwrap_or_default().to_owned()
}

/// Saves a backup.
fn save(scratch: &Scratch, flags: &[&str]) -> Outcome {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oarlock"));
    let output = command
        .current_dir(scratch.path())
        .args(["snapshot", "save", "backup"])
        .args(flags)
        .output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

fn port(url: &str) -> Outcome<u16> {
    Ok(url.rsplit(':').next().unwrap_or_default().parse()?)
}

fn health(mut socket: impl Read + Write) -> Outcome<String> {
    socket.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn port_0_is_logged_and_advertised_as_the_real_one_also_after_a_restart() {
    scenario("port 0", |scratch| {
        for (log, revision) in [("first", 2), ("second", 3)] {
            let more = ["--listen-metrics-urls=http://127.0.0.1:0"];
            let mut member = spawn(scratch, log, "http://127.0.0.1:0", &more)?;
            member.wait_for_log(READY, BOUND)?;

            let url = logged(&member, "listening for clients on ");
            let client = Client::new(&url, BOUND)?;
            assert_eq!(client.members()?[0].client_urls, [url]);
            assert_eq!(client.put("k", "v")?, revision);
            let metrics = port(&logged(&member, "listening for metrics on "))?;
            assert_eq!(http_get(metrics, "/metrics")?.status, 200);
            member.kill();
        }

        let fixed = format!("--listen-client-urls=http://127.0.0.1:{}", free_port()?);
        let mut member = spawn(scratch, "third", "http://127.0.0.1:0", &[&fixed])?;
        assert_eq!(member.wait(BOUND)?.code(), Some(EX_USAGE), "{}", member.log_text());
        Ok(())
    });
}

#[test]
fn a_unix_socket_is_taken_over_only_from_a_process_that_has_ended() {
    let Some(()) = oarlock_tests::require_proc() else { return };
    scenario("unix", |scratch| {
        // Through `/proc`, since the path of a socket is short.
        let connect = |member: &Process| {
            UnixStream::connect(Path::new(&format!("/proc/{}/cwd/store:0", member.id())))
        };

        for log in ["first", "second"] {
            let mut member = spawn(scratch, log, "unix://store:0", &[])?;
            member.wait_for_log(READY, BOUND)?;
            let mut other = spawn(scratch, "other", "unix://store:0", &["--name=other"])?;
            assert_eq!(other.wait(BOUND)?.code(), Some(EX_TEMPFAIL), "{}", other.log_text());
            assert!(health(connect(&member)?)?.contains(r#""health":"true""#));
            save(scratch, &["--endpoints=unix:store:0"])?;
            member.kill();
        }

        fs::write(scratch.path().join("notes"), "mine")?;
        let mut member = spawn(scratch, "third", "unix:notes", &[])?;
        assert_eq!(member.wait(BOUND)?.code(), Some(EX_USAGE), "{}", member.log_text());
        assert_eq!(fs::read_to_string(scratch.path().join("notes"))?, "mine");
        Ok(())
    });
}

#[test]
fn a_unixs_socket_demands_tls() {
    let Some(()) = oarlock_tests::require_proc() else { return };
    scenario("unixs", |scratch| {
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| scratch.path().join(name));
        let authority = Authority::new("ca")?;
        authority.write_ca(&ca)?;
        authority.issue(&Request::new(["localhost"]))?.write(&cert, &key)?;

        let more = ["--cert-file=cert", "--key-file=key", "--trusted-ca-file=ca"];
        let mut member = spawn(scratch, "log", "unixs://store", &more)?;
        member.wait_for_log(READY, BOUND)?;
        let connect = || UnixStream::connect(format!("/proc/{}/cwd/store", member.id()));
        assert!(health(connect()?).unwrap_or_default().is_empty());

        let tls = Tls::load(TlsOptions::new(cert, key).trusted_ca(ca))?;
        let config: Arc<_> = tls.dialler().expect("it trusts a CA");
        let session = rustls::ClientConnection::new(config, "localhost".try_into()?)?;
        let answer = health(rustls::StreamOwned::new(session, connect()?))?;
        assert!(answer.contains(r#""health":"true""#), "{answer}");
        save(scratch, &["--endpoints=unixs://store", "--cacert=ca", "--cert=cert", "--key=key"])?;
        Ok(())
    });
}

#[test]
fn with_ports_for_http_each_port_serves_one_protocol() {
    scenario("http urls", |scratch| {
        let more = ["--listen-client-http-urls=http://127.0.0.1:0"];
        let mut member = spawn(scratch, "log", "http://127.0.0.1:0", &more)?;
        member.wait_for_log(READY, BOUND)?;
        let grpc = logged(&member, "listening for clients on ");
        let http = logged(&member, "listening for HTTP on ");

        Client::new(&grpc, BOUND)?.put("k", "v")?;
        Client::new(&http, BOUND)?.put("k", "v").expect_err("no gRPC");
        for path in ["/health", "/version", "/metrics"] {
            assert_eq!(http_get(port(&http)?, path)?.status, 200, "{path}");
            assert_eq!(http_get(port(&grpc)?, path)?.status, 404, "{path}");
        }

        let mut socket = TcpStream::connect(("127.0.0.1", port(&http)?))?;
        let head = "POST /v3/kv/range HTTP/1.0\r\nContent-Length: 14\r\n\r\n";
        write!(socket, r#"{head}{{"key":"aw=="}}"#)?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        assert!(answer.contains(r#""value":"dg==""#), "{answer}");
        Ok(())
    });
}

#[test]
fn clients_are_told_the_limit_of_streams() {
    const PREFACE_AND_EMPTY_SETTINGS: &[u8] =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

    for (flag, limit) in [("7", 7_u32), ("0", 10_000), ("4294967295", 10_000)] {
        scenario("streams", |scratch| {
            let mut flags = Flags::new(scratch.path(), "m1")?;
            flags.extra.push(format!("--max-concurrent-streams={flag}"));
            let mut member = Member::new(scratch, flags)?;
            member.start()?;
            let mut socket = TcpStream::connect(("127.0.0.1", member.flags.client_port))?;
            socket.write_all(PREFACE_AND_EMPTY_SETTINGS)?;
            let mut head = [0; 9];
            socket.read_exact(&mut head)?;
            let mut settings = vec![0; head[2].into()];
            socket.read_exact(&mut settings)?;
            // SETTINGS_MAX_CONCURRENT_STREAMS is 3 (RFC 9113, 6.5.2).
            let expected = [&[0, 3][..], &limit.to_be_bytes()].concat();
            assert!(settings.chunks(6).any(|setting| setting == expected), "{settings:?}");
            Ok(())
        });
    }
}

#[test]
fn ready_is_logged_once_and_only_with_a_majority() {
    scenario("ready line", |scratch| {
        let binary = oarlock_tests::server_binary()?;
        let flags = ["--bootstrap-with-majority"];
        let mut cluster = oarlock_tests::Cluster::prepare(scratch.path(), 3, &flags, &binary)?;
        cluster.members[0].spawn()?.wait_for_log("serving clients", BOUND)?;
        assert_eq!(http_get(cluster.members[0].flags.client_port, "/health")?.status, 503);
        assert!(!cluster.members[0].log_text().contains(READY));
        cluster.members[1].spawn()?;
        for member in &mut cluster.members[..2] {
            member.process()?.wait_for_log(READY, BOUND)?;
            assert_eq!(http_get(member.flags.client_port, "/readyz")?.body, "ok\n");
            member.client()?.put("k", "v")?;
            assert_eq!(member.log_text().matches(READY).count(), 1);
        }
        Ok(())
    });
}
