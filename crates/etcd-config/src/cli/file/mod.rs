//! Translates etcd's configuration file into flags, which are then checked like those of the command line.
//!
//! Sources: the `json` tags of `Config`, `configJSON` and `securityConfig` in etcd's `server/embed/config.go`.

use std::{
    any::TypeId,
    error::Error,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Arg, Command};

use super::{
    demand::is_demand,
    etcd_flags, go,
    settings::{Place, Setting, Source, has_name, own_flag},
};

mod pasted;
mod yaml;
use yaml::{Cause, Entry, Fault, MAX_BYTES, Node};

#[cfg(test)]
mod tests;

const CLIENT_TLS: &str = "client-transport-security";
const PEER_TLS: &str = "peer-transport-security";

/// The section, the key in it, and the flag that it stands for.
const NESTED: &[(&str, &str, &str)] = &[
    (CLIENT_TLS, "cert-file", "cert-file"),
    (CLIENT_TLS, "key-file", "key-file"),
    (CLIENT_TLS, "client-cert-file", "client-cert-file"),
    (CLIENT_TLS, "client-key-file", "client-key-file"),
    (CLIENT_TLS, "client-cert-auth", "client-cert-auth"),
    (CLIENT_TLS, "trusted-ca-file", "trusted-ca-file"),
    (CLIENT_TLS, "auto-tls", "auto-tls"),
    (CLIENT_TLS, "allowed-cn", "client-cert-allowed-cn"),
    (CLIENT_TLS, "allowed-hostname", "client-cert-allowed-hostname"),
    (PEER_TLS, "cert-file", "peer-cert-file"),
    (PEER_TLS, "key-file", "peer-key-file"),
    (PEER_TLS, "client-cert-file", "peer-client-cert-file"),
    (PEER_TLS, "client-key-file", "peer-client-key-file"),
    (PEER_TLS, "client-cert-auth", "peer-client-cert-auth"),
    (PEER_TLS, "trusted-ca-file", "peer-trusted-ca-file"),
    (PEER_TLS, "auto-tls", "peer-auto-tls"),
    (PEER_TLS, "allowed-cn", "peer-cert-allowed-cn"),
    (PEER_TLS, "allowed-hostname", "peer-cert-allowed-hostname"),
    (PEER_TLS, "skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options", "reuse-port", "socket-reuse-port"),
    ("socket-options", "reuse-address", "socket-reuse-address"),
    ("discovery-config", "endpoints", "discovery-endpoints"),
    ("discovery-config", "token", "discovery-token"),
];

/// Keys whose 0 means the default. Programs that write out etcd's whole structure leave them so.
const ZERO_IS_DEFAULT: [&str; 2] = ["snapshot-count", "self-signed-cert-validity"];

/// The most warnings about one file. Another program's file has thousands of unknown keys.
const MAX_WARNINGS: usize = 50;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("cannot read the configuration file {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("the configuration file {} has more than {} bytes", .0.display(), MAX_BYTES)]
    TooLarge(PathBuf),
    #[error("{}, {}", .0.display(), .1)]
    Content(PathBuf, Fault),
}

/// What a file says.
pub(super) struct Content {
    pub(super) settings: Vec<Setting>,
    /// Warnings about its keys.
    pub(super) warnings: Vec<String>,
    /// The first key that demands client certificates, also one that has no effect where it stands.
    pub(super) demand: Option<String>,
    /// The keys that say where a member's data is, also those that are repeated or misplaced.
    pub(super) places: Vec<Setting>,
}

/// Reads the file at `path`.
///
/// # Errors
/// The file cannot be read or is beyond a limit, or a line of it is wrong.
pub(super) fn read(command: &Command, path: &Path) -> Result<Content, impl Error + use<>> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes));
    match read {
        Err(error) => return Err(FileError::Read(path.into(), error)),
        Ok(length) if length > MAX_BYTES => return Err(FileError::TooLarge(path.into())),
        Ok(_) => {}
    }

    let mut file =
        Translation { command, path, settings: Vec::new(), count: 0, warnings: Vec::new() };
    let wrong = |fault| FileError::Content(path.into(), fault);
    let entries = yaml::entries(&bytes).map_err(wrong)?;
    entries.iter().try_for_each(|entry| file.top(entry)).map_err(wrong)?;

    if file.settings.is_empty() {
        file.warnings.push(format!("{} has no setting, so all are defaults", path.display()));
    }
    let demand = find_demand(&entries)
        .map(|Entry { key, line, .. }| format!("{key} ({}, line {line})", path.display()));
    let places = find_places(&entries, path);
    Ok(Content { settings: file.settings, warnings: file.warnings, demand, places })
}

/// The keys at any depth that are a [`Place`].
fn find_places(entries: &[Entry], path: &Path) -> Vec<Setting> {
    let mut places = Vec::new();
    for entry in entries {
        if let Node::Map(inner) = &entry.value {
            places.extend(find_places(inner, path));
        } else if Place::of(&entry.key).is_some()
            && let Ok(value) = text(entry)
        {
            let source = Source::File { path: path.into(), line: entry.line };
            places.push(Setting { name: entry.key.clone(), value, source });
        }
    }
    places
}

/// The first demand for client certificates at any depth, but for the section of the peers, however that is spelled.
fn find_demand(entries: &[Entry]) -> Option<&Entry> {
    entries.iter().find_map(|entry| match &entry.value {
        Node::Map(_) if entry.key.starts_with("peer") => None,
        Node::Map(inner) => find_demand(inner),
        _ => {
            let value = text(entry).unwrap_or_else(|fault| fault.to_string()); // an unreadable value is not empty
            is_demand(&entry.key, &boolean(&value)).then_some(entry)
        }
    })
}

struct Translation<'a> {
    command: &'a Command,
    path: &'a Path,
    settings: Vec<Setting>,
    /// Known keys so far, with repeated ones.
    count: usize,
    warnings: Vec<String>,
}

impl Translation<'_> {
    fn warn(&mut self, entry: &Entry, text: &str) {
        if self.warnings.len() < MAX_WARNINGS {
            let Entry { key, line, .. } = entry;
            self.warnings.push(format!("{}, line {line}: {key:?} {text}", self.path.display()));
        }
    }

    fn top(&mut self, entry: &Entry) -> Result<(), Fault> {
        let key = entry.key.as_str();
        if NESTED.iter().any(|(section, ..)| *section == key) {
            return self.section(key, entry);
        }
        if let Some((section, inner, _)) = NESTED.iter().find(|(.., flag)| *flag == key) {
            let text = format!("has no effect here, as in etcd: give it as {inner} in {section}");
            self.warn(entry, &text);
            return Ok(());
        }
        match key {
            "experimental-snapshot-catch-up-entries" => self.set("snapshot-catchup-entries", entry),
            "config-file" => self.set("", entry),
            _ => self.set(key, entry),
        }
    }

    fn section(&mut self, section: &str, entry: &Entry) -> Result<(), Fault> {
        let entries = match &entry.value {
            Node::Null => return Ok(()),
            Node::Map(entries) => entries,
            other => return Err(other.fault_or(shape(entry, "indented keys"))),
        };

        for entry in entries {
            if section == "discovery-config" && entry.key == "client" {
                self.section(section, entry)?;
                continue;
            }
            let known =
                NESTED.iter().find(|(outer, key, _)| *outer == section && *key == entry.key);
            self.set(known.map_or("", |(.., flag)| flag), entry)?;
        }
        Ok(())
    }

    /// Gives the value of `entry` to the flag `name`, if there is such a flag.
    fn set(&mut self, name: &str, entry: &Entry) -> Result<(), Fault> {
        let own = own_flag(self.command, name);
        let is_boolean = match (own, etcd_flags::is_boolean(name)) {
            (Some(arg), _) => arg.get_value_parser().type_id() == TypeId::of::<bool>(),
            (None, Some(is_boolean)) => is_boolean,
            (None, None) => {
                self.warn(entry, "is not a known key, and has no effect");
                return Ok(());
            }
        };

        self.count += 1;
        if self.count > yaml::MAX_SETTINGS {
            return Err(Fault { line: entry.line, cause: Cause::TooMany });
        }

        let text = text(entry)?;
        if text.is_empty() {
            return Ok(());
        }
        self.remove_earlier(name, own, entry);
        if text == "0" && ZERO_IS_DEFAULT.contains(&name) {
            return Ok(());
        }

        let value = match own {
            _ if is_boolean => boolean(&text),
            Some(arg) => self.typed(arg, text, entry),
            None => text,
        };

        let source = Source::File { path: self.path.into(), line: entry.line };
        let setting = Setting { name: name.to_owned(), value, source };
        if own.is_some() {
            self.check(&setting, entry)?;
        }
        self.settings.push(setting);
        Ok(())
    }

    /// Removes the setting that `entry` overrides, with a warning. `own` is the flag `name`, if the server has it.
    fn remove_earlier(&mut self, name: &str, own: Option<&Arg>, entry: &Entry) {
        let earlier = self.settings.iter().position(|other| match own {
            Some(arg) => has_name(arg, &other.name),
            None => other.name == name,
        });
        if let Some(earlier) = earlier {
            let source = self.settings.remove(earlier).source;
            self.warn(entry, &format!("overrides the same setting in {source}"));
        }
    }

    /// Spells a time or a number as the flag takes it.
    fn typed(&mut self, arg: &Arg, text: String, entry: &Entry) -> String {
        let kind = arg.get_value_parser().type_id();
        let numbers =
            [TypeId::of::<u32>(), TypeId::of::<u64>(), TypeId::of::<i64>(), TypeId::of::<usize>()];
        match whole_number(&text) {
            Some(nanos) if kind == TypeId::of::<Duration>() => {
                if (1..1_000_000).contains(&nanos) {
                    self.warn(
                        entry,
                        "is a number of nanoseconds, as in etcd: add a unit, as in 5s",
                    );
                }
                format!("{nanos}ns")
            }
            Some(number) if numbers.iter().any(|id| kind == *id) => number.to_string(),
            _ => text,
        }
    }

    /// Lets the flag's parser judge the value alone, while its line is known.
    fn check(&self, setting: &Setting, entry: &Entry) -> Result<(), Fault> {
        let parsed = self.command.clone().try_get_matches_from(["oarlock", &setting.word()]);
        let Err(error) = parsed else { return Ok(()) };

        let reason = match (error.source(), error.get(clap::error::ContextKind::ValidValue)) {
            (Some(source), _) => source.to_string(),
            (None, Some(valid)) => format!("one of {valid} is expected"),
            (None, None) => error.kind().to_string(),
        };
        let cause = Cause::Value { key: entry.key.clone(), value: setting.value.clone(), reason };
        Err(Fault { line: entry.line, cause })
    }
}

fn shape(entry: &Entry, expected: &'static str) -> Fault {
    Fault { line: entry.line, cause: Cause::Shape { key: entry.key.clone(), expected } }
}

/// The value as one text, with commas between the items of a list, and without the line end of a block scalar.
fn text(entry: &Entry) -> Result<String, Fault> {
    let Node::List(items) = &entry.value else { return scalar(&entry.value, entry) };
    let texts: Result<Vec<_>, _> = items.iter().map(|item| scalar(item, entry)).collect();
    Ok(texts?.join(","))
}

/// The text of `node`, which is the value of `entry` or an item of it.
fn scalar(node: &Node, entry: &Entry) -> Result<String, Fault> {
    match node {
        Node::Null => Ok(String::new()),
        Node::Text(text) => Ok(text.trim_end_matches('\n').to_owned()),
        other => Err(other.fault_or(shape(entry, "a value or a list of values"))),
    }
}

/// Spells the booleans of YAML 1.1, which etcd reads, as Go does.
fn boolean(text: &str) -> String {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => "true".to_owned(),
        "false" | "no" | "n" | "off" => "false".to_owned(),
        _ => text.to_owned(),
    }
}

/// An integer, also in the form `8.589934592e+09` that Helm gives to large ones.
fn whole_number(text: &str) -> Option<i128> {
    // A dot without an exponent may separate thousands: 10.000 is refused, and not read as 10.
    let float = text.parse::<f64>().ok().filter(|_| text.contains(['e', 'E']));
    let float = float.filter(|float| float.fract() == 0.0);
    go::number(text).ok().or(float.map(|float| float as i128))
}
