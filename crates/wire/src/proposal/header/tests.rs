//! Tests of the header's bytes: round trips, fixed encodings, and malformed input.

use std::assert_matches;

use oarlock_logstore::testing;
use proptest::prelude::*;

use super::*;

fn id() -> impl Strategy<Value = ProposalId> {
    (1_u64.., any::<u64>(), any::<u64>()).prop_map(|(origin, incarnation, sequence)| ProposalId {
        origin,
        incarnation,
        sequence,
    })
}

fn update() -> impl Strategy<Value = AttributeUpdate> {
    let urls = || proptest::collection::vec(".*", 0..3);
    prop_oneof![
        (any::<u64>(), ".*", urls(), any::<u64>()).prop_map(
            |(member, name, client_urls, directory_id)| {
                AttributeUpdate::Publish { member, name, client_urls, directory_id }
            }
        ),
        (any::<u64>(), urls())
            .prop_map(|(member, peer_urls)| AttributeUpdate::PeerUrls { member, peer_urls }),
    ]
}

fn payload() -> impl Strategy<Value = Payload> {
    prop_oneof![
        Just(Payload::Empty),
        (id(), any::<Vec<u8>>())
            .prop_map(|(id, data)| Payload::Application { id, data: data.into() }),
        (id(), update()).prop_map(|(id, update)| Payload::Attributes { id, update }),
    ]
}

proptest! {
    #[test]
    fn every_payload_survives(payload in payload()) {
        prop_assert_eq!(Payload::decode(&payload.encode()), Ok(payload));
    }

    #[test]
    fn arbitrary_bytes_are_an_error_or_reencode_to_themselves(data: Vec<u8>) {
        let data = Bytes::from(data);
        if let Ok(payload @ (Payload::Application { .. } | Payload::Empty)) = Payload::decode(&data) {
            prop_assert_eq!(payload.encode(), data);
        }
    }

    #[test]
    fn a_header_cut_off_is_an_error(id in id(), cut in 1_usize..11) {
        let data = Payload::Application { id, data: Bytes::new() }.encode();
        let cut = cut.min(data.len() - 1);
        prop_assert_eq!(Payload::decode(&data.slice(..cut)), Err(HeaderError::Malformed));
    }
}

/// Written into logs: these bytes must read the same for ever.
#[test]
fn the_bytes_are_as_documented() {
    let id = ProposalId { origin: 0x8e9e_05c5_2164_694d, incarnation: 3, sequence: 300 };
    let data = Payload::Application { id, data: Bytes::from("x=1") }.encode();
    let expected = b"\x01\x4d\x69\x64\x21\xc5\x05\x9e\x8e\x03\xac\x02x=1";
    assert_eq!(data, expected.as_slice());

    let publish = AttributeUpdate::Publish {
        member: 1,
        name: "a".into(),
        client_urls: vec!["u".into()],
        directory_id: 2,
    };
    let id = ProposalId { origin: 1, incarnation: 1, sequence: 1 };
    let expected = b"\x02\x01\0\0\0\0\0\0\0\x01\x01\
        \x0a\x18\x09\x01\0\0\0\0\0\0\0\x12\x01a\x1a\x01u\x21\x02\0\0\0\0\0\0\0";
    assert_eq!(Payload::Attributes { id, update: publish }.encode(), expected.as_slice());
    let levels = Payload::Levels(Levels { library: 1, machine: 300 });
    assert_eq!(levels.encode(), b"\x03\x08\x01\x10\xac\x02".as_slice());
    assert_eq!(Payload::decode(&levels.encode()), Ok(levels));

    let answer = |unordered, decides_in| ComparisonStep::Answer {
        index: 300,
        fingerprint: 7,
        unordered,
        decides_in,
    };
    let answer_bytes = &b"\x08\xac\x02\x11\x07\0\0\0\0\0\0\0"[..];
    let comparison_header = &b"\x04\x01\0\0\0\0\0\0\0\x01\x01"[..];
    let of_service = [answer_bytes, b"\x21\x09\0\0\0\0\0\0\0"].concat();
    let of_leader = [&of_service[..], b"\x28\x05"].concat();

    let with_field_3 = [comparison_header, answer_bytes, b"\x19\x09\0\0\0\0\0\0\0"].concat();
    let without_proof = Payload::Comparison { id, step: answer(None, None) };
    assert_eq!(Payload::decode(&with_field_3.into()), Ok(without_proof), "V13");

    for (step, bytes) in [
        (ComparisonStep::Begin, &b""[..]),
        (answer(None, None), answer_bytes),
        (answer(Some(9), None), &of_service),
        (answer(Some(9), Some(5)), &of_leader),
    ] {
        let compared = Payload::Comparison { id, step };
        let expected = [comparison_header, bytes].concat();
        assert_eq!(compared.encode(), expected);
        assert_eq!(Payload::decode(&compared.encode()), Ok(compared));
    }
}

#[test]
fn faults_are_told_apart() {
    let decode = |bytes: &'static [u8]| Payload::decode(&Bytes::from_static(bytes));
    let long = b"\x01\x01\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02\x01";
    assert_eq!(decode(b""), Ok(Payload::Empty));
    assert_eq!(decode(b"\x00"), Err(HeaderError::UnknownKind(0)));
    assert_eq!(decode(b"\x05abc"), Err(HeaderError::UnknownKind(5)));
    assert_matches!(decode(b"\x03abc"), Err(HeaderError::Levels(_)));
    assert!(matches!(decode(b"\x03"), Err(HeaderError::Levels(_))), "level 0 has no such entry");
    let from_member_zero = b"\x01\0\0\0\0\0\0\0\0\x01\x01";
    assert_eq!(decode(from_member_zero), Err(HeaderError::NoOrigin));
    assert_eq!(decode(long), Err(HeaderError::Malformed), "a number of more than 64 bits");

    let padded = b"\x01\x01\0\0\0\0\0\0\0\x81\0\x01";
    assert_eq!(decode(padded), Err(HeaderError::Malformed), "one id has one spelling");
    let malformed_update = b"\x02\x01\0\0\0\0\0\0\0\x01\x01\xff";
    assert_matches!(decode(malformed_update), Err(HeaderError::Attributes(_)));
    let empty_update = b"\x02\x01\0\0\0\0\0\0\0\x01\x01";
    assert!(
        matches!(decode(empty_update), Err(HeaderError::Attributes(_))),
        "an update of a newer version must not be skipped"
    );
}

#[test]
fn an_entry_with_a_context_is_refused() {
    let mut entry = testing::entry(1, 1);
    entry.set_data(convert::to_raft(Bytes::new()));
    assert_eq!(Payload::of(&entry), Ok(Payload::Empty));
    entry.set_context(convert::to_raft("ctx".into()));
    assert_eq!(Payload::of(&entry), Err(HeaderError::Context));
}

#[test]
fn data_is_not_copied() {
    let id = ProposalId { origin: 1, incarnation: 1, sequence: 1 };
    let entry = Payload::Application { id, data: Bytes::from(vec![7; 100]) }.encode();
    let Ok(Payload::Application { data, .. }) = Payload::decode(&entry) else {
        panic!("it is one")
    };
    assert!(entry.as_ptr_range().contains(&data.as_ptr()));
    assert!(entry.len() <= data.len() + Payload::MAX_OVERHEAD);
}

#[test]
fn a_varint_is_read_as_prost_reads_it_if_it_is_in_the_shortest_form() {
    for (len, filler) in (0..12).flat_map(|len| [0x80, 0x81, 0xff].map(|filler| (len, filler))) {
        for last in 0..=u8::MAX {
            let bytes = [vec![filler; len], vec![last]].concat();
            let mut rest = bytes.as_slice();
            let value = prost::encoding::decode_varint(&mut rest).ok();
            let shortest = value.filter(|value| encoded_len_varint(*value) == bytes.len());
            assert_eq!(read_varint(&bytes), shortest.map(|value| (value, rest)), "{bytes:x?}");
        }
    }
}
