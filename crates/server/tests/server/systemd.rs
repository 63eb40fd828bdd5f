//! The unit that the project ships.

use std::{fs, process::Command};

use oarlock_tests::{require, scenario};

const UNIT: &str = include_str!("../../../../docs/deploy/oarlock.service");

#[test]
fn systemd_finds_no_fault_in_the_unit_and_little_exposure() {
    let Some(analyze) = require("systemd-analyze") else { return };
    scenario("unit", |scratch| {
        let unit = scratch.path().join("oarlock.service");
        fs::write(&unit, UNIT.replace("/usr/local/bin/oarlock", env!("CARGO_BIN_EXE_oarlock")))?;
        // An exposure below 2.0 of 10.
        for words in [&["verify", "--man=no"][..], &["security", "--offline=yes", "--threshold=20"]]
        {
            let output = Command::new(&analyze).args(words).arg(&unit).output()?;
            let complaints = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && !complaints.contains("oarlock"), "{output:?}");
        }
        Ok(())
    });
}
