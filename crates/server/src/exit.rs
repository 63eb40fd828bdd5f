//! How the process ends: exit codes after BSD's `sysexits`, and a last line for machines.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use oarlock_admission::setup::DataFault;
use oarlock_etcd_config::print_stderr;
use oarlock_raftnode::chain::{Chain, causes};
use serde::Serialize;

/// The cause of a failure, which decides the exit code of `oarlock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// The flags are wrong, or contradict the data (64, `EX_USAGE`).
    Usage,
    /// The data on disk is damaged (65, `EX_DATAERR`).
    Damaged,
    /// A bug (70, `EX_SOFTWARE`).
    Internal,
    /// The disk or the network failed (74, `EX_IOERR`).
    Io,
    /// Another process uses a file or a port (75, `EX_TEMPFAIL`). Trying again can help.
    InUse,
    /// The cluster does not accept the member: it was removed, belongs to another cluster, or is unknown (78,
    /// `EX_CONFIG`).
    NotMember,
}

impl Kind {
    const fn code(self) -> u8 {
        match self {
            Self::Usage => 64,
            Self::Damaged => 65,
            Self::Internal => 70,
            Self::Io => 74,
            Self::InUse => 75,
            Self::NotMember => 78,
        }
    }
}

/// Why the process ends without a request to stop.
#[derive(Debug)]
pub(crate) struct Failure {
    kind: Kind,
    error: String,
    /// The text for people, if it is not the error and the help.
    words: Option<String>,
    help: Option<String>,
    file: Option<PathBuf>,
    offset: Option<u64>,
    /// What is wrong with the member's own data, if `--self-repair` may apply.
    pub(crate) fault: Option<DataFault>,
    /// Whether the operating system has denied access.
    pub(crate) is_denied: bool,
    /// Whether a file of the open log was deleted, moved or replaced.
    pub(crate) is_displaced: bool,
}

impl Failure {
    /// A failure with the text of an error.
    pub(crate) fn new(kind: Kind, error: impl fmt::Display) -> Self {
        Self {
            kind,
            error: error.to_string(),
            words: None,
            help: None,
            file: None,
            offset: None,
            fault: None,
            is_denied: false,
            is_displaced: false,
        }
    }

    /// A failure with the text of an error and its sources, separated by colons. A source that the text before contains
    /// already is left out.
    pub(crate) fn from_error(kind: Kind, error: &(dyn std::error::Error + 'static)) -> Self {
        Self::new(kind, Chain(error)).caused_by(error)
    }

    /// Notes whether `error` comes from a denial of access. The text stays as it is.
    pub(crate) fn caused_by(mut self, error: &(dyn std::error::Error + 'static)) -> Self {
        let mut io_errors = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
        self.is_denied |= io_errors.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
        self
    }

    /// Puts a description of the failed operation in front of the error.
    pub(crate) fn context(mut self, doing: impl fmt::Display) -> Self {
        self.error = format!("{doing}: {}", self.error);
        self
    }

    /// Puts `text` behind the error.
    pub(crate) fn append(mut self, text: &str) -> Self {
        self.error += text;
        self
    }

    /// Replaces the text for people. Machines still get error and help.
    pub(crate) fn with_text(mut self, words: impl Into<String>) -> Self {
        self.words = Some(words.into());
        self
    }

    /// Adds what to do next.
    pub(crate) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Adds the file and the offset of the damage.
    pub(crate) fn at(mut self, file: impl Into<PathBuf>, offset: Option<u64>) -> Self {
        self.file = Some(file.into());
        self.offset = offset;
        self
    }

    /// Adds the directory to a file that was named without one.
    pub(crate) fn within(mut self, dir: &Path) -> Self {
        if self.offset.is_some()
            && let Some(file) = &mut self.file
            && file.parent() == Some(Path::new(""))
        {
            *file = dir.join(&file);
        }
        self
    }

    /// Says whether `--self-repair` applies.
    pub(crate) fn repairable(mut self, is_repairable: bool) -> Self {
        self.fault = is_repairable.then_some(DataFault::Damaged);
        self
    }

    /// The error's text.
    pub(crate) fn text(&self) -> &str {
        &self.error
    }

    /// What to do next.
    pub(crate) fn help_text(&self) -> Option<&str> {
        self.help.as_deref()
    }

    /// The file and the offset of the damage.
    #[cfg(test)]
    pub(crate) fn location(&self) -> (Option<&std::path::Path>, Option<u64>) {
        (self.file.as_deref(), self.offset)
    }

    /// The cause.
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Reports the failure on stderr, with a last line for machines, and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        #[derive(Serialize)]
        struct LastLine<'a> {
            exit: u8,
            kind: Kind,
            error: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            file: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            offset: Option<u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            help: Option<&'a str>,
        }

        let exit = self.kind.code();
        let line = LastLine {
            exit,
            kind: self.kind,
            error: &self.error,
            file: self.file.as_ref().map(|file| file.display().to_string()),
            offset: self.offset,
            help: self.help.as_deref(),
        };
        let json = serde_json::to_string(&line).unwrap_or_else(|_| format!("{{\"exit\":{exit}}}"));

        print_stderr(&format!("{}{json}\n", self.text_for_people()));
        log::logger().flush();
        ExitCode::from(exit)
    }

    fn text_for_people(&self) -> String {
        if let Some(words) = &self.words {
            return words.clone();
        }
        let help = self.help.as_ref().map(|help| format!("  what to do: {help}\n"));
        format!("oarlock: {}\n{}", self.error, help.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_sysexits() {
        let kinds =
            [Kind::Usage, Kind::Damaged, Kind::Internal, Kind::Io, Kind::InUse, Kind::NotMember];
        assert_eq!(kinds.map(Kind::code), [64, 65, 70, 74, 75, 78]);
    }
}
