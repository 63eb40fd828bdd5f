//! `oarlock snapshot status`, with the output of `etcdutl snapshot status`.

use oarlock_etcd_config::{Form, StatusFlags};
use oarlock_kv::backup::{self, Checksum, Status};
use serde::Serialize;

use super::{BackupFile, refused};
use crate::{
    exit::Failure,
    tools::{print, print_json},
};

/// The names and the order are etcd's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Fields<'a> {
    hash: u32,
    revision: i64,
    total_key: u64,
    total_size: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    version: &'a str,
}

/// Checks a backup, and prints what it holds.
///
/// # Errors
/// The file cannot be read, or is damaged or no backup.
pub(crate) fn status(flags: &StatusFlags) -> Result<(), Failure> {
    let file = BackupFile::open(&flags.file)?;
    let status = backup::status(&file.with_progress(Checksum::Required));
    let status = status.map_err(|error| refused(&error, &flags.file))?;
    if !status.has_checksum {
        log::warn!(
            "{} has no checksum, so it may be damaged: only a database copied from the data directory of a stopped \
             etcd has none",
            flags.file.display()
        );
    }

    let version = status.version.as_deref().unwrap_or_default();
    match flags.write_out {
        Form::Simple => print(&format!("{}\n", row(&status, version).join(", "))),
        Form::Table => print(&table(&row(&status, version))),
        Form::Json => print_json(&Fields {
            hash: status.hash,
            revision: status.revision,
            total_key: status.total_keys,
            total_size: status.total_size,
            version,
        }),
    }
}

/// The values in the order of [`TITLES`]. etcd writes a version since 3.6; before, its tools print four values.
fn row(status: &Status, version: &str) -> Vec<String> {
    let mut row = vec![
        format!("{:x}", status.hash),
        status.revision.to_string(),
        status.total_keys.to_string(),
        size(status.total_size),
    ];
    if !version.is_empty() {
        row.push(version.to_owned());
    }
    row
}

const TITLES: [&str; 5] = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

/// A table as etcd's tools draw it: titles in the middle, values on the right.
fn table(row: &[String]) -> String {
    let mut lines = Vec::new();
    let mut titles = Vec::new();
    let mut values = Vec::new();
    for (title, value) in TITLES.iter().zip(row) {
        let width = title.len().max(value.len());
        lines.push("-".repeat(width + 2));
        titles.push(format!(" {title:^width$} ")); // an odd space goes to the right
        values.push(format!(" {value:>width$} "));
    }

    let line = lines.join("+");
    format!("+{line}+\n|{}|\n+{line}+\n|{}|\n+{line}+\n", titles.join("|"), values.join("|"))
}

/// A size as etcd's tools print it: powers of 1000, with a decimal place below ten.
fn size(bytes: u64) -> String {
    let mut unit = 0;
    let mut rest = bytes as f64;
    while rest >= 1000.0 && unit < UNITS.len() - 1 {
        unit += 1;
        rest /= 1000.0;
    }

    let rounded = (rest * 10.0).round() / 10.0;
    let places = usize::from(unit > 0 && rounded < 10.0);
    format!("{rounded:.places$} {}", UNITS[unit])
}

const UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];

#[cfg(test)]
mod tests {
    use super::*;

    /// One hash in sixteen has seven digits. The line is etcdctl 3.4's.
    #[test]
    fn a_title_that_cannot_be_centred_stands_as_in_etcdctl() {
        let table = table(&["fbfdd4f", "11", "15", "16 kB"].map(str::to_owned));
        assert_eq!(table.lines().nth(1), Some("|  HASH   | REVISION | TOTAL KEYS | TOTAL SIZE |"));
    }

    /// Sizes as `humanize.Bytes` prints them, which etcd uses.
    #[test]
    fn sizes_are_printed_as_by_etcd() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20_480, "20 kB"),
            (2_150_000, "2.2 MB"),
            (16_805_888, "17 MB"),
            (8_000_000_000, "8.0 GB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
