//! Popular types in a service's commands and state. Each goes through snapshots, replays, comparisons, backups, a held
//! upgrade and a rollback, on members in different time zones. A member may refuse a type only if a client could
//! otherwise see another value. The guide to services names those types.

mod cluster;
mod member;

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bigdecimal::BigDecimal;
use chrono::{DateTime, FixedOffset, Local, NaiveDate, TimeDelta, Utc};
use ordered_float::OrderedFloat;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::json;
use slotmap::Key;

use member::Row;

/// Plays a member if this process is one. Otherwise takes a cluster through its life, in which a member must refuse
/// with the `refusal`, or never.
fn try_row<T: Row>(test: &str, refusal: Option<&str>) {
    if let Ok(arguments) = std::env::var(member::ARGUMENTS) {
        return member::run::<T>(&arguments);
    }

    let round = T::values().len();
    let stored = |value: T| rmp_serde::from_slice(&rmp_serde::to_vec_named(&value).ok()?).ok();
    let is_kept = T::results(7 * round, stored) == T::results(7 * round, Some);
    assert_eq!(is_kept, refusal.is_none(), "only a type whose value changes may be refused");

    match (cluster::live(test, round), refusal) {
        (Ok(()), None) => {}
        (Err(found), Some(refusal)) if found.contains(refusal) => {}
        (found, _) => panic!("{found:?}, where {refusal:?} is right"),
    }
}

/// Each row has a name, a type, its values, how one value changes another, and possibly a part of its refusal.
macro_rules! table {
    ($($name:ident: $type:ty = $values:expr, |$it:ident, $by:ident| $change:expr $(, refused: $refusal:expr)?;)*) => {$(
        #[test]
        fn $name() {
            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            struct Value($type);

            impl Row for Value {
                fn values() -> Vec<Self> {
                    $values.into_iter().map(Self).collect()
                }
                fn change(&mut self, Self($by): Self) {
                    let $it = &mut self.0;
                    $change;
                }
            }
            try_row::<Value>(stringify!($name), None$(.or(Some($refusal)))?);
        }
    )*};
}

fn parsed<T: FromStr<Err: std::fmt::Debug>>(texts: &[&str]) -> Vec<T> {
    texts.iter().map(|text| text.parse().expect(text)).collect()
}

/// Around the turn of a year, a leap day, the end of summer time in America, and a leap second.
const INSTANTS: &[&str] = &[
    "2026-12-31T23:59:59.999999999Z",
    "2028-02-29T20:15:00.120+05:45",
    "2027-11-07T01:30:00-08:00",
    "1969-12-31T23:59:59-00:30",
    "2016-12-31T23:59:60Z",
];

bitflags::bitflags! {
    #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
    struct Rights: u8 {
        const READ = 1;
        const WRITE = 2;
        const ALL = 3;
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Grant {
    Nobody,
    Read(String),
    Write { path: String },
}

/// Gives a collection the `==` that it lacks: equal elements in the same order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Listed<T>(T);

impl<T> PartialEq for Listed<T>
where
    for<'a> &'a T: IntoIterator<Item: PartialEq>,
{
    fn eq(&self, other: &Self) -> bool {
        self.0.into_iter().eq(&other.0)
    }
}

type Slots = slotmap::SlotMap<slotmap::DefaultKey, u8>;

fn slots(values: impl IntoIterator<Item = u8>) -> Listed<Slots> {
    let mut slots = Slots::new();
    for value in values {
        slots.insert(value);
    }
    Listed(slots)
}

table! {
    chrono_utc: DateTime<Utc> = parsed(INSTANTS), |it, by| *it = by.min(*it + TimeDelta::milliseconds(500));
    chrono_local: DateTime<Local> = parsed(INSTANTS), |it, by| *it = by + (by - *it) / 7;
    chrono_fixed_offset: DateTime<FixedOffset> = parsed(INSTANTS), |it, by| *it = it.with_timezone(by.offset());
    chrono_date: NaiveDate = parsed(&["2028-02-29", "-0001-12-31", "+10000-01-01"]),
        |it, by| *it = by + (by - *it) / 3;
    chrono_local_as_key: HashMap<DateTime<Local>, u8> = parsed(INSTANTS).into_iter().map(|at| [(at, 1)].into()),
        |it, by| by.into_keys().for_each(|at| *it.entry(at).or_default() += 1);
    time_offset: time::OffsetDateTime = [0, -1, 1_800_000_000_120_000_000].map(|nanoseconds| {
        let offset = time::UtcOffset::from_hms(-3, -30, -15).expect("an offset");
        time::OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).expect("a time").to_offset(offset)
    }), |it, by| *it += (by - *it) / 3;
    jiff_timestamp: jiff::Timestamp = parsed(INSTANTS), |it, by| *it += by.duration_since(*it) / 3;
    jiff_zoned: jiff::ZonedDateTime = parsed::<jiff::Timestamp>(INSTANTS).into_iter()
        .map(|at| at.to_zoned_datetime(jiff::tz::TimeZone::system())),
        |it, by| *it = by.timestamp().max(it.timestamp()).to_zoned_datetime(by.time_zone().clone());
    system_time: SystemTime = [Duration::ZERO, Duration::new(1 << 33, 1)].map(|since| UNIX_EPOCH + since),
        |it, by| *it += by.duration_since(*it).unwrap_or(Duration::from_nanos(1));

    decimal: Decimal = parsed::<Decimal>(&["0.00", "10.50", "-10.5", "0.0000000000000000000000000001", "1000"])
        .into_iter().map(|amount| -amount), |it, by| *it = -(*it * by.abs().min(Decimal::ONE) - by);
    decimal_as_key: BTreeMap<Decimal, u8> = parsed(&["0.00", "1.50", "-1.5"]).into_iter().map(|at| [(at, 1)].into()),
        |it, by| *it = it.iter().chain(&by).map(|(price, count)| (-*price, count + 1)).collect();
    big_decimal: BigDecimal = parsed(&["5", "0.500", "-10.500", "1e30", "-1e30", "1e-30", "-1e-30"]),
        |it, by| if by == 5 && *it == 5 { *it *= 2 } else { *it += &by };
    big_decimal_emptied: BigDecimal = parsed(&["5", "-5.00"]),
        |it, by| *it = if *it > by { &*it + by } else { by + &*it * BigDecimal::from(0) };
    big_integer: num_bigint::BigInt = parsed(&["0", "-4294967296", "340282366920938463463374607431768211456"]),
        |it, by| *it = (&*it - by) >> 3;
    ordered_floats: OrderedFloat<f64> = [-0.0, f64::MIN_POSITIVE / 2.0, f64::INFINITY, -f64::NAN].map(OrderedFloat),
        |it, by| *it = if it.is_nan() { by } else { *it * by };

    uuids: uuid::Uuid = [0, u128::MAX, 0x1e10 << 112].map(uuid::Uuid::from_u128),
        |it, by| *it = uuid::Uuid::from_u128(it.as_u128().rotate_left(4) ^ by.as_u128());
    ulids: ulid::Ulid = [0, 10, u128::MAX].map(ulid::Ulid::from),
        |it, by| *it = ulid::Ulid::from(u128::from(*it) / 2 + u128::from(by) / 2);
    urls: url::Url = parsed(&["HTTP://Bücher.example:80/a/../%7e b?q=ä#", "https://u:p@[::1]:8443//", "file:///C|/x"]),
        |it, by| { *it = it.join(by.path()).unwrap_or(by); it.query_pairs_mut().append_pair("a b", "&"); };
    addresses: SocketAddr = parsed(&["0.0.0.0:0", "[::ffff:1.2.3.4]:65535", "[fe80::1%7]:80"]),
        |it, by| *it = if it.ip() == IpAddr::from([0; 4]) { by } else { (by.ip().to_canonical(), it.port()).into() };
    networks: ipnet::IpNet = parsed(&["10.1.2.3/8", "::1/128", "0.0.0.0/0"]),
        |it, by| *it = if it.contains(&by) { by } else { by.supernet().unwrap_or(by) };
    versions: semver::Version = parsed(&["1.10.0", "0.0.0-0.a-b+00.1", "1.0.0+0"]),
        |it, by| { it.minor += by.minor; it.pre = by.pre; it.build = by.build; };
    json_values: serde_json::Value = [json!(null), json!({"": [-0.0, 1.0, u64::MAX, i64::MIN]}), json!("1.50")],
        |it, by| *it = json!({"first": it.get("last"), "last": by});
    bit_flags: Rights = [0, 3, 0x81].map(Rights::from_bits_retain), |it, by| it.toggle(by);

    shared_bytes: bytes::Bytes = [&b""[..], b"\xff\0text"].map(bytes::Bytes::from),
        |it, by| *it = [it.slice(it.len() / 2..), by].concat().into();
    byte_buffers: serde_bytes::ByteBuf = [vec![], vec![0xc1; 300]].map(Into::into), |it, by| it.extend(by);
    small_vectors: smallvec::SmallVec<i8, 2> = [&[][..], &[-128, 127, 0]].map(Into::into),
        |it, by| { it.extend(by); it.truncate(4); it.reverse(); it.pop(); };
    array_strings: arrayvec::ArrayString<16> = parsed(&["", "-0.0", "é\0"]),
        |it, by| if it.try_push_str(&by).is_err() { it.clear() };
    compact_strings: compact_str::CompactString = ["", "007", "1.50"].map(Into::into), |it, by| it.push_str(&by);
    smol_strings: smol_str::SmolStr = ["", "1e1", "\n"].map(Into::into), |it, by| *it = [&**it, &by].concat().into();

    index_maps: indexmap::IndexMap<i8, u8> = [[(3, 0), (-1, 1)], [(7, 2), (3, 3)]].map(Into::into),
        |it, by| { it.swap_remove_index(0); it.extend(by); };
    hash_sets_of_enums: HashSet<Grant> = (0..6).map(|n| {
        [Grant::Nobody, Grant::Read(n.to_string()), Grant::Write { path: n.to_string() }].into()
    }), |it, by| it.extend(by);
    heaps: Listed<BinaryHeap<u8>> = [[1, 9, 1], [5, 5, 0]].map(|it| Listed(it.into())),
        |it, by| { it.0.extend(by.0); it.0.pop(); };
    imbl_maps: imbl::HashMap<u8, imbl::Vector<u8>> =
        (0..3).map(|n| (0..40).map(|key| (key * n, imbl::vector![n])).collect()),
        |it, by| *it = it.clone().symmetric_difference(by);
    rpds_maps: rpds::HashTrieMapSync<u8, u8> = (0..3).map(|n| (0..40).map(|key| (key * n, n)).collect()),
        |it, by| by.iter().for_each(|(key, value)| if !it.remove_mut(key) { it.insert_mut(*key, *value) });
    slot_maps_that_only_grow: Listed<Slots> = [slots([]), slots([1, 2])],
        |it, by| by.0.into_iter().for_each(|(_, value)| _ = it.0.insert(value));

    // Neither stores the order of its free slots, so later values get other keys. The values of the slot map depend on
    // their keys, because values that only swap their slots look like a hash set in another order.
    slot_maps: Listed<Slots> = [slots(0..6)], |it, by| {
        let mut insert = |value: &u8| it.0.insert_with_key(|key| value * 32 + key.data().as_ffi() as u8 % 32);
        let keys = Vec::from_iter(by.0.values().map(&mut insert));
        keys.into_iter().rev().step_by(3).for_each(|key| _ = it.0.remove(key));
    }, refused: "the replay of the log has built another state";
    slabs: Listed<slab::Slab<u8>> = [Listed((0..6).enumerate().collect())], |it, by| {
        let keys = Vec::from_iter(by.0.iter().map(|(_, value)| it.0.insert(*value)));
        [keys[3], keys[1]].into_iter().for_each(|key| _ = it.0.remove(key));
    }, refused: "the replay of the log has built another state";

    system_time_before_1970: SystemTime = [UNIX_EPOCH], |it, by| *it = by - Duration::from_secs(1),
        refused: "cannot be encoded";
    path_that_is_no_text: PathBuf = [OsString::from_vec(vec![0xff]).into()], |it, by| it.push(by),
        refused: "cannot be encoded";
    optional_json: Option<serde_json::Value> = [Some(json!(null))], |it, by| *it = by, refused: "comes back";
}
