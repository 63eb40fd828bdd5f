//! `cargo xtask api COMMIT`: writes the modules of `tests/api`, which compile only while the API of `COMMIT` holds.
//!
//! [`docs`] reads rustdoc's JSON of a crate under one set of features, [`checks`] turns each item into code, and
//! [`spell`] writes the types in that code. A check is gated by the features of the sets in which it occurred.

mod checks;
mod docs;
mod spell;

use crate::{sh, upgrade};
use checks::Check;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

type Features = &'static [&'static str];

const PROTOBUF: &str = "protobuf-codec";
const PROST: &str = "prost-codec";

/// The sets of features under which each crate is read. A set also lists the features that its features imply.
const CRATES: &[(&str, &[Features])] = &[
    ("wal", &[&[], &["testing"]]),
    ("membership", &[&[]]),
    ("auth", &[&[]]),
    ("kv", &[&[]]),
    ("transport", &[&[], &["testing"], &["tls"], &["tls", "certificates"], ALL_OF_TRANSPORT]),
    (
        "raftnode",
        &[
            &[PROTOBUF],
            &[PROTOBUF, "wal"],
            &[PROTOBUF, "testing"],
            &[PROTOBUF, "wal", "testing"],
            &[PROTOBUF, "tls"],
            &[PROTOBUF, "metrics"],
            &[PROTOBUF, "wal", "testing", "tls", "metrics", "failpoints"],
            &[PROST, "wal", "testing", "tls"],
        ],
    ),
    ("grouplog", &[&[PROTOBUF], &[PROST]]),
    ("raft-storage", &[&[PROTOBUF], &[PROST]]),
    ("host", &[&[], &["tls"], &["metrics"]]),
    ("service", &[&[], &["tls"], &["testing"], &["metrics"], &["tls", "testing", "metrics"]]),
    ("server", &[&[], &["failpoints"]]),
];

const ALL_OF_TRANSPORT: Features = &["testing", "tls", "certificates"];

/// The crates and modules that promise no stable API. Their items are held only where another path leads to them.
const UNSTABLE: &[&str] = &[
    "oarlock_core::driver",
    "oarlock_etcd_api",
    "oarlock_etcd_config",
    "oarlock_grpc",
    "oarlock_host_core::members",
    "oarlock_wire::proposal::summary",
];

/// Whether `code` names anything [`UNSTABLE`].
fn is_unstable(code: &str) -> bool {
    UNSTABLE.iter().any(|path| code.contains(path))
}

/// The crate whose module checks `library`. An inner crate is read with the crate that re-exports it.
fn facade(library: &str) -> &str {
    match library.trim_start_matches("oarlock_") {
        "admission" | "core" | "linearizability" | "logstore" | "sessions" | "sim" | "wire" => {
            "oarlock_raftnode"
        }
        "host_core" => "oarlock_host",
        "tls" => "oarlock_transport",
        "etcd_proto" => "oarlock_server",
        _ => library,
    }
}

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let [commit] = args else { return Err("usage: cargo xtask api COMMIT".to_owned()) };
    let root = sh::root();
    let sources = upgrade::unpack(&root, commit)?;

    let mut faults = BTreeSet::new();
    let mut files = Vec::new();
    for (name, sets) in CRATES {
        let mut occurrences: BTreeMap<Check, Vec<Features>> = BTreeMap::new();
        for set in *sets {
            let docs = docs::Docs::read(&sources, name, set)?;
            for check in checks::all(&docs) {
                occurrences.entry(check).or_default().push(set);
            }
            faults.extend(docs.faults.take());
        }
        println!("{name}: {}", census(occurrences.keys()));

        let mut gated: BTreeMap<String, Vec<Check>> = BTreeMap::new();
        for (check, present) in occurrences {
            let gate = gate(name, sets, &present)
                .ok_or_else(|| format!("no gate selects {present:?}, for {}", check.code))?;
            gated.entry(gate).or_default().push(check);
        }

        let file = format!("tests/api/src/{}.rs", name.replace('-', "_"));
        files.push((root.join(file), module(commit, &gated)));
    }

    if !faults.is_empty() {
        return Err(format!("cannot spell:\n{}", Vec::from_iter(faults).join("\n")));
    }
    files.iter().try_for_each(|(file, text)| fs::write(file, text).map_err(sh::io_error(file)))
}

/// The attribute that selects exactly the sets in `present`, or `None` if no list of required features does. It is
/// empty if `present` are all `sets`.
fn gate(name: &str, sets: &[Features], present: &[Features]) -> Option<String> {
    let mut required = BTreeSet::from_iter(sets.concat());
    required.retain(|feature| present.iter().all(|set| set.contains(feature)));
    let selected = sets.iter().filter(|set| required.iter().all(|feature| set.contains(feature)));
    let conditions = required.iter().map(|feature| format!("feature = \"{name}-{feature}\""));
    selected.eq(present).then(|| match &conditions.collect::<Vec<_>>()[..] {
        [] => String::new(),
        [one] => format!("#[cfg({one})]\n"),
        several => format!("#[cfg(all({}))]\n", several.join(", ")),
    })
}

/// The text of one crate's module: a block for each gate, a line for each check. Bounds on one type share a line.
fn module(commit: &str, gated: &BTreeMap<String, Vec<Check>>) -> String {
    let mut text = format!("// @generated by `cargo xtask api {commit}`. Do not edit.\n");
    text += "\nuse crate::{any, is};\n";
    for (gate, checks) in gated {
        text += &format!("\n{gate}hold! {{\n");
        for line in checks.chunk_by(|one, other| one.code == other.code) {
            let bounds: Vec<_> = line.iter().map(|check| check.bound.as_str()).collect();
            text += &format!("{}\n", line[0].code.replace(checks::BOUNDS, &bounds.join(" + ")));
        }
        text += "}\n";
    }
    text
}

/// How many checks there are of each kind.
fn census<'a>(checks: impl Iterator<Item = &'a Check>) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for check in checks {
        *counts.entry(check.kind).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    counts.join(", ")
}
