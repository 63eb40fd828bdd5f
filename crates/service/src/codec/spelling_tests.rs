//! Two spellings of one number or instant are one value for every check that refuses (V15).

use std::collections::HashMap;
use std::io::Cursor;

use serde::{Deserialize, Deserializer, Serialize};

use super::tests::upgrade;
use super::{
    Findings, Form, Original, decode_state, encode_answer, hashes, sample, typed_hash, write_state,
};
use crate::Service;

/// A text that is not declared as one. It loses the zeros at its end when it is read, as some decimals do.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
struct Amount(String);

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(String::deserialize(from)?.trim_suffix(".00").to_owned()))
    }
}

impl Service for Amount {
    type Command = ();
    type Output = ();
    fn apply(&mut self, (): ()) {}
}

fn refusing_hashes(value: &impl Serialize) -> [Option<u64>; 3] {
    [sample(value).ok(), typed_hash(value).ok(), hashes(value).expect("hashed").unordered]
}

#[test]
fn the_spellings_of_a_value_have_one_hash_and_other_values_another() {
    let values: [&[&str]; 20] = [
        &["0", "-0", "0.00", "-0.00", "0E-18", "0e+3", ".0"],
        &["5", "5.00", "5.", "0.5e1", "500E-2"],
        &["-5", "-5.0"],
        &["+5"],
        &["0000"],
        &["50", "5e1", "5E+1", "50.0"],
        &["0.5", "0.50", ".5", "5e-1"],
        &["0.05", "5E-2"],
        &["1.25", "1.250"],
        &["12.5"],
        &["1.52"],
        &["1e+40", "10000000000000000000000000000000000000000"],
        &[
            "2027-01-01T00:30:05.5+01:00",
            "2026-12-31T23:30:05.500Z",
            "2026-12-31T15:00:05.50-08:30",
        ],
        &["2027-01-01T00:30:05.5+00:00[+00:00]", "2027-01-01T00:30:05.5+00:00[UTC]"],
        &["2027-01-01T00:30:05.5+00:00[Europe/London]"],
        &["2026-12-31T23:30:50Z", "2026-12-31T23:30:50.000+00:00"],
        &["2028-03-01T02:00:00+05:45", "2028-02-29T20:15:00Z"],
        &["2100-03-01T02:00:00+05:45", "2100-02-28T20:15:00Z"],
        &["0000-01-01T00:00:00+01:00", "-0001-12-31T23:00:00Z"],
        &["+10000-01-01T00:00:00+01:00", "9999-12-31T23:00:00Z"],
    ];

    let of = |text: &str| refusing_hashes(&Amount(text.into()));
    for (at, spellings) in values.iter().enumerate() {
        for spelling in *spellings {
            assert_eq!(of(spelling), of(spellings[0]), "V15: {spelling}");
        }
        for other in &values[..at] {
            assert_ne!(of(other[0])[2], of(spellings[0])[2], "V15: {other:?} and {spellings:?}");
        }
    }

    assert_eq!(of("0135"), of("3510"), "V15: it may be a set of digits");
    assert_ne!(
        refusing_hashes(&"5".to_owned()),
        refusing_hashes(&"5.0".to_owned()),
        "V15: a string"
    );
}

/// Members of different releases compare these hashes.
#[test]
fn the_hashes_of_numbers_and_instants_keep_their_values() {
    let texts =
        ["0", "120", "-1.25", "2027-01-08T12:00:00.5+01:00", "1e99999999999999999999", "-", "T:Z"];
    let found = hashes(&texts.map(|text| Amount(text.into()))).expect("hashed");
    assert_eq!(
        (found.ordered, found.unordered),
        (12_695_033_986_224_515_917, Some(206_008_304_258_494_358))
    );
}

#[test]
fn a_state_that_comes_back_in_a_shorter_spelling_is_stored_and_loaded() {
    let state = Amount("10.00".into());
    let original = Original { sample: sample(&state).expect("hashed"), has_changed: &|| false };

    let mut spool = Cursor::new(Vec::new());
    let verdict = write_state(&state, Some(original), Form::default(), &mut spool);
    assert!(matches!(verdict, Ok(Ok(()))), "V4: {verdict:?}");
    let loaded = decode_state::<Amount>(spool.get_ref()).map(|(stored, _)| stored.value.0);
    assert_eq!(loaded.ok().as_deref(), Some("10"), "V2");
}

#[test]
fn a_command_is_proposed_in_the_spelling_that_comes_back() {
    let encoded = |text: &str| encode_answer(&Amount(text.into()), usize::MAX).expect("V3");
    assert_eq!(encoded("10.00"), encoded("10"), "V2");
}

#[test]
fn a_key_in_another_spelling_is_neither_an_alias_nor_a_new_field() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        count: u8,
        #[serde(default)]
        added: u8,
    }
    let orders = (0..300).map(|price| format!(r#""{price}.00":{{"count":1}}"#));
    let book = format!(r#"{{"0.5":{{"count":1}},{}}}"#, orders.collect::<Vec<_>>().join(","));

    assert_eq!(upgrade::<HashMap<Amount, Order>>(&book, &[]).findings, Findings::default(), "V8");
}
