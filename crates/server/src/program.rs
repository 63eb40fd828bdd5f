//! The program: its arguments, its log and its subcommands.

use std::{backtrace::Backtrace, ffi::OsString, path::Path, process::ExitCode, sync::Arc, thread};

use log::Level;
use oarlock_etcd_api::API_VERSION;
use oarlock_etcd_config::{
    CliError, Logger, Parsed, SnapshotTool, Tool, WalTool, member_dir, parse, print_stderr,
};

use crate::{
    exit::{Failure, Kind},
    serve,
    tools::{self, AboveProgress, print},
};

/// Runs the program: parses the command line and the environment, and then serves, or runs a subcommand.
///
/// The exit code is 0 after a requested stop, and otherwise one of BSD's `sysexits`. The last line on stderr is then a
/// JSON object with the code, the error and, if known, the file, the offset and what to do.
pub fn main() -> ExitCode {
    let args = std::env::args_os().map(OsString::into_string).collect::<Result<Vec<_>, _>>();
    let Ok(args) = args else {
        return Failure::new(Kind::Usage, "an argument is not UTF-8").report();
    };

    let name = args.first().and_then(|program| Path::new(program).file_name());
    let is_named_etcd = name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"etcd"));
    let parsed = match parse(args, variables()) {
        Ok(parsed) => parsed,
        Err(error) if error.is_version() && is_named_etcd => {
            // Installers read the version of the API from the first line, as from etcd's.
            let own = env!("CARGO_PKG_VERSION");
            drop(print(&format!("etcd Version: {API_VERSION}\noarlock Version: {own}\n")));
            return ExitCode::SUCCESS;
        }
        Err(CliError::Clap(error)) if !error.use_stderr() => {
            drop(error.print()); // help or version; a closed output is no error
            return ExitCode::SUCCESS;
        }
        Err(error) => return Failure::from(error).report(),
    };

    let is_log_plain = match Logger::new(&parsed.cli) {
        Ok(logger) => install(logger),
        Err(error) => return with_sources(error.into(), &parsed).report(),
    };

    if let Err(error) = survive_file_size_limit() {
        log::warn!(
            "reaching the limit on the size of files would end this process without a message: {error}"
        );
    }
    // An ignored setting may be one that was meant to protect the data.
    let level = if log::log_enabled!(Level::Warn) { Level::Warn } else { Level::Error };
    for warning in &parsed.warnings {
        log::log!(level, "{warning}");
    }

    match run(&parsed) {
        Ok(code) => {
            log::logger().flush();
            code
        }
        Err(failure) if is_log_plain => failure.report(),
        Err(failure) => {
            log::error!("{}", failure.text());
            failure.with_text("").report()
        }
    }
}

/// Serves, or runs the subcommand.
fn run(parsed: &Parsed) -> Result<ExitCode, Failure> {
    match &parsed.cli.tool {
        None => run_member(parsed)?,
        Some(Tool::CheckConfig) => check_config(parsed)?,
        Some(Tool::Manual(tool)) => print(&tool.text())?,
        Some(Tool::Rescue(flags)) => tools::rescue(flags)
            .map_err(|failure| failure.within(&member_dir(&flags.data_dir).join("wal")))?,
        Some(Tool::Snapshot(SnapshotTool::Save(flags))) => tools::save(flags)?,
        Some(Tool::Snapshot(SnapshotTool::Export(flags))) => tools::export(flags)?,
        Some(Tool::Snapshot(SnapshotTool::Status(flags))) => tools::status(flags)?,
        Some(Tool::Snapshot(SnapshotTool::Restore(flags))) => tools::restore(flags)?,
        Some(Tool::Wal(WalTool::Dump(flags))) => tools::dump(flags)?,
        Some(Tool::Wal(WalTool::Verify(flags))) => return tools::verify(flags),
        Some(Tool::Wal(WalTool::Repair(flags))) => return tools::repair(flags),
    }
    Ok(ExitCode::SUCCESS)
}

fn run_member(parsed: &Parsed) -> Result<(), Failure> {
    let config = parsed.config()?;
    serve::run(&config)
        .map_err(|failure| failure.within(&config.member_dir().join("wal")))
        .map_err(|failure| with_sources(failure, parsed))
}

/// Adds the variables, or the lines of the configuration file, that set the flags which `failure` names.
fn with_sources(failure: Failure, parsed: &Parsed) -> Failure {
    let sources = parsed.sources(failure.text());
    failure.append(&sources)
}

/// Installs the logger, and returns whether it writes text to stderr. If not, panics go to the log too. In
/// neither case does a blocked output hold up a thread that has panicked.
fn install(logger: Logger) -> bool {
    let is_plain = logger.is_plain();
    log::set_max_level(logger.max_level());
    let is_installed = log::set_boxed_logger(Box::new(AboveProgress(logger))).is_ok();
    std::panic::set_hook(Box::new(move |panic| {
        let stacktrace = Backtrace::capture();
        if is_installed && !is_plain {
            log::error!(stacktrace:%; "{panic}");
        } else {
            print_stderr(&format!(
                "thread {:?} {panic}\n{stacktrace}\n",
                thread::current().name().unwrap_or_default()
            ));
        }
    }));
    is_plain
}

/// Makes the checks of a start that need no port and write nothing, and prints the settings.
fn check_config(parsed: &Parsed) -> Result<(), Failure> {
    let config = parsed.config()?;
    serve::check(&config).map_err(|failure| with_sources(failure, parsed))?;
    print(&parsed.check(&config)?)
}

/// Ignores SIGXFSZ, so that a write beyond `ulimit -f` fails with EFBIG and is reported like any other lack of space.
/// The signal would end the process.
fn survive_file_size_limit() -> std::io::Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default()).map(drop)
}

/// The environment variables that are valid text. No flag has another value.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}
