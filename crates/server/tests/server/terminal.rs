//! What only a terminal gets: progress, and commands for a first try.

use std::{fs, path::Path, process::Command, time::Duration};

use oarlock_tests::{Cluster, Flags, Outcome, Process, etcdctl, require, scenario};

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_mins(1);
const ERASE_LINE: &str = "\r\x1b[2K";

/// Starts `oarlock` in `dir` with the words of `line`, on a terminal that util-linux's `script` provides.
fn on_terminal(script: &Path, dir: &Path, line: &str) -> Outcome<Process> {
    let mut command = Command::new(script);
    command.env_clear().env("TERM", "xterm").env("BINARY", BINARY).current_dir(dir);
    command.args(["-qec", &format!("exec \"$BINARY\" {line}"), "/dev/null"]);
    Process::spawn("oarlock", &mut command, &dir.join("terminal.log"))
}

/// The text that stays on the screen.
fn visible(output: &str) -> String {
    output.split_inclusive('\n').filter_map(|line| line.rsplit(ERASE_LINE).next()).collect()
}

#[test]
fn progress_is_shown_only_on_a_terminal_and_is_erased() {
    let Some(script) = require("script") else { return };
    scenario("progress", |scratch| {
        let dir = scratch.path();
        let check = |line: &str, steps: &[&str], result: &str| -> Outcome {
            let mut tool = on_terminal(&script, dir, line)?;
            let code = tool.wait(BOUND)?.code();
            let output = tool.log_text();
            drop(fs::remove_dir_all(dir.join("default.oarlock")));
            let mut piped = Command::new(BINARY);
            piped.env_clear().env("TERM", "xterm").current_dir(dir).args(line.split(' '));
            let piped = piped.output()?;
            assert_eq!(piped.status.code(), code, "{line}");
            let piped = String::from_utf8([piped.stderr, piped.stdout].concat())?;
            assert!(steps.iter().all(|step| output.contains(step)), "{line}: {output:?}");
            for text in [visible(&output), piped] {
                assert!(text.contains(result), "{line}: {text:?}");
                assert!(!steps.iter().any(|step| text.contains(step)), "{line}: {text:?}");
            }
            Ok(())
        };
        let mut cluster = Cluster::start(scratch, 1)?;
        cluster.client(0)?.put("boat", "oarlock")?;
        let save = format!("snapshot save a.db --endpoints {}", cluster.endpoints());
        check(&save, &["saving the backup"], "Snapshot saved")?;
        cluster.members[0].stop(BOUND)?;
        check("wal verify m1.oarlock", &["verifying"], "member/wal: ok")?;
        let steps = ["reading the member", "writing the backup", "hashing the backup"];
        check("snapshot export a.db --data-dir m1.oarlock", &steps, "saved 1 keys")?;
        check("snapshot status a.db", &["reading the backup"], ", 2, 1, ")?;
        let steps = ["reading the backup", "hashing the state", "writing the state"];
        check("snapshot restore a.db", &steps, "restored 1 keys")?;

        let mut damaged = fs::read(dir.join("a.db"))?;
        *damaged.last_mut().expect("a checksum") ^= 1;
        fs::write(dir.join("a.db"), damaged)?;
        check("snapshot restore a.db --data-dir other", &steps[..1], "cannot use a.db")?;
        assert!(!dir.join("other").exists());
        Ok(())
    });
}

#[test]
fn a_terminal_gets_commands_that_work() {
    let (Some(script), Some(program)) = (require("script"), require("etcdctl")) else { return };
    scenario("banner", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        let (client, peer) = (flags.client_url(), flags.peer_url());
        let line = format!(
            "--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        );
        let mut member = on_terminal(&script, scratch.path(), &line)?;
        member.wait_for_log("endpoint status -w table", BOUND)?;

        let log = member.log_text();
        let lines: Vec<_> =
            log.lines().filter_map(|line| line.strip_prefix("  etcdctl ")).collect();
        assert_eq!(lines.len(), 3, "{log}");
        for line in lines {
            etcdctl(&program, &client, &line.split_whitespace().collect::<Vec<_>>())?;
        }
        assert_eq!(etcdctl(&program, &client, &["get", "greeting"])?, "greeting\nhello\n");

        member.tell("\x03")?; // Ctrl-C
        assert!(member.wait(BOUND)?.success());
        Ok(())
    });
}

#[test]
fn a_log_says_that_the_member_is_ready_and_suggests_nothing() {
    scenario("no banner", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let member = &mut cluster.members[0];
        member.process()?.wait_for_log("oarlock is ready.", BOUND)?;
        member.stop(BOUND)?;
        let log = member.log_text();
        assert!(!log.contains("Try it") && !log.contains("greeting"), "{log}");
        Ok(())
    });
}
