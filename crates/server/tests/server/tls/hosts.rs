//! Three members, each with an address and a certificate of its own, which demand certificates of peers and of clients.

use oarlock_tests::{Cluster, require, require_addresses, server_binary};

use super::*;

fn host(at: usize) -> String {
    format!("127.0.0.{}", 11 + at)
}

fn url(at: usize, port: u16) -> String {
    format!("https://{}:{port}", host(at))
}

/// Starts the members. The test itself reaches each one without TLS on 127.0.0.1.
fn start(scratch: &Scratch, files: &Certificates) -> Outcome<Cluster> {
    let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
    let listed = |(at, member): (usize, &Member)| {
        format!("{}={}", member.flags.name, url(at, member.flags.peer_port))
    };
    let initial: Vec<_> = cluster.members.iter().enumerate().map(listed).collect();
    for (at, Member { flags, .. }) in cluster.members.iter_mut().enumerate() {
        let own = files.issue(&flags.name, &Request::new([host(at)]))?;
        let (peers, clients) = (url(at, flags.peer_port), url(at, flags.client_port));
        flags.initial_cluster = initial.join(",");
        flags.extra = vec![
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--listen-client-urls={},{clients}", flags.client_url()),
            format!("--advertise-client-urls={clients}"),
        ];
        for port in ["--", "--peer-"] {
            flags.extra.extend(arg(&format!("{port}cert-file"), &own.cert));
            flags.extra.extend(arg(&format!("{port}key-file"), &own.key));
            flags.extra.extend(arg(&format!("{port}trusted-ca-file"), &files.ca()));
        }
    }
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn etcdctl_operates_a_cluster_over_tls() {
    let Some(()) = require_addresses((0..3).map(host)) else { return };
    let Some(program) = require("etcdctl") else { return };
    scenario("tls hosts", |scratch| {
        let files = Certificates::new(scratch)?;
        let cluster = start(scratch, &files)?;
        let own = files.issue("client", &Request::new(["client.example"]))?;
        let trust =
            [arg("--cacert", &files.ca()), arg("--cert", &own.cert), arg("--key", &own.key)]
                .concat();
        let ctl = |at: usize, line: &str| {
            let args: Vec<_> = trust.iter().map(String::as_str).chain(line.split(' ')).collect();
            oarlock_tests::etcdctl(&program, &url(at, cluster.members[at].flags.client_port), &args)
        };

        for at in 0..3 {
            eventually("machine level 1", BOUND, || ctl(at, "lease grant 100").ok())?;
        }

        for (at, line, printed) in [
            (0, "put k first", "OK"),
            (1, "put k second", "OK"),
            (2, "get k --rev 2", "first"),
            (0, "compaction 3", "compacted revision 3"),
            (1, "lock l /bin/echo held", "held"),
            (2, "defrag", "Finished"),
            (0, "member list", &host(2)),
            (1, "endpoint hashkv", &host(1)),
        ] {
            let output = ctl(at, line)?;
            assert!(output.contains(printed), "{line}: {output}");
        }

        let leader = cluster.leader(BOUND)?;
        let next = cluster.client((leader + 1) % 3)?.status()?.id;
        assert!(ctl(leader, &format!("move-leader {next:x}"))?.contains("transferred"));
        Ok(())
    });
}

#[test]
fn a_member_with_the_certificate_of_another_is_refused() {
    let Some(()) = require_addresses((0..3).map(host)) else { return };
    scenario("tls other certificate", |scratch| {
        let files = Certificates::new(scratch)?;
        let mut cluster = start(scratch, &files)?;
        let extra = &mut cluster.members[2].flags.extra;
        extra.extend(arg("--peer-client-cert-file", &scratch.path().join("m2.pem")));
        extra.extend(arg("--peer-client-key-file", &scratch.path().join("m2.key")));
        cluster.members[2].spawn()?;
        for at in [0, 2] {
            eventually("the reason in the logs of both sides", BOUND, || {
                cluster.members[at].log_text().contains("wrong certificate").then_some(())
            })?;
        }
        Ok(())
    });
}
