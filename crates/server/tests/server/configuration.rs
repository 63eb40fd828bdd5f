//! Flags, the configuration file, and the log.

use std::{fs, path::Path, process::Command, time::Duration};

use oarlock_tests::{Outcome, scenario};
use oarlock_transport::tls::{Authority, Request};

use crate::sysexits::EX_USAGE;

mod installers;
mod logs;
mod numbers;
mod scripts;

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_secs(20);

/// `oarlock` in `dir`, with the words of `line` and without variables.
fn oarlock(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.env_clear().current_dir(dir).args(line.split_whitespace());
    command
}

/// Runs `command` to its end. Returns the exit code, stdout and stderr.
fn run(command: &mut Command) -> Outcome<(Option<i32>, String, String)> {
    let output = command.output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Ok((output.status.code(), text(&output.stdout), text(&output.stderr)))
}

/// Writes `ca.pem`, and `NAME.pem` and `NAME.key` for a server, a peer and a client, whose common names these are.
fn write_certificates(dir: &Path) -> Outcome {
    let authority = Authority::new("a CA")?;
    authority.write_ca(dir.join("ca.pem"))?;
    for name in ["server", "peer", "client"] {
        let issued =
            authority.issue(&Request::new(["127.0.0.1", "localhost"]).common_name(name))?;
        issued.write(dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")))?;
    }
    Ok(())
}

#[test]
fn check_config_names_the_source_of_each_setting_and_writes_nothing() {
    scenario("check-config", |scratch| {
        let dir = scratch.path();
        let text =
            "name: m1\nlog-outputs: [m1.log]\npeer-transport-security: {auto-tls: yes}\nmax-wal: 5";
        fs::write(dir.join("etcd.yml"), text)?;
        fs::write(dir.join("sesame"), "a secret of thirty-two bytes, or more")?;

        let check = |line: &str, variable, value| -> Outcome<String> {
            let mut command = oarlock(dir, &format!("check-config {line}"));
            let (code, out, log) = run(command.env(variable, value))?;
            assert_eq!(code, Some(0), "{log}");
            Ok((out + &log).split_whitespace().collect::<Vec<_>>().join(" "))
        };
        let tokens =
            "--auth-token jwt,sign-method=HS256,priv-key=sesame --discovery-password sesame";
        let printed = check("--name m2", "ETCD_CONFIG_FILE", "etcd.yml")?
            + &check(tokens, "ETCD_NAME", "m3")?;

        for expected in [
            "--name=m1 # etcd.yml, line 1",
            "--data-dir=m1.oarlock # default",
            "--peer-auto-tls=true # etcd.yml, line 3",
            "line 4: \"max-wal\" is not a known key",
            "have no effect: --name",
            "--name=m3 # ETCD_NAME",
            "--auth-token=jwt,sign-method=HS256,priv-key=(hidden) # command line",
        ] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
        assert!(!printed.contains("sesame") && !printed.contains("secret"), "{printed}");
        assert_eq!(fs::read_dir(dir)?.count(), 2, "check-config wrote a file");
        Ok(())
    });
}

#[test]
fn check_config_refuses_what_a_start_would() {
    scenario("check-config refuses", |scratch| {
        let dir = scratch.path();
        write_certificates(dir)?;
        fs::write(
            dir.join("a.yml"),
            "client-transport-security:\n  cert-file: server.pem\n  key-file: peer.key",
        )?;
        fs::create_dir_all(dir.join("default.oarlock/member"))?; // a mount point is no data

        for (line, expected) in [
            ("--config-file a.yml", "key-file is in a.yml, line 3"),
            ("--config-file b.yml", "cannot read the configuration file b.yml"),
            ("--config-file /dev/zero", "has more than"),
            ("--auth-token jwt,sign-method=RS256,priv-key=ca.pem", "--auth-token: "),
            ("--initial-cluster other=http://127.0.0.1:1", "could not find the local name"),
            ("--data-dir ca.pem", "is not a directory"),
            ("--advertise-client-urls http://127.0.0.1:0", "no such URL is listened on"),
            ("--initial-cluster default=http://localhost:2380,b=http://localhost:2380", "twice"),
            ("--initial-cluster-state existing", "lists no other member"),
            ("--force-new-cluster", "there is no data"),
            ("--force-new-cluster --discovery-srv example.test", "there is no data"),
            ("--listen-metrics-urls http://127.0.0.1:2379", "only one of them"),
            ("wal verify", "takes flags"),
        ] {
            let (code, out, log) = run(&mut oarlock(dir, &format!("check-config {line}")))?;
            assert_eq!((code, &*out), (Some(EX_USAGE), ""), "{line}: {log}");
            assert!(
                log.lines().last().is_some_and(|last| last.contains(expected)),
                "{line}: {log}"
            );
        }
        Ok(())
    });
}

#[test]
fn check_config_accepts_a_founder_on_port_0() {
    scenario("check-config with port 0", |scratch| {
        let line = "check-config --listen-peer-urls http://127.0.0.1:0 \
                    --initial-advertise-peer-urls http://127.0.0.1:0";
        let (code, _, log) = run(&mut oarlock(scratch.path(), line))?;
        assert_eq!(code, Some(0), "{log}");
        Ok(())
    });
}

#[test]
fn an_error_names_the_variable_that_a_value_came_from() {
    scenario("wrong variables", |scratch| {
        fs::write(scratch.path().join("file"), "")?;

        for (line, variable, value) in [
            ("check-config", "ETCD_HEARTBEAT_INTERVAL", "soon"),
            ("check-config", "ETCD_HEARTBEAT_INTERVAL", "900"),
            ("check-config", "ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", "many"),
            ("check-config", "ETCD_INITIAL_CLUSTER_STATE", "old"),
            ("check-config", "ETCD_LISTEN_PEER_URLS", "nowhere"),
            ("check-config", "ETCD_LOG_LEVEL", "loud"),
            ("snapshot status file", "ETCDCTL_WRITE_OUT", "fields"),
            ("snapshot save backup.db", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "maybe"),
            ("check-config", "ETCD_AUTH_TOKEN", "jwt,sign-method=RS256,priv-key=file"),
            (
                "--listen-peer-urls http://127.0.0.1:0 --listen-client-urls http://127.0.0.1:0 \
                 --advertise-client-urls http://127.0.0.1:0",
                "ETCD_DATA_DIR",
                "file",
            ),
        ] {
            let mut command = oarlock(scratch.path(), line);
            let (code, _, log) = run(command.env("ETCD_PRE_VOTE", "1").env(variable, value))?;
            assert_eq!(code, Some(EX_USAGE), "{variable}: {log}");
            assert_eq!(log.matches(variable).count(), 2, "once as text, once as JSON: {log}");
            assert!(!log.contains("ETCD_PRE_VOTE"), "{log}");
        }
        Ok(())
    });
}

#[test]
fn subcommands_skip_empty_variables_as_etcdctl_does() {
    scenario("empty variables", |scratch| {
        // Neither command gets as far as a connection.
        for (line, expected) in [
            ("snapshot status absent.db", "absent.db"),
            ("snapshot save backup.db --endpoints https://127.0.0.1:1", "needs a CA"),
        ] {
            let names = ["WRITE_OUT", "CACERT", "CERT", "KEY", "INSECURE_SKIP_TLS_VERIFY"];
            let variables = names.map(|name| (format!("ETCDCTL_{name}"), ""));
            let (_, _, log) = run(oarlock(scratch.path(), line).envs(variables))?;
            assert!(log.contains(expected), "{line}: {log}");
        }
        Ok(())
    });
}

fn printed(line: &str) -> String {
    let (code, out, log) = run(&mut oarlock(Path::new("."), line)).expect("it runs");
    assert_eq!(code, Some(0), "{line}: {log}");
    out
}

#[test]
fn the_manual_has_the_flags_of_the_binary() {
    let page = include_str!("../../../../docs/operate/configuration.md");
    let table = page.find("| flags | here |").map(|start| &page[start..]);
    assert!(
        table == Some(&printed("etcd-flags --markdown")),
        "replace the table at the end of docs/operate/configuration.md with what `oarlock etcd-flags --markdown` prints"
    );
    assert!(printed("--help").contains("oarlock etcd-flags"));
    assert!(printed("etcd-flags").contains("\n  --max-wals\n"));
    assert_eq!(printed("etcd-flags").lines().find(|line| line.len() > 80), None);
}

#[test]
fn check_config_has_its_own_help() {
    for line in [
        "check-config -h",
        "check-config --help",
        "help check-config",
        "check-config --name a -h",
        "check-config --pre-vote --max-wals 5 -help --name a",
    ] {
        let help = printed(line);
        assert!(help.starts_with("Check the server's flags"), "{line}: {help}");
    }
}

#[test]
fn completions_and_man_page_know_flags_and_subcommands() {
    for line in ["completions bash", "completions zsh", "completions fish", "man"] {
        let text = printed(line).replace("\\-", "-");
        for word in ["discovery-srv-name", "check-config", "bump-revision"] {
            assert!(text.contains(word), "{line} lacks {word}");
        }
    }
}
