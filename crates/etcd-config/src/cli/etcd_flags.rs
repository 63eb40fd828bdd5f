//! All flags of etcd 3.4 to 3.6 that oarlock does not have, and how each is treated.
//!
//! Sources: `AddFlags` in etcd's `server/embed/config.go`, `newConfig` in its `server/etcdmain/config.go`, and the same
//! in 3.4's `etcdmain/config.go`. The flags that oarlock has are in [`ServeFlags`](super::ServeFlags).

use clap::Command;

use super::{gates, go};

/// How a flag is treated.
#[derive(Clone, Copy, Debug)]
enum Treatment {
    /// Accepted silently: it tunes something that does not exist here, or asks for what oarlock does anyway.
    Harmless(&'static str),
    /// Accepted, with a warning that explains the difference.
    Warned(&'static str),
    /// Refused with this reason, because the operator relies on its effect.
    Refused(&'static str),
}
use Treatment::{Harmless, Refused, Warned};

/// Flags with the same treatment.
struct Group {
    names: &'static [&'static str],
    /// Values that ask for what oarlock does anyway, beside the empty one. Case is ignored.
    defaults: &'static [&'static str],
    treatment: Treatment,
}

impl Group {
    /// Whether `value` asks for what oarlock does anyway.
    fn is_default(&self, value: &str) -> bool {
        if value.is_empty()
            || self.defaults.iter().any(|default| default.eq_ignore_ascii_case(value))
        {
            return true;
        }

        // In a configuration file, a number alone is a time in nanoseconds.
        let time = go::duration(value).or_else(|_| go::duration(&format!("{value}ns")));
        time.is_ok() && self.defaults.iter().any(|default| go::duration(default) == time)
    }

    fn row(&self) -> Row {
        let row = match self.treatment {
            Refused(reason) => Row::of_flags(self.names, "refused", reason),
            Warned(reason) => Row::of_flags(self.names, "warning", reason),
            Harmless(reason) => Row::of_flags(self.names, "ignored", reason),
        };
        let unless = if self.defaults == NO { &NO[..1] } else { self.defaults };
        Row { unless: unless.iter().map(|value| (*value).to_owned()).collect(), ..row }
    }
}

const NO: &[&str] = &["false", "f", "0"];
const DISCOVERY: &str = "name all members in --initial-cluster, or use --discovery-srv";
pub(super) const CHECKED_ANYWAY: &str = "every byte that is read from the disk is checked, and --corrupt-check-time \
    compares the members' states while they run";

const KEEPALIVE: &str = "clients that vanish are noticed at intervals of the server's own";

/// The server's flags that etcd lacks.
const ONLY_OURS: &[&str] = &[
    "bootstrap-with-majority",
    "bump-revision",
    "client-cert-allowed-cn",
    "dry-run",
    "founding-delay",
    "ignore-ca-limits",
    "keep-cluster-id",
    "max-levels",
    "moved-members",
    "self-repair",
    "skip-rescue-check",
    "strict-auth-check",
    "uncommitted-tail",
];

const GROUPS: &[Group] = &[
    Group {
        names: &["peer-skip-client-san-verification"],
        defaults: NO,
        treatment: Warned(
            "a member's certificate is compared with the hosts in its peer URLs, and not with the address from which \
             it connects",
        ),
    },
    // Identity and discovery of members.
    Group {
        names: &["discovery", "discovery-endpoints", "discovery-proxy"],
        defaults: &[],
        treatment: Refused(DISCOVERY),
    },
    Group {
        names: &[
            "discovery-fallback",
            "discovery-token",
            "discovery-dial-timeout",
            "discovery-request-timeout",
            "discovery-keepalive-time",
            "discovery-keepalive-timeout",
            "discovery-insecure-transport",
            "discovery-insecure-skip-tls-verify",
            "discovery-cert",
            "discovery-key",
            "discovery-cacert",
            "discovery-user",
            "discovery-password",
        ],
        defaults: &[],
        treatment: Harmless("they tune a discovery service, which is refused"),
    },
    // Services.
    Group {
        names: &["proxy"],
        defaults: &["off"],
        treatment: Refused("oarlock is not a proxy: run etcd's, or send clients to the members"),
    },
    Group {
        names: &["enable-v2", "experimental-enable-v2v3"],
        defaults: NO,
        treatment: Warned("only the v3 API is served, and requests below /v2/ get an error"),
    },
    Group {
        names: &["initial-corrupt-check", "compact-hash-check-enabled"],
        defaults: NO,
        treatment: Warned(CHECKED_ANYWAY),
    },
    Group {
        names: &["memory-mlock"],
        defaults: NO,
        treatment: Refused(
            "this version does not lock its memory: forbid swapping from outside (MemorySwapMax=0 in a systemd unit), \
             and leave this flag out",
        ),
    },
    // Connections.
    Group { names: &["grpc-keepalive-interval"], defaults: &["2h"], treatment: Warned(KEEPALIVE) },
    Group { names: &["grpc-keepalive-timeout"], defaults: &["20s"], treatment: Warned(KEEPALIVE) },
    Group {
        names: &["grpc-keepalive-min-time"],
        defaults: &["5s", "0"],
        treatment: Warned("a client is not disconnected for frequent pings"),
    },
    Group {
        names: &["socket-reuse-port"],
        defaults: NO,
        treatment: Warned("a port is never shared with another process"),
    },
    Group {
        names: &["socket-reuse-address"],
        defaults: &[],
        treatment: Harmless("a port can always be opened again at once"),
    },
    Group {
        names: &["raft-read-timeout", "raft-write-timeout"],
        defaults: &[],
        treatment: Harmless("connections between members have timeouts of their own"),
    },
    // Logs, metrics and profiling.
    Group {
        names: &["enable-log-rotation"],
        defaults: NO,
        treatment: Refused(
            "log files are not rotated: use the journal, or logrotate with copytruncate, and leave this flag out",
        ),
    },
    Group {
        names: &["debug", "log-package-levels"],
        defaults: NO,
        treatment: Warned(
            "say it with --log-level, which takes filters such as debug or info,raft=debug",
        ),
    },
    Group {
        names: &["enable-pprof", "enable-distributed-tracing"],
        defaults: NO,
        treatment: Warned("there are no profiles and traces to fetch"),
    },
    Group {
        names: &["warning-apply-duration"],
        defaults: &["100ms", "0"],
        treatment: Warned("slow requests are logged by --warning-unary-request-duration"),
    },
    // Tuning of parts that do not exist here.
    Group {
        names: &[
            "backend-batch-interval",
            "backend-batch-limit",
            "backend-bbolt-freelist-type",
            "bootstrap-defrag-threshold-megabytes",
            "compact-hash-check-time",
            "compaction-batch-limit",
            "compaction-sleep-interval",
            "distributed-tracing-address",
            "distributed-tracing-instance-id",
            "distributed-tracing-sampling-rate",
            "distributed-tracing-service-name",
            "downgrade-check-time",
            "log-rotation-config-json",
            "max-snapshots",
            "max-wals",
            "next-cluster-version-compatible",
            "proxy-dial-timeout",
            "proxy-failure-wait",
            "proxy-read-timeout",
            "proxy-refresh-interval",
            "proxy-write-timeout",
            "stop-grpc-service-on-defrag",
            "txn-mode-write-with-shared-buffer",
            "v2-deprecation",
        ],
        defaults: &[],
        treatment: Harmless("they tune parts of etcd that do not exist here"),
    },
    Group {
        names: &[
            "cluster-active-size",
            "cluster-remove-delay",
            "cluster-sync-interval",
            "config",
            "force",
            "max-result-buffer",
            "max-retry-attempts",
            "peer-election-timeout",
            "peer-heartbeat-interval",
            "retry-interval",
            "snapshot",
            "v",
            "vv",
        ],
        defaults: &[],
        treatment: Harmless("etcd ignores them too"),
    },
];

/// The boolean ones, which take no value, or one after `=`.
const BOOLEANS: &[&str] = &[
    "compact-hash-check-enabled",
    "debug",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "enable-distributed-tracing",
    "enable-log-rotation",
    "enable-pprof",
    "enable-v2",
    "initial-corrupt-check",
    "memory-mlock",
    "next-cluster-version-compatible",
    "peer-skip-client-san-verification",
    "socket-reuse-address",
    "socket-reuse-port",
    "stop-grpc-service-on-defrag",
    "txn-mode-write-with-shared-buffer",
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
];

/// The group of a flag. Many flags had the prefix `experimental-` in one version, and lost it in the next.
fn group(name: &str) -> Option<&'static Group> {
    listing_group(name).or_else(|| listing_group(name.strip_prefix("experimental-")?))
}

fn listing_group(name: &str) -> Option<&'static Group> {
    GROUPS.iter().find(|group| group.names.contains(&name))
}

/// Whether the flag is a boolean. `None` if etcd does not have it, or oarlock has it too.
pub(crate) fn is_boolean(name: &str) -> Option<bool> {
    group(name).map(|_| BOOLEANS.contains(&name.strip_prefix("experimental-").unwrap_or(name)))
}

/// Checks whether the server can run with this flag. Returns a warning, if there is one. `spelled` is the flag as the
/// operator wrote it.
///
/// # Errors
/// Why the flag must not be ignored, and what to do.
pub(crate) fn judge(
    name: &str,
    value: &str,
    spelled: &str,
) -> Result<Option<String>, &'static str> {
    let Some(group) = group(name) else { return Ok(None) };
    if group.is_default(value) {
        return Ok(None);
    }

    match group.treatment {
        Harmless(_) => Ok(None),
        Warned(reason) => Ok(Some(format!("{spelled} is etcd's and has no effect here: {reason}"))),
        Refused(reason) => Err(reason),
    }
}

/// A row of the list for operators.
pub(super) struct Row {
    pub(super) flags: Vec<String>,
    pub(super) treatment: &'static str,
    /// The values that are accepted in silence.
    pub(super) unless: Vec<String>,
    pub(super) reason: &'static str,
}

impl Row {
    fn of_flags(names: &[&str], treatment: &'static str, reason: &'static str) -> Self {
        let flags = names.iter().map(|name| format!("--{name}")).collect();
        Self { flags, treatment, unless: Vec::new(), reason }
    }

    fn of_gates(gates: &[&str], treatment: &'static str, reason: &'static str) -> Self {
        let flags = gates.iter().map(|gate| format!("--feature-gates={gate}=true")).collect();
        Self { flags, treatment, unless: Vec::new(), reason }
    }
}

/// Every flag and gate of etcd: first the served ones, then the refused, the warned and the ignored ones.
pub(super) fn rows(command: &Command) -> Vec<Row> {
    let own = command.get_arguments().filter_map(clap::Arg::get_long);
    let served: Vec<_> = own.filter(|name| !ONLY_OURS.contains(name)).collect();
    let mut rows = vec![
        Row::of_flags(&served, "served", "see oarlock --help"),
        Row::of_gates(&gates::CHECKPOINTS, "served", "as --enable-lease-checkpoint"),
    ];

    rows.extend(GROUPS.iter().map(Group::row));
    rows.extend(gates::WARNED.map(|(gate, reason)| Row::of_gates(&[gate], "warning", reason)));
    rows.push(Row::of_gates(
        &gates::HARMLESS,
        "ignored",
        "they switch parts of etcd that do not exist here",
    ));

    let order = ["served", "refused", "warning", "ignored"];
    rows.sort_by_key(|row| order.iter().position(|treatment| *treatment == row.treatment));
    rows
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::{Cli, settings::own_flag};

    /// The flags that etcd 3.4.45, 3.5.33 and 3.6.9 define. Those that take a value end with `=`.
    const OF_ETCD: &str = include_str!("etcd_flags.txt");

    #[test]
    fn every_flag_of_etcd_is_known_and_takes_a_value_as_there() {
        let command = Cli::command();
        let mut unlisted: Vec<_> = command.get_arguments().filter_map(|it| it.get_long()).collect();
        for flag in OF_ETCD.split_whitespace() {
            let name = flag.trim_end_matches('=');
            let own = own_flag(&command, name);
            unlisted.retain(|long| own.and_then(|arg| arg.get_long()) != Some(long));
            let own = own.map(|arg| arg.get_num_args().is_some_and(|it| it.min_values() == 0));
            assert_eq!(own.or_else(|| is_boolean(name)), Some(name == flag), "--{name}");
        }
        unlisted.sort_unstable();
        assert_eq!(unlisted, ONLY_OURS);
    }

    #[test]
    fn no_flag_is_listed_twice_or_served_as_well() {
        let names: Vec<_> = GROUPS.iter().flat_map(|group| group.names).collect();
        for (at, name) in names.iter().enumerate() {
            assert!(!names[..at].contains(name), "{name} is listed twice");
            let served = Cli::command().get_arguments().any(|arg| arg.get_long() == Some(name));
            assert!(!served, "--{name} is oarlock's too");
        }
        for name in BOOLEANS {
            assert!(names.contains(&name), "{name} is a boolean and no flag");
        }
    }

    #[test]
    fn what_an_operator_relies_on_is_refused_unless_it_asks_for_what_is_so() {
        let judge = |name: &str, value: &str| judge(name, value, "--it");
        for (name, value) in [
            ("discovery-endpoints", "example.com:2379"),
            ("enable-log-rotation", "true"),
            ("experimental-memory-mlock", "true"),
        ] {
            assert!(judge(name, value).is_err(), "{name}={value}");
            assert_eq!(judge(name, ""), Ok(None), "{name}, empty");
        }

        for (name, value) in [
            ("enable-v2", "False"),
            ("proxy", "off"),
            ("grpc-keepalive-interval", "7200000000000"),
            ("max-wals", "5"),
            ("experimental-compaction-batch-limit", "100"),
        ] {
            assert_eq!(judge(name, value), Ok(None), "{name}={value}");
        }

        for name in ["experimental-initial-corrupt-check", "enable-v2"] {
            let warning = judge(name, "True").expect("taken");
            assert!(warning.is_some_and(|text| text.starts_with("--it is etcd's")), "{name}");
        }
    }
}
