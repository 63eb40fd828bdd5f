//! Members that listen on `0.0.0.0`. Each test runs in a network of its own, where it chooses routes and ports.

use std::{fs, process::Command, time::Duration};

use oarlock_tests::{Client, ListedMember, Outcome, Process, Scratch, scenario, skip};

use super::{BOUND, MOVED, READY};
use crate::sysexits::{EX_CONFIG, EX_IOERR};

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
/// Set in the process that runs a test in its namespace.
const INSIDE: &str = "OARLOCK_IN_NAMESPACE";
/// Names the planted bug that is switched on. The server has to see it too.
const PLANTED: &str = "OARLOCK_PLANTED";

const WIDE: &str = "--listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379 \
                    --advertise-client-urls http://localhost:2379";
const UPDATE: &str = "etcdctl member update";

/// A machine with 10.77.0.1, and no default route. Its only link ends in the same namespace.
const LINK: &str = "ip link set lo up; ip link add here type veth peer name there; ip link set there up; \
                    ip link set here up; ip address add 10.77.0.1/24 dev here";
const ROUTE: &str = "ip route add default via 10.77.0.254";

/// Runs the calling test again in a new network namespace, and there runs `story`.
fn in_namespace(story: impl FnOnce(&Scratch) -> Outcome) {
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has its name");
    if std::env::var_os(INSIDE).is_some() {
        return scenario(test.rsplit("::").next().unwrap_or(test), |scratch| {
            run(LINK);
            story(scratch)
        });
    }

    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net"]);
        command
    };
    let probe = unshare().args(["sh", "-ec", &with_sbin(LINK)]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return skip("a network namespace");
    }

    scenario("a namespace", |_| {
        let mut again = unshare();
        again.arg(std::env::current_exe()?).args(["--exact", test]).env(INSIDE, "1");
        let output = again.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        Ok(())
    });
}

/// An ordinary user's path may lack `ip`.
fn with_sbin(script: &str) -> String {
    format!("PATH=$PATH:/usr/sbin:/sbin; {script}")
}

fn run(script: &str) {
    let output = Command::new("sh").args(["-ec", &with_sbin(script)]).output().expect("a shell");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

fn oarlock(scratch: &Scratch, line: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.env_clear().current_dir(scratch.path()).args(line.split_whitespace());
    command.envs(std::env::var_os(PLANTED).map(|bug| (PLANTED, bug)));
    command
}

fn spawn(scratch: &Scratch, name: &str, line: &str) -> Outcome<Process> {
    let command = &mut oarlock(scratch, &format!("--name {name} {line}"));
    Process::spawn(name, command, &scratch.path().join(format!("{name}.log")))
}

fn start(scratch: &Scratch, name: &str, line: &str) -> Outcome<Process> {
    let mut process = spawn(scratch, name, line)?;
    process.wait_for_log(READY, BOUND)?;
    Ok(process)
}

/// Stops a member, and returns the log of this run.
fn stop(mut process: Process) -> Outcome<String> {
    process.terminate()?;
    process.wait(BOUND)?;
    Ok(process.log_text())
}

fn client() -> Outcome<Client> {
    Client::new("http://127.0.0.1:2379", Duration::from_secs(20))
}

fn sole_member() -> Outcome<ListedMember> {
    Ok(client()?.members()?.remove(0))
}

#[test]
fn a_member_advertises_the_address_of_the_default_route_and_keeps_its_peer_url() {
    in_namespace(|scratch| {
        run(ROUTE);
        let printed = oarlock(scratch, &format!("check-config {WIDE}")).output()?.stdout;
        let printed = String::from_utf8_lossy(&printed);
        for expected in ["client-urls=http://10.77.0.1:2379", "default=http://10.77.0.1:2380"] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }

        let member = start(scratch, "one", WIDE)?;
        assert_eq!(sole_member()?.peer_urls, ["http://10.77.0.1:2380"]);
        assert_eq!(sole_member()?.client_urls, ["http://10.77.0.1:2379"]);
        let log = stop(member)?;
        assert!(log.contains("--advertise-client-urls becomes http://10.77.0.1:2379"), "{log}");

        run(&format!("ip address flush dev here; ip address add 10.77.0.5/24 dev here; {ROUTE}"));
        let member = start(scratch, "one", WIDE)?;
        assert_eq!(sole_member()?.peer_urls, ["http://10.77.0.1:2380"]);
        assert_eq!(sole_member()?.client_urls, ["http://10.77.0.5:2379"]);
        let log = stop(member)?;
        assert!(log.contains("advertised as http://10.77.0.1:2380"), "{log}");
        assert!(log.contains(UPDATE) && log.contains("=http://10.77.0.5:2380`"), "{log}");
        Ok(())
    });
}

#[test]
fn localhost_stays_without_a_default_route_and_is_warned_of_until_its_update() {
    in_namespace(|scratch| {
        run("ip address add 192.0.2.1/24 dev here"); // a route to one reserved network is no default route
        let member = start(scratch, "one", WIDE)?;
        assert_eq!(sole_member()?.peer_urls, ["http://localhost:2380"]);
        assert_eq!(sole_member()?.client_urls, ["http://localhost:2379"]);
        let log = stop(member)?;
        assert!(log.contains("no default route for IPv4 was found"), "{log}");

        run(ROUTE);
        let mut member = start(scratch, "one", WIDE)?;
        let id = sole_member()?.id;
        member
            .wait_for_log(&format!("{UPDATE} {id:x} --peer-urls=http://10.77.0.1:2380"), BOUND)?;
        client()?.member_update(id, "http://10.77.0.1:2380")?;
        stop(member)?;

        for more in ["", "--force-new-cluster"] {
            let log = stop(start(scratch, "one", &format!("{WIDE} {more}"))?)?;
            assert!(log.contains("advertised as http://10.77.0.1:2380"), "{log}");
            assert!(!log.contains(UPDATE) && !log.contains(MOVED), "{log}");
        }
        Ok(())
    });
}

#[test]
fn a_wiped_founder_with_a_derived_url_does_not_bootstrap_beside_its_cluster() {
    in_namespace(|scratch| {
        run(ROUTE);
        let mut founder = start(scratch, "one", WIDE)?;
        client()?.member_add("http://10.77.0.1:2382", false)?;
        let flags = "--listen-peer-urls http://0.0.0.0:2382 --initial-cluster-state existing \
            --initial-cluster one=http://10.77.0.1:2380,two=http://10.77.0.1:2382 \
            --listen-client-urls http://127.0.0.1:2381 --advertise-client-urls http://127.0.0.1:2381";
        let _second = start(scratch, "two", flags)?;
        client()?.put("key", "value")?;

        founder.kill();
        fs::remove_dir_all(scratch.path().join("one.oarlock"))?;
        let mut wiped = spawn(scratch, "one", WIDE)?;
        let code = wiped.wait(BOUND).ok().and_then(|status| status.code());
        let log = wiped.log_text();
        assert!(!log.contains("serving clients"), "M9: it has bootstrapped again: {log}");
        assert_eq!(code, Some(EX_CONFIG), "{log}");
        Ok(())
    });
}

/// Grows a founder, and wipes it. Its two bootstraps follow the commands `before` and `between`.
fn wipe_and_start_first(scratch: &Scratch, before: &str, between: &str) -> Outcome {
    run(before);
    let founder = start(scratch, "one", WIDE)?;
    client()?.member_update(sole_member()?.id, "http://10.77.0.1:2380")?;
    client()?.member_add("http://10.77.0.1:2382", false)?;
    let flags = "--listen-peer-urls http://10.77.0.1:2382 --initial-advertise-peer-urls http://10.77.0.1:2382 \
        --initial-cluster-state existing --initial-cluster one=http://10.77.0.1:2380,two=http://10.77.0.1:2382 \
        --listen-client-urls http://127.0.0.1:2381 --advertise-client-urls http://127.0.0.1:2381";
    let second = start(scratch, "two", flags)?;
    stop(second)?;
    stop(founder)?;

    fs::remove_dir_all(scratch.path().join("one.oarlock"))?;
    run(between);
    let mut wiped = start(scratch, "one", WIDE)?;
    let _second = spawn(scratch, "two", flags)?;
    let code = wiped.wait(BOUND).ok().and_then(|status| status.code());
    assert_eq!(code, Some(EX_CONFIG), "M9: it serves a second cluster: {}", wiped.log_text());

    let again = spawn(scratch, "one", WIDE)?.wait(BOUND)?;
    assert_eq!(again.code(), Some(EX_CONFIG));
    Ok(())
}

#[test]
fn a_wiped_founder_that_now_derives_its_url_stops_when_its_cluster_dials_it() {
    in_namespace(|scratch| wipe_and_start_first(scratch, "true", ROUTE));
}

#[test]
fn a_wiped_founder_that_has_lost_its_route_stops_when_its_cluster_dials_it() {
    in_namespace(|scratch| wipe_and_start_first(scratch, ROUTE, "ip route del default"));
}

#[test]
fn an_address_that_the_machine_lacks_ends_the_start_with_a_code_that_is_retried() {
    in_namespace(|scratch| {
        let line = "--listen-peer-urls http://10.77.0.9:2380";
        assert_eq!(spawn(scratch, "one", line)?.wait(BOUND)?.code(), Some(EX_IOERR));

        run("ip address add 10.77.0.9/24 dev here");
        start(scratch, "one", line).map(drop)
    });
}

/// No name server can be reached from the namespace.
#[test]
fn a_member_that_cannot_resolve_what_may_be_its_own_entry_asks_for_no_admission() {
    in_namespace(|scratch| {
        let list =
            "--self-repair --initial-cluster one=http://localhost:2380,two=http://127.0.0.1:2382";
        stop(start(scratch, "one", "")?)?;
        let _one = start(scratch, "one", list)?;
        let named = client()?.member_add("http://two.invalid:2382", true)?;

        let flags = "--listen-peer-urls http://127.0.0.1:2382 --initial-advertise-peer-urls http://127.0.0.1:2382 \
            --listen-client-urls http://127.0.0.1:2381 --advertise-client-urls http://127.0.0.1:2381";
        let mut two = spawn(scratch, "two", &format!("{flags} {list}"))?;
        let code = two.wait(BOUND).ok().and_then(|status| status.code());

        let log = two.log_text();
        let last = log.lines().last().unwrap_or_default();
        assert!(code == Some(EX_IOERR) && last.contains("two.invalid"), "M26: {log}");
        let members = client()?.members()?;
        assert!(
            members.len() == 2 && members.iter().any(|member| member.id == named),
            "{members:?}"
        );
        Ok(())
    });
}

/// Starts `one` at the default URL, and adds `two`, which derives its URL. Returns them, and the flags of `two`.
fn pair(scratch: &Scratch, more: &str) -> Outcome<(Process, Process, String)> {
    let one = start(scratch, "one", more)?;
    client()?.member_add("http://10.77.0.1:2382", false)?;

    let flags = "--listen-peer-urls http://0.0.0.0:2382 --initial-cluster-state existing \
        --initial-cluster one=http://localhost:2380,two=http://10.77.0.1:2382 \
        --listen-client-urls http://127.0.0.1:2381 --advertise-client-urls http://127.0.0.1:2381";
    let two = start(scratch, "two", flags)?;
    client()?.put("key", "value")?;
    Ok((one, two, flags.to_owned()))
}

#[test]
fn a_survivor_that_is_recorded_at_the_default_url_restarts_on_another_port() {
    in_namespace(|scratch| {
        run(ROUTE);
        stop(start(scratch, "one", "")?)?;
        let (one, _two, _) = pair(scratch, "--force-new-cluster")?;
        stop(one)?;

        // Nothing leads from its recorded URL to this port.
        let line = "--listen-peer-urls http://0.0.0.0:2390 --force-new-cluster";
        let mut one = spawn(scratch, "one", line)?;
        one.wait_for_log("--force-new-cluster is ignored", BOUND)?;
        one.wait_for_log("advertised as http://localhost:2380", BOUND)?;
        Ok(())
    });
}

#[test]
fn a_survivor_with_a_derived_url_asks_the_member_at_the_default_url() {
    in_namespace(|scratch| {
        run(ROUTE);
        let (_one, two, flags) = pair(scratch, "")?;
        stop(two)?;

        let mut forced = spawn(scratch, "two", &format!("{flags} --force-new-cluster"))?;
        let code = forced.wait(BOUND).ok().and_then(|status| status.code());
        let log = forced.log_text();
        assert!(code.is_some_and(|code| code != 0), "M18: it was rescued: {log}");
        let refusal = log.lines().last().unwrap_or_default();
        assert!(refusal.contains("majority") && refusal.contains("localhost:2380"), "M18: {log}");
        Ok(())
    });
}
