//! Compares the check of an upgrade with what really becomes of the data (V8).
//!
//! Each pair of types changes one field, which is called `x`, or `y` after a rename. Each pair is tried alone and
//! beside other changes, in several containers. What a type holds is read from its JSON, without the check's code.

use std::collections::{BTreeSet, HashMap};
use std::time::SystemTime;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Stored, decode_answer, encode};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Known(T),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum WithCatchAll<T> {
    Known(T),
    #[serde(untagged)]
    Unknown(Value),
}

#[derive(Serialize, Deserialize)]
struct Flat<T> {
    id: u8,
    #[serde(flatten)]
    item: T,
}

/// The value of the changed field, with all numbers as floats. An empty value counts as none.
fn held(value: &impl Serialize) -> Value {
    fn find(value: &Value) -> Option<&Value> {
        match value {
            Value::Object(fields) => {
                fields.get("x").or(fields.get("y")).or_else(|| fields.values().find_map(find))
            }
            Value::Array(items) => items.iter().find_map(find),
            _ => None,
        }
    }
    match find(&serde_json::to_value(value).expect("JSON")) {
        Some(Value::Number(number)) => json!(number.as_f64()),
        Some(value) if *value != json!([]) => value.clone(),
        _ => Value::Null,
    }
}

/// Upgrades and rolls back each of the `values`, and compares the verdicts with the outcomes.
fn check<Old: Serialize + DeserializeOwned, New: Serialize + DeserializeOwned>(
    values: impl Iterator<Item = Old>,
) {
    let name = std::any::type_name::<New>();
    let mut finds_alias = false;
    let mut loses_on_the_way_back = false;

    for old in values {
        let body = &encode(Vec::new(), &old).expect("it encodes");
        let value: New = decode_answer(body).expect(name);
        let survives = held(&value) == held(&old);
        let back = decode_answer::<Old>(&encode(Vec::new(), &value).expect("it encodes"));
        let is_lost_silently = survives && back.is_ok_and(|back| held(&back) != held(&old));

        let stored = Stored { value, needed: 0, writer: 0, is_nested: false, body };
        let verdict = stored.upgrade(&["color"]).expect("it encodes");
        let case = format!("V8: {name} with {}: {:?}", held(&old), verdict.findings);
        assert_eq!(verdict.findings.dropped.is_none(), survives, "{case}");
        assert!(verdict.findings.has_alias || !is_lost_silently, "{case}");
        assert!(!verdict.is_unsteady, "{case}");

        finds_alias |= verdict.findings.has_alias;
        loses_on_the_way_back |= is_lost_silently;
    }
    assert_eq!(finds_alias, loses_on_the_way_back, "V8: {name}");
}

fn check_in_containers<Old, New>(values: impl Fn() -> Vec<Old>)
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    let values = || values().into_iter();
    check::<_, HashMap<u8, Vec<New>>>(values().map(|old| HashMap::from([(1_u8, vec![old])])));
    check::<_, Vec<Tagged<New>>>(values().map(|old| vec![Tagged::Known(old)]));
    check::<_, Vec<WithCatchAll<New>>>(values().map(|old| vec![WithCatchAll::Known(old)]));
    check::<_, Flat<New>>(values().map(|item| Flat { id: 1, item }));
}

macro_rules! pairs {
    ($($test:ident: $old:ty = $values:expr => { $($new:tt)* })*) => {$(
        #[test]
        fn $test() {
            #[derive(Serialize, Deserialize)]
            struct Old { x: $old }
            #[derive(Serialize, Deserialize)]
            struct New { $($new)* }
            check_in_containers::<Old, New>(|| Vec::from($values.map(|x| Old { x })));

            // The same version removes a field as it should, and adds one. The default of a third never runs.
            #[derive(Serialize, Deserialize)]
            struct OldBeside { color: Option<String>, created: SystemTime, x: $old }
            #[derive(Serialize, Deserialize)]
            struct NewBeside {
                #[serde(default = "SystemTime::now")]
                created: SystemTime,
                #[serde(default)]
                priority: u8,
                $($new)*
            }
            let beside = |x| OldBeside { color: Some("red".into()), created: SystemTime::UNIX_EPOCH, x };
            check_in_containers::<OldBeside, NewBeside>(|| Vec::from($values.map(beside)));
        }
    )*};
}

pairs! {
    kept: Option<u8> = [None, Some(7)] => { x: Option<u8> }
    widened: u8 = [0, 200] => { x: u64 }
    made_optional: u8 = [7] => { x: Option<u8> }
    no_longer_written_if_none: Option<u8> = [None, Some(7)] => {
        #[serde(skip_serializing_if = "Option::is_none")]
        x: Option<u8>
    }
    no_longer_written_if_empty: Vec<u8> = [vec![], vec![7]] => {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        x: Vec<u8>
    }
    renamed_in_rust_alone: Option<u8> = [None, Some(7)] => {
        #[serde(rename = "x")]
        y: Option<u8>
    }
    renamed_with_an_alias: Option<u8> = [None, Some(7)] => {
        #[serde(alias = "x")]
        y: Option<u8>
    }
    renamed_with_an_alias_and_not_written_if_none: Option<u8> = [None, Some(7)] => {
        #[serde(alias = "x", skip_serializing_if = "Option::is_none")]
        y: Option<u8>
    }
    renamed_for_writing: Option<u8> = [None, Some(7)] => {
        #[serde(rename(serialize = "y"), alias = "y")]
        x: Option<u8>
    }
    renamed_without_an_alias: Option<u8> = [None, Some(7)] => { y: Option<u8> }
    removed: Option<u8> = [None, Some(7)] => {}
    narrowed: f64 = [0.5, 123_456_789.25] => { x: f32 }
    made_a_set: Vec<u8> = [vec![1, 2], vec![1, 1]] => { x: BTreeSet<u8> }
}
