//! The check of an upgrade with unsteady defaults, keys that merge, and changed types (V8).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::tests::upgrade;
use super::{decode_answer, encode, hashes, outline_of};

fn changed_kind<T: Serialize + DeserializeOwned>(json: &str) -> Option<String> {
    upgrade::<T>(json, &[]).changed_kinds.first().map(|names| names.join("."))
}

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
fn fields_that_the_program_combines_are_no_keys_that_merge() {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Raw {
        first: String,
        last: String,
        name: Option<String>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(from = "Raw")]
    struct User {
        name: String,
    }
    impl From<Raw> for User {
        fn from(Raw { first, last, name }: Raw) -> Self {
            Self { name: name.unwrap_or_else(|| format!("{first} {last}")) }
        }
    }

    let found = upgrade::<BTreeMap<String, User>>(r#"{"user":{"first":"a","last":"b"}}"#, &[]);
    assert_eq!(found.findings.dropped, None, "V8: a false refusal");
}

#[test]
fn a_listed_field_hides_neither_a_later_merge_nor_a_dropped_field_of_its_structs() {
    #[derive(Serialize, Deserialize)]
    struct User {
        name: String,
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        listed: Vec<BTreeMap<IpAddr, String>>,
        usage: BTreeMap<IpAddr, u8>,
        users: BTreeMap<IpAddr, User>,
    }
    let map = |n| format!(r#"{{"FE80::{n}":"a","fe80::{n}":"b"}}"#);
    let listed = (1..=300).map(map).collect::<Vec<_>>().join(",");

    for (json, dropped) in [
        (r#"{"users":{"FE80::1":{"name":"a"},"fe80::1":{"name":"b"}}}"#, None),
        (r#"{"users":{"::1":{"name":"a","mail":"b"}}}"#, Some("mail")),
        (&format!(r#"{{"listed":[{listed}],"usage":{{"FE80::A":7,"fe80::a":3}}}}"#), Some("usage")),
        (&format!(r#"{{"listed":[{listed}]}}"#), None),
    ] {
        let found = upgrade::<State>(json, &["listed", "users"]);
        assert_eq!(found.findings.dropped.as_deref(), dropped, "V8: {json:.80}");
    }
}

#[test]
fn a_value_that_becomes_a_list_has_changed_its_kind() {
    fn one_or_many<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Tags {
            One(String),
            Many(Vec<String>),
        }
        Ok(match Tags::deserialize(from)? {
            Tags::One(tag) => vec![tag],
            Tags::Many(tags) => tags,
        })
    }
    #[derive(Serialize, Deserialize)]
    #[serde(from = "u64")]
    struct Decimal(u64, u8);
    impl From<u64> for Decimal {
        fn from(whole: u64) -> Self {
            Self(whole, 0)
        }
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        #[serde(deserialize_with = "one_or_many")]
        tags: Vec<String>,
        prices: Vec<Decimal>,
    }

    for (json, changed) in [
        (r#"{"tags":"a"}"#, Some("tags")),
        (r#"{"prices":[1,2]}"#, Some("prices")),
        (r#"{"tags":["a"],"prices":[]}"#, None),
    ] {
        assert_eq!(changed_kind::<State>(json).as_deref(), changed, "V8: {json}");
    }
}

#[test]
fn a_changed_kind_is_found_in_its_own_variant_however_that_is_tagged() {
    macro_rules! check {
        ($json:literal, $names:literal $(, $tag:meta)*) => {{
            #[derive(Serialize, Deserialize)]
            $(#[serde($tag)])*
            enum Operation {
                Visit { amount: u8 },
                Add { note: String, amount: f64 },
            }
            let changed = upgrade::<Vec<Operation>>($json, &[]).changed_kinds;
            assert_eq!(Vec::from_iter(changed.iter().map(|names| names.join("."))), [$names], "V8");

            let visit = outline_of(&[Operation::Visit { amount: 1 }]).expect("it is shallow");
            assert!(visit.has_name("Visit") && !visit.has_name("Add"), "V8");
        }};
    }
    // JSON sorts the keys, so the tag is called `_` to come first.
    check!(r#"[{"Visit":{"amount":1}},{"Add":{"amount":1,"note":"a"}}]"#, "Add.amount");
    check!(
        r#"[{"_":"Visit","amount":1},{"_":"Add","amount":1,"note":"a"}]"#,
        "Add.amount",
        tag = "_"
    );
    check!(
        r#"[{"_":"Visit","c":{"amount":1}},{"_":"Add","c":{"amount":1,"note":"a"}}]"#,
        "Add.c.amount",
        tag = "_",
        content = "c"
    );
}

/// A limit of V8.
#[test]
fn a_longer_tuple_is_not_warned_of_although_the_earlier_program_cannot_read_it() {
    #[derive(Serialize, Deserialize)]
    struct Longer(u8, u8, #[serde(default)] u8);

    assert_eq!(changed_kind::<Longer>("[1,2]"), None);

    let written = encode(Vec::new(), &Longer(1, 2, 0)).expect("it encodes");
    let error = decode_answer::<(u8, u8)>(&written).expect_err("it is too long");
    assert!(format!("{error:?}").contains("LengthMismatch"), "{error:?}");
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
        (r#"{"commands":[{"Move":[1,2]}]}"#, Some("commands.Move")),
        (r#"{"wide":1,"rate":0.5,"pair":null,"commands":[{"Move":{"to":1,"from":2}}]}"#, None),
        (r#"{"gone":[1,"a"]}"#, None),
        (&shapes, None),
    ] {
        assert_eq!(changed_kind::<State>(json).as_deref(), changed, "V8: {json}");
    }
    assert_eq!(changed_kind::<u128>("1").as_deref(), Some(""), "V8");

    let of_map = changed_kind::<BTreeMap<String, State>>(r#"{"ann":{"rate":3}}"#);
    assert_eq!(of_map.as_deref(), Some("rate"), "V8: a key of a map is data");
}

#[test]
fn an_alias_is_told_from_a_field_that_is_left_out_also_in_a_hash_set() {
    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Item {
        id: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        tag: Option<u8>,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
        #[serde(alias = "a", skip_serializing_if = "Option::is_none")]
        first: Option<u8>,
        #[serde(alias = "b", skip_serializing_if = "Option::is_none")]
        second: Option<u8>,
    }
    let item = |id| {
        format!(r#"{{"id":{id},"note":null{}}}"#, if id % 2 == 0 { r#","tag":1"# } else { "" })
    };
    let items = format!("[{}]", (0..40).map(item).collect::<Vec<_>>().join(","));

    assert!(!upgrade::<HashSet<Item>>(&items, &[]).findings.has_alias, "V8");
    assert!(
        upgrade::<Item>(r#"{"id":1,"a":1,"b":2}"#, &[]).findings.has_alias,
        "V8: two in one struct"
    );
}

#[test]
fn a_field_that_is_added_beside_a_flattened_map_is_exposed() {
    #[derive(Serialize, Deserialize)]
    struct Open {
        #[serde(default)]
        added: i64,
        #[serde(flatten)]
        rest: HashMap<String, i64>,
    }
    #[derive(Serialize, Deserialize)]
    struct Plain {
        #[serde(default)]
        added: i64,
        a: i64,
    }

    assert!(upgrade::<Open>(r#"{"a":1}"#, &[]).findings.has_exposed_field, "V8");
    assert!(!upgrade::<Open>(r#"{"added":0,"a":1,"b":2}"#, &[]).findings.has_exposed_field);
    assert!(!upgrade::<Plain>(r#"{"a":1}"#, &[]).findings.has_exposed_field);
}

#[test]
fn the_order_of_a_hash_set_exposes_no_field() {
    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Tagged {
        #[serde(default)]
        added: u8,
        shape: Shape,
        tags: BTreeMap<String, u8>,
    }
    let tagged = |n: usize| {
        let shape = [r#"{"Circle":{"radius":1}}"#, r#"{"Path":[1]}"#][n % 2];
        format!(r#"{{"shape":{shape},"tags":{{"all":1,"only {n}":1}}}}"#)
    };
    let grown = format!("[{}]", (0..40).map(tagged).collect::<Vec<_>>().join(","));

    assert!(!upgrade::<HashSet<Shape>>(&shapes(), &[]).findings.has_exposed_field, "V8");
    assert!(!upgrade::<HashSet<Tagged>>(&grown, &[]).findings.has_exposed_field, "V8");
}

#[test]
fn the_order_of_a_text_proves_a_difference_only_if_it_is_declared_as_one() {
    /// Stands for a set that is written as one text.
    struct Joined(&'static str);

    impl Serialize for Joined {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.serialize_str(self.0)
        }
    }

    let [one, reordered, other] =
        ["1,2", "2,1", "1,3"].map(|text| hashes(&[Joined(text)]).expect("hashed"));
    assert!(one.ordered != reordered.ordered && one.unordered == reordered.unordered, "V13");
    assert_ne!(one.unordered, other.unordered, "V13");

    let [one, reordered] = ["1,2", "2,1"].map(|text| hashes(&[text.to_owned()]).expect("hashed"));
    assert_ne!(one.unordered, reordered.unordered, "V13");
}
