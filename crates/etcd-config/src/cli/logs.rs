//! The flags for the log.

use clap::Args;

use super::LOGGING;

/// The flags for the log. [`Logger::new`](crate::Logger::new) reads them, and `--log-level`.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = LOGGING)]
pub(crate) struct LogFlags {
    /// "json" or "console" for lines as etcd writes them, or "text" [default: text, or json with --logger=zap].
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log_format: Option<String>,
    /// With "zap", the default of --log-format is json.
    #[arg(long, value_name = "NAME")]
    pub(crate) logger: Option<String>,
    /// Where the log goes, separated by commas: stderr ("default"), stdout, systemd/journal, or files to append to.
    #[arg(long, value_name = "OUTPUTS", default_value = "default", alias = "log-output")]
    pub(crate) log_outputs: String,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
    Console,
}

impl LogFlags {
    /// The format that `--log-format` names, if it names one.
    fn named_format(&self) -> Option<Format> {
        match self.log_format.as_deref()?.to_lowercase().as_str() {
            "text" => Some(Format::Text),
            "json" => Some(Format::Json),
            "console" => Some(Format::Console),
            _ => None,
        }
    }

    fn is_zap(&self) -> bool {
        self.logger.as_deref().is_some_and(|logger| logger.eq_ignore_ascii_case("zap"))
    }

    pub(crate) fn format(&self) -> Format {
        self.named_format().unwrap_or(if self.is_zap() { Format::Json } else { Format::Text })
    }

    /// Names the values that mean nothing. They are not errors, since released versions started with any.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let format = self.log_format.as_ref().filter(|_| self.named_format().is_none());
        let logger = self.logger.as_ref().filter(|_| !self.is_zap());
        [("--log-format", format, "json, console or text"), ("--logger", logger, "zap")]
            .into_iter()
            .filter_map(|(flag, value, known)| {
                let value = value.filter(|value| !value.is_empty())?;
                Some(format!("{flag}={value:?} has no effect: {known} is expected"))
            })
    }
}
