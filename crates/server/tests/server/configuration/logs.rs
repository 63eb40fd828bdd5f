//! The forms of the log, and where it goes.

use std::{fs, path::Path};

use oarlock_tests::{Flags, Outcome, Process, Scratch, eventually, http_get, scenario};
use serde_json::Value;

use super::{BINARY, BOUND, oarlock, run};
use crate::sysexits::EX_USAGE;

const READY: &str = "ready to serve client requests";

/// Serves with these flags until the file `log` has the ready line. Returns stdout, stderr and `log` after the stop.
fn served(scratch: &Scratch, line: &str, log: &str) -> Outcome<[String; 3]> {
    let dir = scratch.path();
    let flags = Flags::new(dir, "m1")?;
    let member = flags.command(Path::new(BINARY));
    let mut command = std::process::Command::new("sh");
    command.env_clear().current_dir(dir).args(["-c", "exec \"$0\" \"$@\" >out 2>err", BINARY]);
    command.args(member.get_args()).args(line.split_whitespace());
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let mut process = Process::spawn("m1", &mut command, &dir.join("sh.log"))?;
    eventually("it serves", BOUND, || {
        let is_healthy = http_get(flags.client_port, "/health").is_ok_and(|it| it.status == 200);
        (is_healthy && read(log).contains(READY)).then_some(())
    })?;
    process.terminate()?;
    assert_eq!(process.wait(BOUND)?.code(), Some(0), "{}", read("err"));
    Ok(["out", "err", log].map(read))
}

fn objects(log: &str) -> Vec<Value> {
    let object = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line:?}"));
    log.lines().map(object).collect()
}

#[test]
fn with_zap_every_line_is_json_with_the_fields_of_etcd() {
    scenario("json", |scratch| {
        let [out, err, _] =
            served(scratch, "--logger=zap --enable-pprof --log-level=debug", "err")?;
        assert_eq!(out, "");
        let lines = objects(&err);
        for line in &lines {
            assert!(
                ["level", "ts", "caller", "msg"].iter().all(|key| line[key].is_string()),
                "{line}"
            );
        }
        assert_eq!(lines[0]["level"], "warn", "warnings about flags come first");
        assert!(lines.iter().any(|line| line["level"] == "info" && line["msg"] == READY), "{err}");
        Ok(())
    });
}

#[test]
fn each_output_gets_each_line_and_a_file_is_appended_to() {
    scenario("outputs", |scratch| {
        fs::write(scratch.path().join("file"), "earlier\n")?;
        let line = "--logger=zap --log-format=console --log-outputs=file,stdout,STDOUT";
        let [out, err, file] = served(scratch, line, "file")?;
        assert!(file.starts_with("earlier\n") && !err.contains(READY), "{file}{err}");
        for log in [out, file] {
            let ready: Vec<_> = log.lines().filter(|line| line.ends_with(READY)).collect();
            assert!(
                matches!(ready[..], [line] if line.split('\t').nth(1) == Some("info")),
                "{log}"
            );
        }
        Ok(())
    });
}

#[test]
fn text_is_the_default_and_stays_for_values_that_mean_nothing() {
    scenario("text", |scratch| {
        let [_, err, _] = served(scratch, "--logger=capnslog --log-format=logfmt", "err")?;
        assert!(err.lines().any(|line| line.starts_with('[') && line.ends_with(READY)), "{err}");
        assert!(err.contains("--log-format=\"logfmt\" has no effect"), "{err}");
        Ok(())
    });
}

#[test]
fn a_failure_reaches_the_log_and_stderr_as_json() {
    scenario("failure", |scratch| {
        let dir = scratch.path();
        let line = "--log-format=json --log-outputs=stdout --election-timeout=1";
        let (code, out, err) = run(&mut oarlock(dir, line))?;
        assert_eq!(code, Some(EX_USAGE));
        assert_eq!(objects(&out)[0]["msg"], objects(&err)[0]["error"], "{out}{err}");
        let (code, _, err) = run(&mut oarlock(dir, "--log-outputs=missing/log"))?;
        assert!(code == Some(EX_USAGE) && err.contains("cannot open missing/log"), "{err}");
        Ok(())
    });
}
