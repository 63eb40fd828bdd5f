//! Reads YAML into JSON values, in which every scalar is a string.

use saphyr_parser::{Event, Parser};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

pub(super) fn documents(text: &str) -> Vec<Value> {
    let mut events = Parser::new_from_str(text).map(|event| event.expect("valid YAML").0);
    let mut documents = Vec::new();
    while let Some(event) = events.next() {
        if matches!(event, Event::DocumentStart(_)) {
            documents.extend(node(&mut events, &mut BTreeMap::new()));
        }
    }
    documents
}

/// Reads the next value, or returns `None` at the end of a list or a mapping.
fn node<'a>(
    events: &mut impl Iterator<Item = Event<'a>>,
    anchors: &mut BTreeMap<usize, Value>,
) -> Option<Value> {
    let (value, anchor) = match events.next()? {
        Event::Alias(anchor) => return Some(anchors[&anchor].clone()),
        Event::Scalar(text, _, anchor, _) => (Value::String(text.into_owned()), anchor),
        Event::SequenceStart(anchor, _) => {
            (Value::Array(std::iter::from_fn(|| node(events, anchors)).collect()), anchor)
        }
        Event::MappingStart(anchor, _) => {
            let mut map = Map::new();
            while let Some(Value::String(key)) = node(events, anchors) {
                map.insert(key, node(events, anchors)?);
            }
            if let Some(Value::Object(merged)) = map.remove("<<") {
                for (key, value) in merged {
                    map.entry(key).or_insert(value);
                }
            }
            (Value::Object(map), anchor)
        }
        _ => return None,
    };
    anchors.insert(anchor, value.clone());
    Some(value)
}
