//! Builds the logger that the flags ask for. The program installs it.

use std::{
    env,
    fs::OpenOptions,
    io::{self, IsTerminal, Write},
    sync::OnceLock,
};

use env_logger::{Target, WriteStyle};
use jiff::Timestamp;
use log::{LevelFilter, Log, Metadata, Record};

use crate::{
    cli::{Cli, ServeFlags, logs::Format},
    error::{ConfigError, ErrorKind, invalid},
};

mod journal;
use journal::Journal;

mod output;
use output::Output;

mod zap;

/// The standard error of a member. A subcommand writes there directly.
static STDERR: OnceLock<Output> = OnceLock::new();

/// Prints a text for the operator to stderr that is no log line. A closed stderr is no error, and in a member a blocked
/// one does not block the caller.
pub fn print_stderr(words: &str) {
    match STDERR.get() {
        Some(output) => output.print(words.as_bytes()),
        None => drop(io::stderr().write_all(words.as_bytes())),
    }
}

/// Writes the lines that `--log-level` selects, in the `--log-format`, to the `--log-outputs`.
#[derive(Debug)]
pub struct Logger {
    /// One for each stream or file.
    outputs: Vec<env_logger::Logger>,
    /// The queues behind those, and behind `stderr`.
    queues: Vec<Output>,
    journal: Option<Journal>,
    /// Filters all lines, and takes those that the journal does not.
    stderr: env_logger::Logger,
    format: Format,
    is_plain: bool,
}

/// etcd's levels above "error". oarlock logs nothing there.
const ABOVE_ERROR: [&str; 3] = ["dpanic", "panic", "fatal"];

impl Logger {
    /// Opens the files of `--log-outputs`. A subcommand logs text to stderr, whatever the flags say.
    ///
    /// # Errors
    /// An output cannot be opened.
    pub fn new(cli: &Cli) -> Result<Self, ConfigError> {
        let flags = &cli.serve;
        check_filter(&flags.log_level)?;
        if cli.tool.is_some() {
            return Ok(Self::plain(flags));
        }

        let mut names: Vec<_> = flags.log.log_outputs.split(',').map(output_name).collect();
        names.sort_unstable();
        names.dedup();
        if names.contains(&"/dev/null") {
            names = vec!["/dev/null"]; // silences the others, as in etcd
        }

        let format = flags.log.format();
        let queued = |queue: &Output, is_terminal| {
            let mut builder = builder(flags, format, is_terminal);
            builder.target(Target::Pipe(Box::new(queue.clone()))).build()
        };
        let stderr = start_queue("stderr", io::stderr())?;
        let stderr = STDERR.get_or_init(|| stderr);

        let mut outputs = Vec::new();
        let mut queues = vec![stderr.clone()];
        let mut journal = None;
        for &name in &names {
            let (queue, is_terminal) = match name {
                "stderr" => {
                    outputs.push(queued(stderr, io::stderr().is_terminal()));
                    continue;
                }
                "systemd/journal" => {
                    let opened = Journal::new(journal::SOCKET);
                    journal = Some(opened.map_err(|error| cannot_open(name, &error))?);
                    continue;
                }
                "stdout" => (start_queue(name, io::stdout())?, io::stdout().is_terminal()),
                path => {
                    let file = OpenOptions::new().create(true).append(true).open(path);
                    (start_queue(name, file.map_err(|error| cannot_open(name, &error))?)?, false)
                }
            };
            outputs.push(queued(&queue, is_terminal));
            queues.push(queue);
        }

        let stderr = queued(stderr, io::stderr().is_terminal());
        let is_plain = format == Format::Text && names == ["stderr"];
        Ok(Self { outputs, queues, journal, stderr, format, is_plain })
    }

    fn plain(flags: &ServeFlags) -> Self {
        let format = Format::Text;
        let direct = || builder(flags, format, io::stderr().is_terminal()).build();
        let outputs = vec![direct()];
        Self {
            outputs,
            queues: Vec::new(),
            journal: None,
            stderr: direct(),
            format,
            is_plain: true,
        }
    }

    /// The most detailed level of which a line may be written, for [`log::set_max_level`].
    pub fn max_level(&self) -> LevelFilter {
        self.stderr.filter()
    }

    /// Whether the log is text on stderr. Otherwise its reader misses what a program prints there.
    pub const fn is_plain(&self) -> bool {
        self.is_plain
    }
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.stderr.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        for output in &self.outputs {
            output.log(record);
        }

        if let Some(journal) = &self.journal
            && self.stderr.matches(record)
        {
            let sent = journal.send(record.level(), &line(self.format, record));
            if sent.is_err() {
                self.stderr.log(record);
            }
        }

        if self.stderr.matches(record) {
            self.queues.iter().for_each(Output::wait);
        }
    }

    /// Waits at most a second for each output.
    fn flush(&self) {
        for queue in &self.queues {
            queue.drain();
        }
    }
}

fn start_queue(name: &str, sink: impl Write + Send + 'static) -> Result<Output, ConfigError> {
    let name = name.to_owned();
    let report = move |count| {
        log::error!(target: "oarlock_server::logs", "{count} log lines were dropped, because {name} was blocked");
    };
    Output::spawn(sink, report).map_err(|error| {
        ConfigError::new(ErrorKind::Io, format_args!("cannot start a thread for the log: {error}"))
    })
}

fn cannot_open(output: &str, error: &io::Error) -> ConfigError {
    invalid(format!("--log-outputs: cannot open {output}: {error}")).at(output)
}

/// Refuses a misspelt level, which would pass for the name of a module, and silence all others.
fn check_filter(filter: &str) -> Result<(), ConfigError> {
    let mut words =
        filter.split('/').take(1).flat_map(|directives| directives.split(',')).map(str::trim);
    match words.find(|word| !word.is_empty() && !word.contains('=') && !is_level_or_module(word)) {
        Some(word) => Err(invalid(format_args!("--log-level: {word:?} is not a level"))
            .help("give debug, info, warn or error")),
        None => Ok(()),
    }
}

fn is_level_or_module(word: &str) -> bool {
    const MODULES: [&str; 9] =
        ["oarlock", "raft", "rustls", "h2", "hyper", "tonic", "tokio", "tower", "axum"];
    word.parse::<LevelFilter>().is_ok()
        || ABOVE_ERROR.contains(&word)
        || MODULES.iter().any(|module| word.starts_with(module))
}

/// An item of `--log-outputs`, with one spelling for each stream.
fn output_name(item: &str) -> &str {
    let item = item.trim();
    match item.to_lowercase().as_str() {
        "" | "default" | "stderr" => "stderr",
        "stdout" => "stdout",
        "systemd/journal" => "systemd/journal",
        _ => item.strip_prefix("file://").unwrap_or(item),
    }
}

/// A line without its end. As text it is for the journal, which has time and level itself.
fn line(format: Format, record: &Record<'_>) -> String {
    match format {
        Format::Text => zap::message(record),
        Format::Json => zap::json(record, Timestamp::now()),
        Format::Console => zap::console(record, Timestamp::now()),
    }
}

/// `--log-level` overrides `RUST_LOG`, which overrides the default of the flag.
fn builder(flags: &ServeFlags, format: Format, is_terminal: bool) -> env_logger::Builder {
    let mut builder = log_filters(&flags.log_level);
    if is_terminal && env::var_os("NO_COLOR").is_none() {
        builder.write_style(WriteStyle::Always); // a queue hides the terminal from env_logger
    }
    if !flags.is_given("log-level") {
        builder.parse_default_env();
    }
    match format {
        Format::Text => builder.format_timestamp_millis(),
        _ => builder.format(move |out, record| writeln!(out, "{}", line(format, record))),
    };
    builder
}

/// What is logged at this `--log-level`.
fn log_filters(level: &str) -> env_logger::Builder {
    let mut builder = env_logger::Builder::new();
    // rustls warns at each connection of a client that sends an IP address as the server's name, as gRPC for JavaScript
    // does. The server itself logs why a connection is refused.
    builder.filter_module("rustls", LevelFilter::Error);
    builder.parse_filters(if ABOVE_ERROR.contains(&level) { "error" } else { level });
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
