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

    put(&mut out, group.first);
    put(&mut out, group.end);
    put(&mut out, group.terms.len() as u64);
    for (first, term) in &group.terms {
        put(&mut out, *first);
        put(&mut out, *term);
    }

    put(&mut out, group.extents.len() as u64);
    let mut last_first = 0;
    let mut last_record = 0;
    for &Extent { first, record, bytes } in &group.extents {
        // Zigzag, as in protobuf, since a copy has a higher number than the records after it.
        let step = record.wrapping_sub(last_record).cast_signed();
        let zigzag = (step << 1 ^ step >> 63).cast_unsigned();
        put(&mut out, first - last_first);
        put(&mut out, zigzag);
        put(&mut out, bytes.into());
        last_first = first;
        last_record = record;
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

    let first = input.number()?;
    let end = input.number()?;
    let terms = (0..input.count()?).map(|_| Ok((input.number()?, input.number()?)));
    let terms = terms.collect::<Result<VecDeque<_>, _>>()?;

    let extents = decode_extents(input, end, number)?;
    let live = extents.iter().map(|extent| u64::from(extent.bytes)).sum();

    let group = Group { metadata, hard_state, mark, first, end, terms, extents, live, rewrites: 0 };
    if input.0.is_empty() && group.is_consistent() { Ok(group) } else { Err(IMPOSSIBLE) }
}

/// Reads extents that begin before the entry `end`, and lie in records before `table_record`.
fn decode_extents(
    input: &mut Input<'_>,
    end: u64,
    table_record: u64,
) -> Result<VecDeque<Extent>, Malformed> {
    let count = input.count()?;
    let mut extents = VecDeque::with_capacity(count);
    let mut first = 0_u64;
    let mut record = 0_u64;
    for _ in 0..count {
        let gap = input.number()?;
        let zigzag = input.number()?;
        let bytes = u32::try_from(input.number()?).map_err(|_| IMPOSSIBLE)?;

        first = first.checked_add(gap).ok_or(IMPOSSIBLE)?;
        record = record.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg());
        if gap == 0 || first >= end || record >= table_record {
            return Err(IMPOSSIBLE);
        }
        extents.push_back(Extent { first, record, bytes });
    }
    Ok(extents)
}
