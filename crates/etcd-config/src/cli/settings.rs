//! Flags with their sources. The command line, the environment and the file all become such a list.

use std::{fmt, path::PathBuf};

use clap::{Arg, Command};

/// A flag with its value, as on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The name, or an older one, without dashes.
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) source: Source,
}

/// Where a setting stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    CommandLine,
    Variable(String),
    File { path: PathBuf, line: usize },
}

/// How a setting says where a member's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// It names the data directory, or that of the log.
    Directory,
    /// It names the member, and so its default directory.
    Name,
}

impl Place {
    /// The kind of the flag or key `name`, however its words are joined.
    pub(crate) fn of(name: &str) -> Option<Self> {
        match name.replace(['-', '_'], "").as_str() {
            "datadir" | "waldir" => Some(Self::Directory),
            "name" => Some(Self::Name),
            _ => None,
        }
    }
}

impl Setting {
    /// How a message names the setting. The value is left out, since it may be a secret.
    pub(crate) fn spelled(&self) -> String {
        match &self.source {
            Source::CommandLine => format!("--{}", self.name),
            Source::Variable(variable) => variable.clone(),
            Source::File { .. } => format!("{} ({})", self.name, self.source),
        }
    }

    /// The word of a command line that means the same.
    pub(crate) fn word(&self) -> String {
        format!("--{}={}", self.name, self.value)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CommandLine => f.write_str("command line"),
            Self::Variable(variable) => f.write_str(variable),
            Self::File { path, line } => write!(f, "{}, line {line}", path.display()),
        }
    }
}

/// Whether `name` is the name of this flag, or an alias.
pub(crate) fn has_name(arg: &Arg, name: &str) -> bool {
    let aliases = arg.get_all_aliases().unwrap_or_default();
    arg.get_long().into_iter().chain(aliases).any(|known| known == name)
}

/// A flag of the server, by its name or an alias.
pub(crate) fn own_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| has_name(arg, name))
}
