//! What the settings come to, and where each of them stands.

use std::time::SystemTime;

use clap::{Arg, CommandFactory};

use crate::{
    cli::{
        Cli, Parsed,
        settings::{Setting, Source, has_name},
    },
    config::{Config, DEFAULT_CLUSTER, ListenUrl},
    data_dir,
    error::ConfigError,
    overruled, wal_dir,
};

impl Parsed {
    /// Checks the flags of the server.
    ///
    /// # Errors
    /// Those of [`Config::new`], with the [sources](Self::sources) of the flags that they name. Also if the member
    /// would begin empty, while a setting without effect names a directory with data.
    pub fn config(&self) -> Result<Config, ConfigError> {
        let config = Config::new(&self.cli.serve).map_err(|error| self.with_sources(error))?;
        overruled::check(&config, &self.cli.serve)?;
        Ok(config)
    }

    /// Checks the certificates of `config`, and for a member without data its place in the initial cluster. Returns a
    /// line for each flag, with its value and source, and a comment with the dates of each certificate. Writes nothing,
    /// and resolves only names that a start would.
    ///
    /// # Errors
    /// A start would fail for that reason.
    pub fn check(&self, config: &Config) -> Result<String, ConfigError> {
        let config = config.for_start();
        let dates = certificate_dates(&config).map_err(|error| self.with_sources(error))?;
        let config = &checked(config).map_err(|error| self.with_sources(error))?;
        let flags: String =
            Cli::command().get_arguments().map(|arg| self.describe(arg, config)).collect();
        Ok(flags + &dates)
    }

    fn describe(&self, arg: &Arg, config: &Config) -> String {
        let name = arg.get_long().unwrap_or_default();

        let given = self.settings.iter().filter(|setting| has_name(arg, &setting.name));
        let mut lines =
            given.map(|setting| line(name, &setting.value, &setting.source, config)).peekable();
        if lines.peek().is_none() {
            return line(name, &default_value(arg, config), &"default", config);
        }

        // All lists of gates count, but only the last value of another flag.
        if name == "feature-gates" { lines.collect() } else { lines.last().unwrap_or_default() }
    }

    fn with_sources(&self, mut error: ConfigError) -> ConfigError {
        error.message += &self.sources(&error.message);
        error
    }

    /// The text to append to an error's `message`: the variable, or the line of the configuration file, that sets each
    /// flag which the message names.
    pub fn sources(&self, message: &str) -> String {
        let words = message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let flags: Vec<_> = words.filter_map(|word| word.strip_prefix("--")).collect();

        let mut text = String::new();
        for arg in Cli::command().get_arguments() {
            let Some(flag) = flags.iter().find(|flag| has_name(arg, flag)) else { continue };
            let last = self.settings.iter().rfind(|setting| has_name(arg, &setting.name));
            let Some(Setting { name, source, .. }) = last else { continue };
            match source {
                Source::CommandLine => {}
                Source::Variable(_) => text += &format!("; --{flag} is set by {source}"),
                Source::File { .. } => text += &format!("; {name} is in {source}"),
            }
        }
        text
    }
}

impl Config {
    /// Whether the member has a log, or a database of etcd's to import. A directory `member` alone is no data: it may
    /// be a mount point. A directory that cannot be listed counts as data, and is left to the start.
    pub fn may_have_data(&self) -> bool {
        let log_dir = self.wal_dir.as_ref().map(|dir| wal_dir::log_dir(&self.data_dir, dir));
        log_dir.is_some_and(|dir| wal_dir::has_log(&dir).unwrap_or(true))
            || data_dir::may_have_log(&self.member_dir())
            || data_dir::database(&self.data_dir).is_file()
    }
}

/// Checks the certificates of both ports, and returns a comment for each.
fn certificate_dates(config: &Config) -> Result<String, ConfigError> {
    let mut lines = String::new();
    for (port, certificates) in
        [("clients", &config.client_certificates), ("peers", &config.peer_certificates)]
    {
        let Some(certificates) = certificates else { continue };
        for validity in certificates.check()? {
            let advice = if validity.needs_renewal(SystemTime::now()) { ": renew it" } else { "" };
            lines += &format!("# for {port}, {validity}{advice}\n");
        }
    }
    Ok(lines)
}

/// The configuration with which the member would start.
fn checked(config: Config) -> Result<Config, ConfigError> {
    if config.discovery.is_some() || config.may_have_data() {
        return Ok(config);
    }

    let config = config.with_listed_urls()?;
    config.check_can_dial()?;
    Ok(config)
}

fn joined(urls: &[ListenUrl]) -> String {
    urls.iter().map(|listen| listen.url.as_str()).collect::<Vec<_>>().join(",")
}

/// The line that shows the flag `name` with its value, and where that comes from.
fn line(name: &str, value: &str, source: &dyn std::fmt::Display, config: &Config) -> String {
    let value = match name {
        "auth-token" => without_keys(value),
        "max-request-bytes" => config.max_request_bytes.to_string(),
        "listen-peer-urls" => joined(&config.listen_peer),
        "listen-client-urls" => joined(&config.listen_client),
        "listen-client-http-urls" => joined(&config.listen_client_http),
        "listen-metrics-urls" => joined(&config.listen_metrics),
        "initial-advertise-peer-urls" => config.advertise_peer.join(","),
        "advertise-client-urls" => config.advertise_client.join(","),
        "initial-cluster" if value == DEFAULT_CLUSTER => sole_founder(config),
        _ => value.to_owned(),
    };

    let is_plain = !value.contains(|c: char| c.is_whitespace() || c.is_control());
    let value = if is_plain { value } else { format!("{value:?}") };
    format!("{:<59} # {source}\n", format!("--{name}={value}"))
}

/// The value of a flag that is not given. Some depend on other flags.
fn default_value(arg: &Arg, config: &Config) -> String {
    match arg.get_long().unwrap_or_default() {
        "data-dir" => config.data_dir.display().to_string(),
        "snapshot-catchup-entries" => config.snapshot_catchup.to_string(),
        "enable-lease-checkpoint" => config.lease_checkpoints.to_string(),
        "log-format" if config.is_log_json => "json".to_owned(),
        "initial-cluster" => sole_founder(config),
        _ => arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect(),
    }
}

/// The list of a member whose flags name no other.
fn sole_founder(config: &Config) -> String {
    let own = config.initial_cluster.iter().flat_map(|(_, urls)| urls);
    own.map(|url| format!("{}={url}", config.name)).collect::<Vec<_>>().join(",")
}

/// The value of `--auth-token` without anything that may be a secret, given by mistake in place of a file.
fn without_keys(value: &str) -> String {
    let options = value.split(',').map(|option| match option.split_once('=') {
        None | Some(("sign-method" | "ttl", _)) => option.to_owned(),
        Some((name, _)) => format!("{name}=(hidden)"),
    });
    options.collect::<Vec<_>>().join(",")
}
