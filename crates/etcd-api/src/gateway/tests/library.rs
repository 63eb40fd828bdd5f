//! Compares the translation with that of `prost-reflect`, for random messages of every kind that the services have.

use std::path::Path;

use oarlock_etcd_proto::schema::{METHODS, Message};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions,
    Value as Field, prost::Message as _,
};

use super::*;
use crate::gateway::{read::read, write::Json};

const ROUNDS: u64 = 200;

fn descriptors() -> DescriptorPool {
    let etcd = Path::new(env!("CARGO_MANIFEST_DIR")).join("../etcd-proto/proto");
    let kv = etcd.join("../../kv/proto");
    let files =
        ["rpc.proto", "auth.proto", "lock.proto", "election.proto"].map(|file| etcd.join(file));
    let files = protox::compile(files, [etcd, kv]).expect("protobuf");
    DescriptorPool::from_file_descriptor_set(files).expect("complete")
}

/// Each field is set in about half of the messages, up to `depth` messages within each other.
fn random(descriptor: &MessageDescriptor, depth: u32, rng: &mut fastrand::Rng) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let is_other_set = field
            .containing_oneof()
            .is_some_and(|one| one.fields().any(|other| message.has_field(&other)));
        let is_too_deep = depth == 0 && matches!(field.kind(), Kind::Message(_));
        if is_other_set || is_too_deep || rng.bool() {
            continue;
        }
        let mut value = || value(&field, depth, rng);
        let value = if field.is_list() { Field::List(vec![value(), value()]) } else { value() };
        message.set_field(&field, value);
    }
    message
}

fn value(field: &FieldDescriptor, depth: u32, rng: &mut fastrand::Rng) -> Field {
    let number = rng.choice([0, 1, -1, 127, 128, i64::MAX, i64::MIN, 1 << 53]).unwrap_or(7);
    match field.kind() {
        Kind::Int64 => Field::I64(number),
        Kind::Uint64 => Field::U64(number as u64),
        Kind::Int32 => Field::I32(number as i32),
        Kind::Uint32 => Field::U32(number as u32),
        Kind::Bool => Field::Bool(rng.bool()),
        Kind::String => {
            Field::String(rng.choice(["", "a\"b\\c\n", "žluťoučký \u{1}"]).unwrap_or("").into())
        }
        Kind::Bytes => {
            let length = rng.choice([0, 1, 2, 3, 300, 100_000]).unwrap_or(5);
            Field::Bytes((0..length).map(|_| rng.u8(..)).collect::<Vec<_>>().into())
        }
        Kind::Enum(names) => {
            let values: Vec<_> = names.values().collect();
            Field::EnumNumber(values[rng.usize(..values.len())].number())
        }
        Kind::Message(inner) => Field::Message(random(&inner, depth - 1, rng)),
        other => panic!("{other:?}"),
    }
}

fn by_library(message: &DynamicMessage, has_proto_names: bool) -> String {
    let options = SerializeOptions::new().use_proto_field_name(has_proto_names);
    let mut json = Vec::new();
    let mut serializer = serde_json::Serializer::new(&mut json);
    message.serialize_with_options(&mut serializer, &options).expect("JSON");
    String::from_utf8(json).expect("text")
}

fn written(message: &DynamicMessage, schema: &'static Message) -> String {
    let (mut json, mut out) = (Json::new(message.encode_to_vec().into(), schema), String::new());
    loop {
        let mut piece = String::new();
        let is_complete = json.write(&mut piece).expect("fits the schema");
        assert!(piece.len() < 200_000, "a piece of {} bytes", piece.len());
        out += &piece;
        if is_complete {
            return out;
        }
    }
}

#[test]
fn messages_are_translated_as_by_a_library() {
    let pool = descriptors();
    let is_long = std::env::var_os("OARLOCK_LONG").is_some();
    for seed in 0..if is_long { ROUNDS } else { ROUNDS / 3 } {
        let mut rng = fastrand::Rng::with_seed(seed);
        for method in METHODS {
            let find = |schema: &Message| pool.get_message_by_name(schema.name).expect("known");
            let answer = random(&find(method.answer), 3, &mut rng);
            let [ours, theirs] = [written(&answer, method.answer), by_library(&answer, true)]
                .map(|json| serde_json::from_str::<Value>(&json).expect("JSON"));
            assert_eq!(ours, theirs, "seed {seed}, {}", method.answer.name);

            let request = random(&find(method.request), 3, &mut rng);
            let json = by_library(&request, rng.bool());
            let mut message = Vec::new();
            read(json.as_bytes(), method.request, &mut message).expect("valid");
            let read = DynamicMessage::decode(find(method.request), &message[..]).expect("valid");
            // Encoded, because only then an explicit zero is the same as none.
            let is_equal = read.encode_to_vec() == request.encode_to_vec();
            assert!(is_equal, "seed {seed}, {}: {json}", method.request.name);
        }
    }
}
