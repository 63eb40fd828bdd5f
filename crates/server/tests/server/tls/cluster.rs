//! Members that talk to one another over TLS.

use std::net::SocketAddrV4;

use oarlock_tests::Cluster;
use socket2::{Domain, Socket, Type};

use super::*;

/// The flags for https between members, who have the certificate `own`.
fn secure(flags: &mut Flags, files: &Certificates, own: &Pair) {
    let url = flags.peer_url().replace("http:", "https:");
    flags.extra.push(format!("--listen-peer-urls={url}"));
    flags.extra.push(format!("--initial-advertise-peer-urls={url}"));
    flags.extra.extend(arg("--peer-cert-file", &own.cert));
    flags.extra.extend(arg("--peer-key-file", &own.key));
    flags.extra.extend(arg("--peer-trusted-ca-file", &files.ca()));
}

/// Bootstraps a cluster of three whose members share the certificate `own`. Also returns their `--initial-cluster`.
pub(super) fn bootstrap(
    scratch: &Scratch,
    files: &Certificates,
    own: &Pair,
    extra: impl Fn(&Flags) -> Vec<String>,
) -> Outcome<(Vec<Member>, String)> {
    let names = ["m1", "m2", "m3"].map(|name| Flags::new(scratch.path(), name));
    let mut all = names.into_iter().collect::<Outcome<Vec<_>>>()?;
    let initial: Vec<_> = all.iter().map(Flags::as_initial).collect();
    let initial = initial.join(",").replace("http:", "https:");
    for flags in &mut all {
        flags.initial_cluster.clone_from(&initial);
        secure(flags, files, own);
        let extra = extra(flags);
        flags.extra.extend(extra);
    }
    let members = all.into_iter().map(|flags| Member::new(scratch, flags));
    let mut members = members.collect::<Outcome<Vec<_>>>()?;
    for member in &mut members {
        member.spawn()?;
    }
    for member in &mut members {
        member.wait_healthy(BOUND)?;
    }
    Ok((members, initial))
}

#[test]
fn members_bootstrap_and_join_a_cluster_over_tls() {
    scenario("tls members", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("member", &local())?;
        let (members, initial) = bootstrap(scratch, &files, &own, |_| Vec::new())?;
        members[0].client()?.put("k", "v")?;

        let mut flags = Flags::new(scratch.path(), "m4")?;
        let url = flags.peer_url().replace("http:", "https:");
        members[0].client()?.member_add(&url, true)?;
        flags.initial_cluster = format!("{initial},m4={url}");
        flags.initial_cluster_state = "existing";
        secure(&mut flags, &files, &own);
        let mut joined = Member::new(scratch, flags)?;
        joined.spawn()?;
        eventually("the new member has the key", BOUND, || {
            let page = oarlock_tests::http_get(joined.flags.client_port, "/metrics").ok()?.body;
            page.contains("\noarlock_keys 1\n").then_some(())
        })
    });
}

/// The steps in docs/operate/secure.md, *Move to TLS*.
#[test]
fn a_cluster_moves_to_tls_while_it_serves() {
    scenario("tls move", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("member", &local())?;
        let mut cluster = Cluster::start(scratch, 3)?;

        let mut writes = 0;
        let mut write = |cluster: &Cluster, at: usize| {
            writes += 1;
            let client = cluster.client(at % 3)?;
            eventually("a write", BOUND, || client.put(&format!("k{writes}"), "v").ok()).map(drop)
        };
        let urls = |flags: &Flags| {
            let plain = flags.peer_url();
            (plain.replace("http:", "https:"), plain)
        };

        for at in 0..3 {
            let flags = &mut cluster.members[at].flags;
            let (https, plain) = urls(flags);
            secure(flags, &files, &own);
            flags.extra.push(format!("--listen-peer-urls={plain},{https}"));
            flags.extra.push(format!("--initial-advertise-peer-urls={plain}"));
            cluster.members[at].kill();
            write(&cluster, at + 1)?;
            cluster.members[at].start()?;
        }

        for at in 0..3 {
            let (https, _) = urls(&cluster.members[at].flags);
            let client = cluster.client(at)?;
            client.member_update(client.status()?.id, &https)?;
            write(&cluster, at)?;
        }

        for at in 0..3 {
            let flags = &mut cluster.members[at].flags;
            secure(flags, &files, &own); // the last of several flags counts
            cluster.members[at].kill();
            write(&cluster, at + 1)?;
            cluster.members[at].start()?;
        }

        write(&cluster, 0)?;
        for at in 0..3 {
            assert_eq!(cluster.client(at)?.count("k")?, 10);
            let log = cluster.members[at].log_text();
            assert!(!log.contains("panicked"), "{log}");
        }
        Ok(())
    });
}

/// Opens a connection to 127.0.0.1 from another address of this machine.
fn connect_from(from: Ipv4Addr, port: u16) -> Outcome<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddrV4::new(from, 0).into())?;
    socket.connect(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket.into())
}

/// A hundred addresses open connections to both ports of a member, and send nothing or half of a TLS hello.
#[test]
fn half_open_connections_hold_up_neither_members_nor_clients() {
    let Some(()) = oarlock_tests::require_addresses((1..=100).map(|n| format!("127.0.1.{n}")))
    else {
        return;
    };
    scenario("tls half-open", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("member", &local())?;
        let (mut members, _) = bootstrap(scratch, &files, &own, |flags| {
            let url = flags.client_url();
            let urls = format!("{url},{}", url.replace("http:", "https:"));
            let election = ["--election-timeout".into(), "3000".into()];
            let clients = ["--listen-client-urls".into(), urls];
            [election, clients, arg("--cert-file", &own.cert), arg("--key-file", &own.key)].concat()
        })?;
        let leader = members[0].client()?.status()?.leader;
        for at in 0..members.len() {
            if members[at].client()?.status()?.id == leader {
                members.swap(0, at);
            }
        }
        let (term, flags) = (members[0].client()?.status()?.term, members[0].flags.clone());

        let opening = std::thread::spawn(move || -> Result<Vec<TcpStream>, String> {
            const START_OF_CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";
            let open = |n: u8| {
                let from = Ipv4Addr::new(127, 0, 1, 1 + n % 100);
                let port = [flags.peer_port, flags.client_port][usize::from(n % 2)];
                std::thread::sleep(Duration::from_millis(20));
                let mut stream = connect_from(from, port).map_err(|error| error.to_string())?;
                if n % 4 < 2 {
                    let _ = stream.write_all(START_OF_CLIENT_HELLO); // it may be closed already
                }
                Ok(stream)
            };
            (0..2).flat_map(|_| 0..250).map(open).collect()
        });
        // A member that comes back needs new connections in both directions.
        members[2].start()?;
        // The timeout of a call is shorter than that of a client's handshake, so a put that waited for one would fail.
        // The transport's `unfinished_handshakes_hold_up_nobody` covers the peer port.
        let mut puts = 0;
        while !opening.is_finished() || puts == 0 {
            members[puts % 3].client()?.put("k", &puts.to_string())?; // a new connection each time
            puts += 1;
        }
        let opened = opening.join().map_err(|_| Failure::new("panicked"))?.map_err(Failure::new)?;
        for member in &members {
            assert_eq!(member.client()?.status()?.term, term, "heartbeats came too late");
        }
        assert_eq!(opened.len(), 500);
        Ok(())
    });
}
