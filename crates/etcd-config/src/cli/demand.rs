//! Recognizes a demand for client certificates, also where it has no effect (C11).

use super::go;

/// The flags and keys that restrict clients by their certificates. `ca-file` is that of etcd 3.3.
const NAMES: [&str; 9] = [
    "trusted-ca-file",
    "ca-file",
    "client-crl-file",
    "crl-file",
    "client-cert-allowed-cn",
    "allowed-cn",
    "client-cert-allowed-hostname",
    "allowed-hostname",
    SWITCH,
];
const SWITCH: &str = "client-cert-auth";

/// Whether the flag or key `name` demands certificates with this `value`.
pub(super) fn is_demand(name: &str, value: &str) -> bool {
    let name = name.replace('_', "-");
    let is_off = value.is_empty() || (name == SWITCH && matches!(go::boolean(value), Ok(false)));
    NAMES.contains(&name.as_str()) && !is_off
}
