//! Runs the cases of the program `reports`, each in a process of its own.

use std::process::Command;
use std::time::Duration;

use oarlock_tests::{Process, scenario};

#[test]
fn the_situations_that_others_have_reported_hold() {
    scenario("reports", |scratch| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_reports"));
        command.env("TMPDIR", scratch.path());
        let mut process =
            Process::spawn("reports", &mut command, &scratch.path().join("reports.log"))?;

        let end = process.wait(Duration::from_mins(2))?;
        if end.success() { Ok(()) } else { Err(process.failure("failed")) }
    });
}
