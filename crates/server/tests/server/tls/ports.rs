//! The protocols of each port, and that idle connections cannot block a port.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn http_and_https_share_a_port() {
    scenario("tls shared port", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let mut flags = Flags::new(scratch.path(), "m1")?;
        let (port, metrics) = (flags.client_port, free_port()?);
        flags.extra = arg("--cert-file", &own.cert).into();
        flags.extra.extend(arg("--key-file", &own.key));
        let secure = format!("https://127.0.0.1:{port}");
        flags.extra.push(format!("--listen-client-urls={},{secure}", flags.client_url()));
        flags.extra.push(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
        let mut member = Member::new(scratch, flags)?;
        member.start()?; // asks over HTTP
        member.client()?.put("k", "v")?;
        let secure = Client::with_tls(&secure, BOUND, files.authority.pem(), None)?;
        assert_eq!(secure.get("k")?.expect("written over http").value, "v");

        let get = |path| oarlock_tests::http_get(metrics, path).map(|answer| answer.status);
        assert_eq!((get("/metrics")?, get("/health")?, get("/readyz")?), (200, 200, 200));
        assert_eq!((get("/version")?, get("/v3/kv/range")?), (404, 404));
        let client = Client::new(&format!("http://127.0.0.1:{metrics}"), BOUND)?;
        client.get("k").expect_err("keys are not served there");
        Ok(())
    });
}

/// With few files for the server, half-open connections would soon take all places of clients.
#[test]
fn silent_connections_keep_no_client_out() {
    scenario("tls silent", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let limited = scratch.path().join("limited");
        let binary = oarlock_tests::server_binary()?;
        let script = format!("#!/bin/sh\nulimit -n 400\nexec {} \"$@\"\n", binary.display());
        fs::write(&limited, script)?;
        fs::set_permissions(&limited, fs::Permissions::from_mode(0o700))?;
        let served = Served::start_with(scratch, &own, &[], Some(&limited))?;

        let connect = |_| TcpStream::connect((Ipv4Addr::LOCALHOST, served.port));
        let silent = (0..300).map(connect).collect::<Result<Vec<_>, _>>()?;
        eventually("a client gets through", BOUND, || {
            let client = Client::with_tls(&served.url(), BOUND, files.authority.pem(), None);
            client.ok()?.put("k", "v").ok()
        })?;
        let replaced = served.refused("busy")? + served.refused("replaced")?;
        assert!(replaced > 200, "only {replaced} of {} made room", silent.len());
        served.member.client()?.put("k", "over HTTP")?;
        eventually("the deadline of the others", BOUND, || {
            (served.refused("timeout").ok()? > 0).then_some(())
        })
    });
}
