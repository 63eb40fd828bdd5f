//! The subcommands of `oarlock`.

use std::io::{self, Write};

use crate::exit::{Failure, Kind};

mod progress;
mod renamed;
mod rescue;
mod snapshot;
mod wal;

pub(crate) use progress::AboveProgress;
pub(crate) use rescue::{rescue, show_forced_plan};
pub(crate) use snapshot::{Import, check_import, export, restore, save, status};
pub(crate) use wal::{dump, repair, verify};

/// Prints a few lines. A closed output is no error.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    check_printed(io::stdout().lock().write_all(text.as_bytes()))
}

/// Turns any error of the output into a failure, except that it is closed.
fn check_printed(printed: io::Result<()>) -> Result<(), Failure> {
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Kind::Io, error).context("cannot print"))
        }
        _ => Ok(()),
    }
}

/// Prints one JSON object in a line.
fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    let json = serde_json::to_string(value).map_err(|error| Failure::new(Kind::Internal, error))?;
    print(&format!("{json}\n"))
}
