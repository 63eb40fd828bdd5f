//! The program: its arguments, its log and its subcommands.

use std::{process::ExitCode, sync::Arc};

use oarlock_etcd_config::{CliError, Config, SnapshotTool, Tool, WalTool, member_dir, parse};

use crate::{
    exit::{Failure, Kind},
    serve, tools,
};

/// Runs the program: parses the command line and the environment, and then serves, or runs a subcommand.
///
/// The exit code is 0 after a requested stop, and otherwise one of BSD's `sysexits`. The last line on stderr is then a
/// JSON object with the code, the error and, if known, the file, the offset and what to do.
pub fn main() -> ExitCode {
    if let Err(failure) = check_line_ends() {
        return failure.report();
    }
    let parsed = match parse(std::env::args(), variables()) {
        Ok(parsed) => parsed,
        Err(CliError::Clap(error)) if !error.use_stderr() => {
            drop(error.print()); // help or version; a closed output is no error
            return ExitCode::SUCCESS;
        }
        Err(error) => return Failure::from(error).report(),
    };
    init_log(
        &parsed.cli.serve.log_level,
        parsed.cli.serve.given.iter().any(|flag| flag == "log-level"),
    );
    if let Err(error) = survive_file_size_limit() {
        log::warn!(
            "reaching the limit on the size of files would end this process without a message: {error}"
        );
    }
    for warning in &parsed.warnings {
        log::warn!("{warning}");
    }
    let done = |()| ExitCode::SUCCESS;
    let result = match &parsed.cli.tool {
        None => Config::new(&parsed.cli.serve)
            .map_err(Failure::from)
            .and_then(|config| {
                serve::run(&config)
                    .map_err(|failure| failure.within(&config.member_dir().join("wal")))
            })
            .map(done),
        Some(Tool::Rescue(flags)) => tools::rescue(flags)
            .map(done)
            .map_err(|failure| failure.within(&member_dir(&flags.data_dir).join("wal"))),
        Some(Tool::Snapshot(SnapshotTool::Save(flags))) => tools::save(flags).map(done),
        Some(Tool::Snapshot(SnapshotTool::Status(flags))) => tools::status(flags).map(done),
        Some(Tool::Snapshot(SnapshotTool::Restore(flags))) => tools::restore(flags).map(done),
        Some(Tool::Wal(WalTool::Dump(flags))) => tools::dump(flags).map(done),
        Some(Tool::Wal(WalTool::Verify(flags))) => tools::verify(flags),
        Some(Tool::Wal(WalTool::Repair(flags))) => tools::repair(flags),
    };
    result.unwrap_or_else(|failure| failure.report())
}

/// Ignores SIGXFSZ, so that a write beyond `ulimit -f` fails with EFBIG and is reported like any other lack of space.
/// The signal would end the process.
fn survive_file_size_limit() -> std::io::Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default()).map(drop)
}

/// Refuses flags and variables from a file with Windows line ends. `--data-dir` would name another directory than the
/// same line in a corrected file, and the member would seem to have lost its data.
fn check_line_ends() -> Result<(), Failure> {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    if words.first().is_none_or(|word| word.starts_with('-')) {
        let flags = variables().filter(|(name, _)| name.starts_with("ETCD_"));
        words.extend(flags.map(|(name, value)| format!("{name}={value}")));
    }
    let Some(word) = words.iter().find(|word| word.ends_with('\r')) else { return Ok(()) };
    // The words of `snapshot save` may be a password.
    let is_secret = words.starts_with(&["snapshot".into(), "save".into()]);
    let word = if is_secret { "an argument".to_owned() } else { format!("{word:?}") };
    Err(Failure::new(Kind::Usage, format_args!("{word} ends with a carriage return")).help(
        "the script or environment file has Windows line ends: save it with Unix ones, as by sed -i 's/\\r$//' FILE. \
         Rename a data directory whose name has got a carriage return, or its data will be missing",
    ))
}

/// The environment variables that are valid text. No flag has another value.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Logs to stderr. `--log-level` overrides `RUST_LOG`, which overrides the default of the flag.
fn init_log(level: &str, given: bool) {
    let mut builder = log_filters(level);
    if !given {
        builder.parse_default_env();
    }
    builder.format_timestamp_millis().init();
}

/// What is logged at this `--log-level`.
fn log_filters(level: &str) -> env_logger::Builder {
    let mut builder = env_logger::Builder::new();
    // rustls warns at each connection of a client that sends an IP address as the server's name, as gRPC for JavaScript
    // does. The server itself logs why a connection is refused.
    builder.filter_module("rustls", log::LevelFilter::Error);
    // etcd has three levels above "error". oarlock logs nothing there.
    let above_error = ["dpanic", "panic", "fatal"].contains(&level);
    builder.parse_filters(if above_error { "error" } else { level });
    builder
}

#[cfg(test)]
mod tests {
    use log::{Level, Log, Metadata};

    #[test]
    fn warnings_of_the_tls_library_are_logged_only_on_request() {
        let logs = |filters: &str, target: &str| {
            let warning = Metadata::builder().level(Level::Warn).target(target).build();
            super::log_filters(filters).build().enabled(&warning)
        };
        assert!(logs("info", "oarlock_server::tls::refusals"));
        assert!(!logs("info", "rustls::msgs::handshake"));
        assert!(logs("info,rustls=warn", "rustls::msgs::handshake"));
    }
}
