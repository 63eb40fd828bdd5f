//! The check of an upgrade with unsteady defaults, keys that merge, and changed types (V8).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Deserializer, Serialize};

use super::tests::upgrade;

fn clock() -> u64 {
    static NOW: AtomicU64 = AtomicU64::new(0);
    NOW.fetch_add(1, Ordering::Relaxed)
}

#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Shape {
    Point,
    Circle { radius: u8 },
    Path(Vec<u8>),
}

/// So many different shapes that a hash set gives them back in another order.
fn shapes() -> String {
    let pair = |n: usize| format!(r#"{{"Circle":{{"radius":{n}}}}},{{"Path":{:?}}}"#, vec![1; n]);
    format!(r#"["Point",{}]"#, (0..20).map(pair).collect::<Vec<_>>().join(","))
}

#[test]
fn a_default_that_reads_the_clock_hides_no_dropped_field() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        #[serde(default = "clock")]
        created: u64,
        #[serde(alias = "nick")]
        name: String,
        shapes: HashSet<Shape>,
        inner: Option<Box<Self>>,
        maps: HashSet<BTreeMap<String, u8>>,
    }
    let sets = format!(r#"{{"shapes":{},"maps":[{{"a":1}},{{"a":1,"b":2}},{{"c":3}}]}}"#, shapes());

    for (json, removed, dropped) in [
        (r#"{"name":"a"}"#, &[][..], None),
        (&sets, &[], None),
        (r#"{"note":"a"}"#, &[], Some("note")),
        (r#"{"note":"a"}"#, &["note"], None),
        (r#"{"note":null,"tags":[]}"#, &[], None),
        (r#"{"nick":"a"}"#, &[], Some("nick")),
        (r#"{"radius":1,"shapes":[{"Circle":{"radius":1}}]}"#, &[], Some("radius")),
    ] {
        let found = upgrade::<State>(json, removed);
        assert_eq!(found.findings.dropped.as_deref(), dropped, "V8: {json}");
        assert!(found.is_unsteady, "{json}");
    }
    assert!(!upgrade::<State>(r#"{"created":1}"#, &[]).is_unsteady, "the default is not used");
}

#[test]
fn keys_that_merge_are_told_from_other_maps_that_change() {
    fn without_zeros<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, u8>, D::Error> {
        Ok(BTreeMap::deserialize(from)?.into_iter().filter(|(_, count)| *count > 0).collect())
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct User {
        #[serde(alias = "nick")]
        name: String,
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        usage: HashMap<IpAddr, u8>,
        names: Vec<BTreeMap<IpAddr, String>>,
        #[serde(deserialize_with = "without_zeros")]
        filtered: BTreeMap<String, u8>,
        maps: HashSet<BTreeMap<String, u8>>,
        user: User,
    }
    let maps = r#"{"maps":[{"a":1,"b":1,"c":1},{"d":1,"e":1},{"f":1},{}]}"#;

    for (json, dropped) in [
        (r#"{"usage":{"FE80::1":7,"fe80::1":3}}"#, Some("usage")),
        (r#"{"usage":{"FE80::1":7,"Fe80::1":7,"::1":1}}"#, Some("usage")),
        (r#"{"names":[{"::1":"a"},{"FE80::1":"b","fe80::1":"c"}]}"#, Some("names")),
        (r#"{"usage":{"FE80::1":7,"FE80::2":3}}"#, None),
        (r#"{"filtered":{"a":0,"b":1}}"#, None),
        (r#"{"user":{"nick":"a","mail":null}}"#, None),
        (r#"{"user":{"name":"a","mail":null}}"#, None),
        (maps, None),
    ] {
        assert_eq!(upgrade::<State>(json, &[]).findings.dropped.as_deref(), dropped, "V8: {json}");
        let declared = upgrade::<State>(json, &Vec::from_iter(dropped));
        assert_eq!(declared.findings.dropped, None, "it is declared: {json}");
    }
}

#[test]
fn a_changed_kind_of_value_is_told_from_new_fields_and_another_order() {
    #[derive(Serialize, Deserialize)]
    enum Command {
        Move { from: u8, to: u8 },
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        wide: u64,
        wider: HashSet<u128>,
        rate: f64,
        pair: Option<(u8, u128)>,
        commands: Vec<Command>,
        shapes: HashSet<Shape>,
    }
    let shapes = format!(r#"{{"shapes":{}}}"#, shapes());

    for (json, changed) in [
        (r#"{"wider":[1,2,3,4,5,6]}"#, Some("wider")),
        (r#"{"rate":3}"#, Some("rate")),
        (r#"{"pair":[1,2]}"#, Some("pair")),
        (r#"{"commands":[{"Move":[1,2]}]}"#, Some("commands")),
        (r#"{"wide":1,"rate":0.5,"pair":null,"commands":[{"Move":{"to":1,"from":2}}]}"#, None),
        (r#"{"gone":[1,"a"]}"#, None),
        (&shapes, None),
    ] {
        assert_eq!(upgrade::<State>(json, &[]).changed_kind.as_deref(), changed, "V8: {json}");
    }
    assert_eq!(upgrade::<u128>("1", &[]).changed_kind.as_deref(), Some(""), "V8");
}
