//! All flags of etcd 3.4 to 3.6 that oarlock does not have, and how each is treated.
//!
//! Sources: `AddFlags` in etcd's `server/embed/config.go`, `newConfig` in its `server/etcdmain/config.go`, and the same
//! in 3.4's `etcdmain/config.go`. The flags that oarlock has are in [`ServeFlags`](super::ServeFlags).

use super::go::Foreign;

/// How a flag is treated.
#[derive(Clone, Copy, Debug)]
enum Treatment {
    /// Accepted silently: it tunes something that does not exist here, or asks for what oarlock does anyway.
    Harmless,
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

const NO: &[&str] = &["false", "f", "0"];
const DISCOVERY: &str =
    "this version does not look its members up: name all of them in --initial-cluster";
const LOG_FILE: &str = "the log goes to stderr: let the service manager keep it, or redirect it to the file, and leave \
    this flag out";

const GROUPS: &[Group] = &[
    Group {
        names: &["config-file"],
        defaults: &[],
        treatment: Refused(
            "this version reads no configuration file: give its settings as flags, or as variables that begin \
             with ETCD_",
        ),
    },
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
        names: &["discovery", "discovery-srv", "discovery-endpoints", "discovery-proxy"],
        defaults: &[],
        treatment: Refused(DISCOVERY),
    },
    Group {
        names: &[
            "discovery-fallback",
            "discovery-srv-name",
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
        treatment: Harmless,
    },
    // Services.
    Group {
        names: &["proxy"],
        defaults: &["off"],
        treatment: Refused("oarlock is no proxy: run etcd's, or send clients to the members"),
    },
    Group {
        names: &["enable-v2", "experimental-enable-v2v3"],
        defaults: NO,
        treatment: Refused("only the v3 API is served"),
    },
    Group {
        names: &["initial-corrupt-check", "compact-hash-check-enabled"],
        defaults: &["false", "f"],
        treatment: Warned(
            "every byte that is read from the disk is checked, and --corrupt-check-time compares the members' states \
             while they run",
        ),
    },
    Group {
        names: &["feature-gates"],
        defaults: &[],
        treatment: Warned("none of etcd's features can be switched here"),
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
    Group {
        names: &["grpc-keepalive-interval", "grpc-keepalive-timeout"],
        defaults: &["2h", "2h0m0s", "20s"],
        treatment: Warned("clients that vanish are noticed at intervals of the server's own"),
    },
    Group {
        names: &[
            "grpc-keepalive-min-time",
            "raft-read-timeout",
            "raft-write-timeout",
            "socket-reuse-port",
            "socket-reuse-address",
        ],
        defaults: &[],
        treatment: Harmless,
    },
    // Logs, metrics and profiling.
    Group {
        names: &["log-outputs", "log-output"],
        defaults: &["default", "stderr", "stdout", "systemd/journal"],
        treatment: Refused(LOG_FILE),
    },
    Group { names: &["enable-log-rotation"], defaults: NO, treatment: Refused(LOG_FILE) },
    Group {
        names: &["log-format"],
        defaults: &["console"],
        treatment: Warned("log lines are text; only the last line of a failing exit is JSON"),
    },
    Group {
        names: &["logger"],
        defaults: &["zap"],
        treatment: Warned("the log has one form, whichever logger is named"),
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
        names: &["warning-apply-duration", "warning-unary-request-duration"],
        defaults: &["100ms", "300ms", "0", "0s"],
        treatment: Warned("slow requests are not logged one by one"),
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
            "enable-lease-checkpoint-persist",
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
            // etcd accepts and ignores these itself.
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
        treatment: Harmless,
    },
];

/// The boolean ones, which take no value, or one after `=`.
const BOOLEANS: &[&str] = &[
    "compact-hash-check-enabled",
    "debug",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "enable-distributed-tracing",
    "enable-lease-checkpoint-persist",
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
    let find = |name: &str| GROUPS.iter().find(|group| group.names.contains(&name));
    find(name).or_else(|| find(name.strip_prefix("experimental-")?))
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
pub(crate) fn judge(flag: &Foreign, spelled: &str) -> Result<Option<String>, &'static str> {
    let Some(group) = group(&flag.name) else { return Ok(None) };
    let default = |default: &&str| default.eq_ignore_ascii_case(&flag.value);
    if flag.value.is_empty() || group.defaults.iter().any(default) {
        return Ok(None);
    }
    match group.treatment {
        Harmless => Ok(None),
        Warned(reason) => Ok(Some(format!("{spelled} is etcd's and has no effect here: {reason}"))),
        Refused(reason) => Err(reason),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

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
        let judge = |name: &str, value: &str| {
            judge(&Foreign { name: name.to_owned(), value: value.to_owned() }, "--it")
        };
        for (name, value) in [
            ("config-file", "/etc/etcd.yml"),
            ("enable-v2", "True"),
            ("discovery-srv", "example.com"),
            ("log-outputs", "/var/log/etcd.log"),
            ("experimental-memory-mlock", "true"),
        ] {
            assert!(judge(name, value).is_err(), "{name}={value}");
            assert_eq!(judge(name, ""), Ok(None), "{name}, empty");
        }
        for (name, value) in [
            ("enable-v2", "False"),
            ("proxy", "off"),
            ("log-outputs", "stderr"),
            ("max-wals", "5"),
            ("experimental-compaction-batch-limit", "100"),
        ] {
            assert_eq!(judge(name, value), Ok(None), "{name}={value}");
        }
        let warning = judge("feature-gates", "InitialCorruptCheck=true").expect("taken");
        assert!(warning.is_some_and(|text| text.starts_with("--it is etcd's")));
    }
}
