//! One list of members gives one history (M24, M25).

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::net::UnixDatagram,
    time::Duration,
};

use oarlock_server::MemberConfig;
use oarlock_tests::{
    Cluster, Member, Outcome, Process, Scratch, eventually, free_port, http_get, scenario,
    server_binary,
};

use crate::sysexits::EX_CONFIG;

const BOUND: Duration = Duration::from_secs(20);
const FLAG: &str = "--bootstrap-with-majority";

fn three(scratch: &Scratch, extra: &[&str]) -> Outcome<Cluster> {
    Cluster::prepare(scratch.path(), 3, extra, &server_binary()?)
}

#[test]
fn empty_founders_wait_for_the_silent_one_that_has_the_data() {
    scenario("two empty founders", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        cluster.client(2)?.put("old", "v")?;
        eventually("known directories", BOUND, || {
            cluster.members[2].knows_history_and_voters().then_some(())
        })?;
        cluster.members.iter_mut().for_each(Member::kill);

        let survivor = format!("m3 at {}", cluster.members[2].flags.peer_url());
        for member in &mut cluster.members[..2] {
            fs::remove_dir_all(&member.flags.data_dir)?;
            member.spawn()?;
        }
        for member in &mut cluster.members[..2] {
            member.process()?.wait_for_log(&survivor, BOUND)?;
            assert!(member.log_text().contains(FLAG));
            assert!(!member.flags.data_dir.exists(), "M24: it has bootstrapped");
        }

        cluster.members[2].spawn()?;
        for member in &mut cluster.members[..2] {
            assert_eq!(member.process()?.wait(BOUND)?.code(), Some(EX_CONFIG), "M24");
        }
        assert!(cluster.members[2].process()?.ended().is_none());
        Ok(())
    });
}

#[test]
fn the_flag_that_the_log_names_lets_a_majority_go_ahead() {
    for extra in [&[][..], &["--self-repair"]] {
        scenario("majority of founders", |scratch| {
            let mut cluster = three(scratch, extra)?;
            cluster.members[0].spawn()?.wait_for_log(FLAG, BOUND)?;

            for member in &mut cluster.members[..2] {
                member.flags.extra.push(FLAG.into());
                member.spawn()?;
            }
            cluster.members[0].wait_healthy(BOUND)?;
            cluster.members[1].wait_healthy(BOUND)?;
            cluster.members[2].start() // a late founder needs no flag
        });
    }
}

#[test]
fn an_installer_can_start_one_founder_after_the_other() {
    scenario("founders in turn", |scratch| {
        let mut cluster = three(scratch, &[])?;
        let directory = tempfile::tempdir()?; // the path of a socket is short
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(BOUND))?;

        let mut waiting = Vec::new();
        for member in &cluster.members[..2] {
            let mut command = member.flags.command(&server_binary()?);
            let log = scratch.path().join(format!("{}.log", member.flags.name));
            waiting.push(Process::spawn(
                &member.flags.name,
                command.env("NOTIFY_SOCKET", &path),
                &log,
            )?);

            let mut message = [0; 8];
            socket.recv(&mut message)?;
            assert_eq!(&message, b"READY=1\n");
        }
        cluster.members[2].start()
    });
}

#[test]
fn a_founder_that_waits_is_alive_and_not_ready() {
    scenario("probes of a founder", |scratch| {
        let mut cluster = three(scratch, &[])?;
        let port = free_port()?;
        cluster.members[0]
            .flags
            .extra
            .push(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
        cluster.members[0].spawn()?.wait_for_log(FLAG, BOUND)?;

        for (path, status) in [
            ("/livez", 200),
            ("/livez/serializable_read?verbose", 200),
            ("/health?exclude=NOSPACE&serializable=true", 200),
            ("/metrics", 200),
            ("/readyz", 503),
            ("/readyz?exclude=linearizable_read", 503),
            ("/health?serializable=false", 503),
        ] {
            let answer = http_get(port, path).ok().map(|answer| answer.status);
            assert_eq!(answer, Some(status), "M24: {path}");
        }

        // A connection from the wait is served by the node.
        let mut probe = TcpStream::connect(("127.0.0.1", port))?;
        probe.set_read_timeout(Some(BOUND))?;
        cluster.members[1].spawn()?;
        cluster.members[2].start()?;
        cluster.members[0].wait_healthy(BOUND)?;
        probe.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        probe.read_to_string(&mut answer)?;
        assert!(answer.contains(r#""health":"true""#), "{answer}");
        Ok(())
    });
}

#[test]
fn embedded_founders_start_in_one_thread_and_stop_while_they_wait() {
    scenario("embedded founders", |scratch| {
        let cluster = three(scratch, &[])?;
        let configs = cluster.members.iter().map(|member| {
            let url = member.flags.peer_url();
            MemberConfig::new().flags([
                format!("--name={}", member.flags.name),
                format!("--listen-peer-urls={url}"),
                format!("--initial-advertise-peer-urls={url}"),
                format!("--initial-cluster={}", member.flags.initial_cluster),
            ])
        });
        let configs: Vec<_> = configs.collect();
        configs[0].start()?.stop()?;

        let members = configs.iter().map(MemberConfig::start).collect::<Result<Vec<_>, _>>()?;
        assert!(members.iter().all(|member| member.wait_ready(BOUND)));
        Ok(())
    });
}

#[test]
fn of_machines_that_ran_alone_at_most_one_serves_with_a_common_list() {
    scenario("ran alone", |scratch| {
        let mut cluster = three(scratch, &[])?;
        for member in &mut cluster.members {
            let list = std::mem::take(&mut member.flags.initial_cluster);
            member.flags.initial_cluster = member.flags.as_initial();
            member.start()?;
            member.client()?.put("own", &member.flags.name)?;
            member.stop(BOUND)?;
            member.flags.initial_cluster = list;
        }

        for member in &mut cluster.members {
            member.spawn()?;
        }
        let serving =
            cluster.members.iter_mut().filter_map(|member| member.wait_healthy(BOUND).ok());
        assert!(serving.count() <= 1, "M25");
        cluster.members.iter_mut().for_each(Member::kill);

        // The advice: whichever member starts alone keeps its data.
        let [first, second, _] = &mut cluster.members[..] else { panic!("three members") };
        first.start()?;
        assert_eq!(second.spawn()?.wait(BOUND)?.code(), Some(EX_CONFIG), "M25");
        let log = second.log_text();
        assert!(log.contains("this member runs alone, although"), "{log}");
        assert!(log.contains(&format!("stop the members at {}", first.flags.peer_url())), "{log}");
        assert_eq!(first.client()?.get("own")?.expect("kept").value, "m1");

        first.stop(BOUND)?;
        second.start()?;
        assert_eq!(second.client()?.get("own")?.expect("kept").value, "m2");
        Ok(())
    });
}
