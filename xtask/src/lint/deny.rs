//! Checks the licences, advisories and sources of all dependencies against `deny.toml`.

use super::Report;
use crate::sh;
use std::path::Path;

pub(super) fn deny(root: &Path) -> Report {
    let mut report = Report::default();
    if sh::find("cargo-deny").is_some() {
        report.check(sh::capture(sh::cargo(root).args(["deny", "--workspace", "check"])));
    } else {
        report.skip("cargo-deny: not installed (licences and advisories were not checked)");
    }
    report
}
