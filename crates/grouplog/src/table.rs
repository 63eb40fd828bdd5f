//! A table: a checkpoint of a group's whole state and index.

use std::collections::VecDeque;

use crate::{
    format::{Change, Input, Malformed, put},
    group::{Extent, Group},
};

const IMPOSSIBLE: Malformed = Malformed("its table is impossible");

pub(crate) fn encode_table(group: &Group) -> Vec<u8> {
    let mut out = Vec::new();
    let head = Change {
        metadata: Some(group.metadata.clone()),
        hard_state: Some(group.hard_state.clone()),
        compact: group.mark.clone(),
        ..Change::default()
    };
    head.encode(&mut out);

    for number in [group.first, group.end, group.terms.len() as u64] {
        put(&mut out, number);
    }
    for (first, term) in &group.terms {
        put(&mut out, *first);
        put(&mut out, *term);
    }

    put(&mut out, group.extents.len() as u64);
    let (mut last_first, mut last_record) = (0, 0);
    for &Extent { first, record, bytes } in &group.extents {
        // Zigzag, as in protobuf, since a copy has a higher number than the records after it.
        let step = record.wrapping_sub(last_record).cast_signed();
        for number in [first - last_first, (step << 1 ^ step >> 63).cast_unsigned(), bytes.into()] {
            put(&mut out, number);
        }
        (last_first, last_record) = (first, record);
    }
    out
}

/// Reads the table that ends in the record `number`.
pub(crate) fn decode_table(bytes: &[u8], number: u64) -> Result<Group, Malformed> {
    let input = &mut Input(bytes);
    let Change { metadata: Some(metadata), hard_state: Some(hard_state), compact: mark, .. } =
        Change::decode(input)?
    else {
        return Err(IMPOSSIBLE);
    };

    let (first, end) = (input.number()?, input.number()?);
    let terms = (0..input.count()?).map(|_| Ok((input.number()?, input.number()?)));
    let terms = terms.collect::<Result<VecDeque<_>, _>>()?;

    let count = input.count()?;
    let (mut extents, mut last) = (VecDeque::with_capacity(count), (0_u64, 0_u64));
    let mut live = 0;
    for _ in 0..count {
        let (gap, step, bytes) = (input.number()?, input.number()?, input.number()?);
        let first = last.0.checked_add(gap).filter(|first| gap > 0 && *first < end);
        let record = last.1.wrapping_add(step >> 1 ^ (step & 1).wrapping_neg());
        let (Some(first), Ok(bytes), true) = (first, u32::try_from(bytes), record < number) else {
            return Err(IMPOSSIBLE);
        };
        extents.push_back(Extent { first, record, bytes });
        (last, live) = ((first, record), live + u64::from(bytes));
    }

    let group = Group { metadata, hard_state, mark, first, end, terms, extents, live, rewrites: 0 };
    if input.0.is_empty() && group.is_consistent() { Ok(group) } else { Err(IMPOSSIBLE) }
}
