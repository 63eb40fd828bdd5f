//! Merges the command line, the environment and the configuration file into one list of flags, and parses that.

use std::{collections::HashSet, path::Path};

use clap::{
    ArgMatches, Command, CommandFactory, FromArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
    parser::ValueSource,
};

use super::{
    CHECK_CONFIG, Cli, ExportFlags, RestoreFlags, SnapshotTool, Tool,
    demand::is_demand,
    etcd_flags, file, gates, go,
    settings::{Place, Setting, Source, has_name, own_flag},
};
use crate::error::{ConfigError, invalid};

/// The prefix of the environment variables for flags, as in etcd.
const ENV_PREFIX: &str = "ETCD_";
/// Variables of etcd with this prefix that belong to no flag.
const NO_FLAGS: [&str; 2] = ["ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH"];
/// The flags that count beside a configuration file. A rescue must not be carried out because --dry-run was ignored,
/// levels never go back, and the flags that a waiting member names have to work as they are typed.
const BESIDE_FILE: [&str; 7] = [
    "max-levels",
    "dry-run",
    "uncommitted-tail",
    "keep-cluster-id",
    "bump-revision",
    "strict-auth-check",
    "bootstrap-with-majority",
];
/// The flags whose empty value is skipped, as in etcd. Others that may be empty give that value its meaning themselves.
const SKIPPED_IF_EMPTY: [&str; 4] =
    ["listen-peer-urls", "listen-client-urls", "initial-advertise-peer-urls", "log-level"];

/// Why the command line is not valid.
#[derive(Debug)]
pub enum CliError {
    /// An error of clap or in the configuration file, or a request for help.
    Clap(clap::Error),
    /// A flag that is given on the command line and in the environment.
    Shadowed {
        /// The name of the variable.
        variable: String,
    },
    /// A boolean whose value is a separate word.
    ValueApart {
        /// The name of the flag, without dashes.
        flag: String,
    },
    /// A flag of etcd's, or its variable, that must not be ignored.
    NotServed {
        /// The flag or variable, as it was spelled.
        flag: String,
        /// What the operator can do instead.
        reason: &'static str,
    },
    /// A flag or variable from a file with Windows line ends.
    CarriageReturn {
        /// The flag or variable in quotes, unless it may be a password.
        word: String,
    },
}

impl CliError {
    /// Whether this is no error, but the request for the program's version.
    pub fn is_version(&self) -> bool {
        matches!(self, Self::Clap(error) if error.kind() == ErrorKind::DisplayVersion)
    }

    /// What is wrong, in one line, and what to do.
    pub fn explain(&self) -> ConfigError {
        match self {
            Self::Clap(error) => {
                let text = error.render().to_string();
                let lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
                invalid(lines.collect::<Vec<_>>().join(" ").trim_start_matches("error: "))
            }
            Self::Shadowed { variable } => invalid(format_args!(
                "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag"
            ))
            .help("either unset the environment variable or leave out the flag"),
            Self::ValueApart { flag } => invalid(format_args!("--{flag} needs = before its value"))
                .help(format!("a boolean takes its value after =, as in --{flag}=false")),
            Self::NotServed { flag, reason } => invalid(format_args!(
                "{flag} is a setting of etcd's that oarlock has not got, and must not ignore"
            ))
            .help(*reason),
            Self::CarriageReturn { word } => invalid(format_args!("{word} ends with a carriage return")).help(
                "the script or environment file has Windows line ends: save it with Unix ones, as by sed -i \
                 's/\\r$//' FILE. Rename a data directory whose name has got a carriage return, or its data will be \
                 missing",
            ),
        }
    }
}

/// Refuses flags and variables from a file with Windows line ends. `--data-dir` would name another directory than the
/// same line in a corrected file, and the member would seem to have lost its data.
fn check_line_ends(args: &[String], env: &[(String, String)]) -> Result<(), CliError> {
    let mut words = args.get(1..).unwrap_or_default().to_vec();
    if words.first().is_none_or(|word| word.starts_with('-') || word == CHECK_CONFIG) {
        let flags = env.iter().filter(|(name, _)| name.starts_with("ETCD_"));
        words.extend(flags.map(|(name, value)| format!("{name}={value}")));
    }
    let Some(word) = words.iter().find(|word| word.ends_with('\r')) else { return Ok(()) };

    // The words of `snapshot save` may be a password.
    let is_secret = words.starts_with(&["snapshot".into(), "save".into()]);
    let word = if is_secret { "an argument".to_owned() } else { format!("{word:?}") };
    Err(CliError::CarriageReturn { word })
}

/// A parsed command line, and warnings about it and the environment.
#[derive(Debug)]
pub struct Parsed {
    /// The flags, with those from the environment or the file.
    pub cli: Cli,
    /// Warnings about flags and variables that have no effect, although the operator may rely on them.
    pub warnings: Vec<String>,
    /// The settings that count.
    pub(crate) settings: Vec<Setting>,
}

/// Parses `args` (beginning with the program's name), the variables of `env` that begin with `ETCD_`, and the
/// configuration file that either names.
///
/// # Errors
/// Any error of clap; a file that cannot be used; etcd's error for a flag that is given both on the command line and in
/// the environment; and flags of etcd's that a server without them must not ignore.
pub fn parse(
    args: impl IntoIterator<Item = String>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Parsed, CliError> {
    let mut args: Vec<String> = args.into_iter().collect();
    let env: Vec<_> = env.into_iter().collect();
    check_line_ends(&args, &env)?;
    let is_check = args.get(1).is_some_and(|word| word == CHECK_CONFIG);
    if is_check {
        args.remove(1);
    }

    let command = without_empty_variables(Cli::command(), &env);
    let go::Words { own: mut args, mut settings } = go::words(&command, args)
        .map_err(|go::ValueApart { flag }| CliError::ValueApart { flag })?;
    let alone = match_alone(&command, &args, is_check)
        .map_err(|error| CliError::Clap(with_tool_variable(error, &env)))?;

    let mut warnings = Vec::new();
    let mut demand = None;
    let mut places = Vec::new();
    match alone.subcommand_name() {
        None => {
            settings.extend(variables(&command, env, &mut warnings));
            places.extend(settings.iter().filter(|it| Place::of(&it.name).is_some()).cloned());
            demand = find_demand(&settings);
            settings = with_file(&command, settings, &mut warnings, &mut demand, &mut places)?;
            settings.retain(|it| !(it.value.is_empty() && SKIPPED_IF_EMPTY.contains(&&*it.name)));
            check_shadowed(&command, &settings)?;
            // The last of several counts.
            settings.sort_by_key(|setting| setting.source == Source::CommandLine);
            args.truncate(1);
            let own = settings.iter().filter(|setting| own_flag(&command, &setting.name).is_some());
            args.extend(own.map(Setting::word));
        }
        Some(tool) if is_check => {
            return Err(usage(format_args!("{CHECK_CONFIG} takes flags, and not {tool:?}")));
        }
        Some(_) => {}
    }

    judge_settings(&settings, &mut warnings)?;

    let matches = command
        .clone()
        .try_get_matches_from(&args)
        .map_err(|error| CliError::Clap(invalid_variable(&command, &settings).unwrap_or(error)))?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(CliError::Clap)?;
    cli.serve.given = command
        .get_arguments()
        .map(|arg| arg.get_id().as_str())
        .filter(|id| on_command_line(&matches, id))
        .map(|id| id.replace('_', "-"))
        .collect();
    cli.serve.demand = demand;
    cli.serve.places = places;
    warnings.extend(cli.serve.log.warnings());
    if is_check {
        cli.tool = Some(Tool::CheckConfig);
    }
    drop_empty_wal_dir(&mut cli);
    Ok(Parsed { cli, warnings, settings })
}

/// Keeps the subcommands from reading the variables that are empty in `env`. `etcdctl` skips those.
fn without_empty_variables(command: Command, env: &[(String, String)]) -> Command {
    let command = command.mut_args(|arg| {
        let is_empty = |(name, value): &(String, String)| {
            value.is_empty() && arg.get_env() == Some(name.as_ref())
        };
        if env.iter().any(is_empty) { arg.env(None) } else { arg }
    });
    command.mut_subcommands(|tool| without_empty_variables(tool, env))
}

/// An empty `--wal-dir` means none, as in etcd and `etcdutl`.
fn drop_empty_wal_dir(cli: &mut Cli) {
    let wal_dir = match &mut cli.tool {
        Some(Tool::Snapshot(
            SnapshotTool::Restore(RestoreFlags { wal_dir, .. })
            | SnapshotTool::Export(ExportFlags { wal_dir, .. }),
        )) => wal_dir,
        _ => &mut cli.serve.wal_dir,
    };
    wal_dir.take_if(|dir| dir.is_empty());
}

/// Parses the command line without variables and file. After `check-config`, the help is that subcommand's.
fn match_alone(
    command: &Command,
    args: &[String],
    is_check: bool,
) -> Result<ArgMatches, clap::Error> {
    match command.clone().try_get_matches_from(args) {
        Err(error) if is_check && error.kind() == ErrorKind::DisplayHelp => {
            let help = if args.iter().any(|word| word == "-h") { "-h" } else { "--help" };
            command.clone().try_get_matches_from([&args[0], CHECK_CONFIG, help])
        }
        matches => matches,
    }
}

/// Warns of etcd's flags and gates that have no effect, and refuses those that must not be ignored.
fn judge_settings(settings: &[Setting], warnings: &mut Vec<String>) -> Result<(), CliError> {
    for setting in settings {
        let flag = setting.spelled();
        if setting.name == "feature-gates" {
            warnings.extend(gates::warnings(&setting.value, &flag));
        }
        let judged = etcd_flags::judge(&setting.name, &setting.value, &flag);
        warnings.extend(judged.map_err(|reason| CliError::NotServed { flag, reason })?);
    }
    Ok(())
}

/// The error for the first variable with an invalid value. It names the variable in place of the flag.
fn invalid_variable(command: &Command, settings: &[Setting]) -> Option<clap::Error> {
    settings.iter().find_map(|setting| {
        let Source::Variable(variable) = &setting.source else { return None };
        own_flag(command, &setting.name)?;
        let mut error = command.clone().try_get_matches_from(["oarlock", &setting.word()]).err()?;
        error.insert(ContextKind::InvalidArg, ContextValue::String(variable.clone()));
        Some(error)
    })
}

/// Names the `ETCDCTL_` variable in place of a tool's flag, if the invalid value is that variable's.
fn with_tool_variable(mut error: clap::Error, env: &[(String, String)]) -> clap::Error {
    let arg = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let invalid = error.get(ContextKind::InvalidValue).map(ToString::to_string);
    let flag = arg.as_deref().and_then(|arg| arg.strip_prefix("--")?.split([' ', '[', '=']).next());
    let (Some(flag), Some(invalid)) = (flag, invalid) else { return error };

    let variable = format!("ETCDCTL_{}", flag.to_ascii_uppercase().replace('-', "_"));
    if env.iter().any(|(name, value)| *name == variable && *value == invalid) {
        error.insert(ContextKind::InvalidArg, ContextValue::String(variable));
    }
    error
}

fn usage(message: impl std::fmt::Display) -> CliError {
    CliError::Clap(clap::Error::raw(ErrorKind::InvalidValue, format_args!("{message}\n")))
}

/// The variables that stand for flags.
fn variables(
    command: &Command,
    env: impl IntoIterator<Item = (String, String)>,
    warnings: &mut Vec<String>,
) -> Vec<Setting> {
    let mut settings = Vec::new();
    for (variable, value) in env {
        let Some(name) = variable.strip_prefix(ENV_PREFIX) else { continue };
        if value.is_empty() || NO_FLAGS.contains(&variable.as_str()) {
            continue; // as in etcd
        }

        let name = name.to_lowercase().replace('_', "-");
        let is_own = own_flag(command, &name).is_some();
        if is_own && is_quoted(&value) {
            warnings.push(format!(
                "the quotes around the value of {variable} are part of it: `docker --env-file` keeps them, a shell and \
                 systemd do not"
            ));
        }
        if !is_own && etcd_flags::is_boolean(&name).is_none() {
            warnings.push(format!(
                "the environment variable {variable} looks like a flag and stands for none; it has no effect"
            ));
            if Place::of(&name).is_none() {
                continue;
            }
        }
        settings.push(Setting { name, value, source: Source::Variable(variable) });
    }
    settings
}

/// The flag or variable that demands client certificates. Of a repeated flag, the last value counts.
fn find_demand(settings: &[Setting]) -> Option<String> {
    let mut names = HashSet::new();
    let mut last = settings.iter().rev().filter(|setting| names.insert(&setting.name));
    last.find(|setting| is_demand(&setting.name, &setting.value)).map(Setting::spelled)
}

/// If `given` names a configuration file, the file's settings replace the others, as in etcd. A `demand` for client
/// certificates stays. The `places` of all named files are added.
fn with_file(
    command: &Command,
    given: Vec<Setting>,
    warnings: &mut Vec<String>,
    demand: &mut Option<String>,
    places: &mut Vec<Setting>,
) -> Result<Vec<Setting>, CliError> {
    let (files, others): (Vec<_>, Vec<_>) =
        given.into_iter().partition(|setting| setting.name == "config-file");
    let mut named: Vec<_> = files.into_iter().filter(|file| !file.value.is_empty()).collect();
    named.sort_by_key(|file| file.source == Source::CommandLine);
    let Some(file) = named.pop() else { return Ok(others) };

    // A file that does not count may be missing or wrong. A pipe could block.
    let overruled = named.iter().map(|file| Path::new(&file.value)).filter(|path| path.is_file());
    for content in overruled.flat_map(|path| file::read(command, path)) {
        places.extend(content.places);
    }

    let content = file::read(command, file.value.as_ref())
        .map_err(|error| usage(format_args!("{}: {error}", file.spelled())))?;
    warnings.extend(content.warnings);
    places.extend(content.places);
    *demand = content.demand.or(demand.take());

    let (kept, ignored): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|setting| BESIDE_FILE.contains(&setting.name.as_str()));
    if !ignored.is_empty() {
        let ignored: Vec<_> = ignored.iter().map(Setting::spelled).collect();
        let ignored = ignored.join(", ");
        let file = &file.value;
        warnings
            .push(format!("only {file} counts, as in etcd, so these have no effect: {ignored}"));
    }

    let mut settings = content.settings;
    settings.extend(kept);
    settings.push(file);
    Ok(settings)
}

/// Refuses a variable whose flag is on the command line.
fn check_shadowed(command: &Command, settings: &[Setting]) -> Result<(), CliError> {
    let flags = settings.iter().filter(|setting| setting.source == Source::CommandLine);
    for setting in settings {
        if let Source::Variable(variable) = &setting.source
            && let Some(arg) = own_flag(command, &setting.name)
            && flags.clone().any(|flag| has_name(arg, &flag.name))
        {
            return Err(CliError::Shadowed { variable: variable.clone() });
        }
    }
    Ok(())
}

/// Whether a value begins and ends with the same quote.
fn is_quoted(value: &str) -> bool {
    ['"', '\'']
        .into_iter()
        .any(|quote| value.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote)))
}

fn on_command_line(matches: &ArgMatches, id: &str) -> bool {
    matches.try_contains_id(id).is_ok()
        && matches.value_source(id) == Some(ValueSource::CommandLine)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::WalTool;

    fn parse(line: &str, env: &[(&str, &str)]) -> Result<Parsed, CliError> {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        super::parse(
            args,
            env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    #[test]
    fn quotes_that_are_part_of_a_value_are_named() {
        let warnings = |value| parse("", &[("ETCD_DATA_DIR", value)]).expect("valid").warnings;
        for quoted in ["\"/data\"", "'/data'"] {
            assert!(warnings(quoted)[0].contains("quotes around the value of ETCD_DATA_DIR"));
        }
        for plain in ["/data", "/o'clock", "\"", "'x'y"] {
            assert_eq!(warnings(plain), [""; 0], "{plain}");
        }
    }

    #[test]
    fn variables_stand_for_flags() {
        let env =
            [("ETCD_NAME", "a"), ("ETCD_PRE_VOTE", "false"), ("ETCD_DATA_DIR", ""), ("HOME", "x")];
        let parsed = parse("--snapshot-count 7", &env).expect("valid");
        let flags = parsed.cli.serve;
        assert_eq!((flags.name.as_str(), flags.pre_vote, flags.snapshot_count), ("a", false, 7));
        assert_eq!(flags.data_dir, None, "an empty variable is none");
        assert!(flags.given.contains(&"name".to_owned()), "{:?}", flags.given);
        assert!(!flags.given.contains(&"data-dir".to_owned()), "{:?}", flags.given);
        assert_eq!(parsed.warnings, <[String; 0]>::default());
    }

    #[test]
    fn a_flag_and_its_variable_at_once_are_refused() {
        for (flag, variable, value) in [
            ("name", "ETCD_NAME", "a"),
            ("discovery-srv-name", "ETCD_DISCOVERY_SRV_NAME", "a"),
            ("enable-lease-checkpoint-persist", "ETCD_ENABLE_LEASE_CHECKPOINT_PERSIST", "true"),
            ("feature-gates", "ETCD_FEATURE_GATES", "LeaseCheckpoint=true"),
            ("log-format", "ETCD_LOG_FORMAT", "json"),
            ("log-outputs", "ETCD_LOG_OUTPUTS", "stdout"),
            ("logger", "ETCD_LOGGER", "zap"),
        ] {
            let error = parse(&format!("--{flag}={value}"), &[(variable, value)]).expect_err(flag);
            assert_matches!(error, CliError::Shadowed { variable: named } if named == variable);
        }
    }

    #[test]
    fn unknown_variables_are_told_but_not_refused() {
        let env = [
            ("ETCD_NO_SUCH", "1"),
            ("ETCDCTL_API", "3"),
            ("ETCD_GIVEN", "x"),
            ("ETCD_VERSION", "3"),
            ("ETCD_EMPTY", ""),
        ];
        let parsed = parse("", &env).expect("valid");
        assert_eq!(parsed.warnings.len(), 2, "{:?}", parsed.warnings);
        assert!(parsed.warnings[0].contains("ETCD_NO_SUCH"), "{:?}", parsed.warnings);
        assert!(parsed.warnings[1].contains("ETCD_GIVEN"), "{:?}", parsed.warnings);
    }

    /// A server that ignored these flags would be another member.
    #[test]
    fn what_must_not_be_ignored_is_refused_in_both_places() {
        for (line, variable, flag) in [
            ("--discovery http://d", None, "--discovery"),
            ("", Some(("ETCD_DISCOVERY", "http://d")), "ETCD_DISCOVERY"),
            ("", Some(("ETCD_MEMORY_MLOCK", "true")), "ETCD_MEMORY_MLOCK"),
            ("-enable-log-rotation", None, "--enable-log-rotation"),
        ] {
            let error = parse(line, variable.as_slice()).expect_err(flag);
            assert_matches!(error, CliError::NotServed { flag: named, .. } if named == flag);
        }
        let parsed = parse("--enable-v2=false --max-wals 5 --feature-gates A=true", &[]);
        let warnings = parsed.expect("harmless").warnings;
        assert!(
            matches!(&warnings[..], [one] if one.starts_with("--feature-gates")),
            "{warnings:?}"
        );
    }

    #[test]
    fn the_last_of_several_counts() {
        let flags = parse("--name a --name=b --pre-vote=false --pre-vote", &[]).expect("valid");
        assert_eq!((flags.cli.serve.name.as_str(), flags.cli.serve.pre_vote), ("b", true));
    }

    #[test]
    fn a_flag_with_an_older_name_is_the_same() {
        let older = "ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES";
        let entries = |line: &str, env: &[_]| {
            parse(line, env).expect("valid").cli.serve.snapshot_catchup_entries
        };
        assert_eq!(entries("--experimental-snapshot-catchup-entries 7", &[]), Some(7));
        assert_eq!(entries("", &[(older, "1_000")]), Some(1000));
        assert!(parse("--snapshot-catchup-entries 7", &[(older, "8")]).is_err());
    }

    #[test]
    fn booleans_are_spelled_as_in_go() {
        for (line, expected) in [
            ("", true),
            ("--pre-vote", true),
            ("--pre-vote=true", true),
            ("--pre-vote=false", false),
            ("-pre-vote=F", false),
            ("--pre-vote=True", true),
        ] {
            assert_eq!(parse(line, &[]).expect(line).cli.serve.pre_vote, expected, "{line:?}");
        }
    }

    #[test]
    fn subcommands_skip_an_empty_wal_dir() {
        let parsed = parse("snapshot restore file --wal-dir=", &[]).expect("valid");
        assert_matches!(
            parsed.cli.tool,
            Some(Tool::Snapshot(SnapshotTool::Restore(RestoreFlags { wal_dir: None, .. })))
        );
        for flag in ["--data-dir=", "--initial-advertise-peer-urls="] {
            parse(&format!("snapshot restore file {flag}"), &[]).expect_err(flag);
        }
    }

    #[test]
    fn subcommands_take_their_own_flags() {
        for (line, dir) in [
            ("wal dump --from 5", "default.oarlock"),
            ("wal dump --start-index 5 d", "d"),
            ("wal dump --data-dir d --from 5", "d"),
        ] {
            let parsed = parse(line, &[("ETCD_NAME", "b")]).expect(line);
            let Some(Tool::Wal(WalTool::Dump(flags))) = parsed.cli.tool else {
                panic!("another tool")
            };
            assert_eq!((flags.location.dir(), flags.from), (Path::new(dir), Some(5)), "{line}");
        }
        assert!(parse("--name a rescue", &[]).is_err());
    }
}
