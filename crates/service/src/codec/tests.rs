//! The codec alone: bytes, versions, round trips, fingerprints and dropped fields.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::marker::PhantomData;
use std::net::IpAddr;

use super::*;

/// A service of version `V` with the commands `C`, which all need version `NEEDED`.
#[derive(Serialize, Deserialize)]
struct Program<C, const V: u32, const NEEDED: u32>(PhantomData<fn() -> C>);

impl<C, const V: u32, const NEEDED: u32> Clone for Program<C, V, NEEDED> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<C, const V: u32, const NEEDED: u32> Default for Program<C, V, NEEDED> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<C, const V: u32, const NEEDED: u32> Service for Program<C, V, NEEDED>
where
    C: Serialize + DeserializeOwned + 'static,
{
    type Command = C;
    type Output = ();
    const VERSION: u32 = V;
    fn apply(&mut self, _: C) {}
    fn version(_: &C) -> u32 {
        NEEDED
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Old {
    Set { key: u8 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum New {
    Clear,
    Set {
        #[serde(default)]
        ttl: u8,
        key: u8,
    },
}

fn decode_command<S: Service>(bytes: &[u8]) -> Result<S::Command, CodecError> {
    match decode_entry::<S>(bytes)? {
        Logged::Command(command) => Ok(command.value),
        Logged::Migration(version) => panic!("migration {version}"),
    }
}

fn entry<S: Service>(command: &S::Command) -> Bytes {
    encode_command::<S>(command).expect("it decodes again").0
}

#[test]
fn a_command_keeps_its_bytes() {
    let bytes = entry::<Program<Old, 3, 2>>(&Old::Set { key: 7 });
    let header = &b"\x01\x02\0\0\0\x03\0\0\0"[..]; // format 1, needs version 2, written by version 3
    let set_key_7 = b"\x81\xa3Set\x81\xa3key\x07";
    assert_eq!(&bytes[..], [header, set_key_7].concat());
}

#[test]
fn versions_read_each_others_commands_with_added_fields_and_variants() {
    let old = entry::<Program<Old, 0, 0>>(&Old::Set { key: 7 });
    let read = decode_command::<Program<New, 1, 1>>(&old).expect("an older command");
    assert_eq!(read, New::Set { ttl: 0, key: 7 });
    let new = entry::<Program<New, 1, 0>>(&read);
    let read = decode_command::<Program<Old, 0, 0>>(&new).expect("it needs only version 0");
    assert_eq!(read, Old::Set { key: 7 });
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_newer_command_is_refused_although_serde_could_decode_it() {
    let new = entry::<Program<New, 1, 1>>(&New::Set { ttl: 5, key: 7 });
    let read = decode_command::<Program<Old, 0, 0>>(&new);
    assert!(matches!(read, Err(CodecError::Version { needed: 1, own: 0 })), "V2: {read:?}");
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_field_that_was_added_without_a_new_version_is_not_skipped() {
    let new = entry::<Program<New, 0, 0>>(&New::Set { ttl: 5, key: 7 });
    let read = decode_command::<Program<Old, 0, 0>>(&new);
    assert!(matches!(read, Err(CodecError::Skipped(_))), "V2: {read:?}");

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Set { key: u8 },
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum NewTagged {
        Set { key: u8, ttl: u8 },
    }
    let new = entry::<Program<NewTagged, 0, 0>>(&NewTagged::Set { key: 7, ttl: 5 });
    let read = decode_command::<Program<Tagged, 0, 0>>(&new);
    assert!(matches!(read, Err(CodecError::Skipped(_))), "V2: {read:?}");
}

#[test]
fn what_json_cannot_hold_comes_back() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Host { address: IpAddr },
    }
    let host = Tagged::Host { address: [10, 0, 0, 1].into() };
    let value = (BTreeMap::from([((1_u8, -1_i64), f64::INFINITY)]), u128::MAX, host);
    let bytes = encode_answer(&value, usize::MAX).expect("it encodes");
    assert_eq!(decode_answer(&bytes).ok(), Some(value));
}

#[test]
fn bytes_that_are_cut_extended_or_nested_too_deeply_are_refused() {
    type S = Program<Old, 0, 0>;
    let bytes = entry::<S>(&Old::Set { key: 7 });
    for len in 0..bytes.len() {
        decode_command::<S>(&bytes[..len]).expect_err("it is cut off");
    }
    let longer = decode_command::<S>(&[&bytes[..], b"\0"].concat());
    assert!(matches!(longer, Err(CodecError::Trailing(1))), "{longer:?}");

    #[derive(Debug, Deserialize)]
    struct Tree(#[expect(dead_code)] Vec<Self>);
    let nested = |depth| decode_answer::<Tree>(&[vec![0x91; depth], vec![0x90]].concat());
    nested(MAX_DEPTH - 1).expect("it is within the limit");
    nested(100_000).expect_err("it would overflow the stack");

    #[derive(Debug, Deserialize)]
    enum Expression {
        N(#[expect(dead_code)] Box<Self>),
        L,
    }
    let node = b"\x81\xa1N";
    let leaf = b"\xa1L";
    let nested = |depth| decode_answer::<Expression>(&[&node.repeat(depth)[..], leaf].concat());
    nested(MAX_DEPTH - 1).expect("it is within the limit");
    nested(100_000).expect_err("V3: it would overflow the stack");
}

#[test]
fn migrations_and_migrated_snapshots_keep_their_bytes() {
    type S = Program<Old, 3, 0>;
    let migration_to_2 = b"\x02\x02\0\0\0\x03\0\0\0"; // format 2, needs version 2, written by version 3
    assert_eq!(&encode_migration::<S>(2)[..], migration_to_2);

    let snapshot = |migrated| {
        let mut spool = io::Cursor::new(Vec::new());
        write_state(&S::default(), None, Form { needed: 3, migrated }, &mut spool)
            .expect("no disk")
            .expect("a healthy state");
        let bytes = spool.into_inner();
        assert_eq!(decode_state::<S>(&bytes).expect("it decodes").1, migrated);
        bytes
    };
    let plain_header = &b"\x01\x03\0\0\0\x03\0\0\0"[..];
    let migrated_header = &b"\x02\x03\0\0\0\x03\0\0\0"[..];
    let last_migration = b"\x02\0\0\0";
    let empty_state = b"\x90";
    assert_eq!(snapshot(0), [plain_header, empty_state].concat());
    assert_eq!(snapshot(2), [migrated_header, last_migration, empty_state].concat());
}

fn refusal<T: Serialize + DeserializeOwned>(value: &T) -> String {
    encode_answer(value, usize::MAX).expect_err("V3: it would change").to_string()
}

/// A command is proposed only if it comes back unchanged (V3).
#[test]
fn a_value_that_would_change_is_refused_with_its_path_and_without_its_keys() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Number {
        Float(f64),
        Whole(u64),
    }
    #[derive(Serialize, Deserialize)]
    struct Patch {
        name: Option<String>,
        holder: Option<Option<String>>,
    }
    #[derive(Serialize, Deserialize)]
    enum Command {
        Doors {
            patches: HashMap<String, Patch>,
        },
        Flat {
            #[serde(flatten)]
            patch: Patch,
        },
        Set(u8, Vec<Number>),
    }

    let patch = |holder| Patch { name: Some("front".into()), holder };
    let patches = [("a".into(), patch(None)), ("secret".into(), patch(Some(None)))].into();
    assert!(
        refusal(&Command::Doors { patches })
            .starts_with("the field `Doors.patches.*.holder` comes back")
    );
    assert!(
        refusal(&Command::Flat { patch: patch(Some(None)) })
            .starts_with("the field `Flat.holder` ")
    );

    let numbers = vec![Number::Float(1.0), Number::Whole(1)];
    assert!(refusal(&Command::Set(1, numbers)).starts_with("the field `Set.*.*` "));
    assert!(refusal(&Some(())).starts_with("it comes back"));
}

/// A command is proposed only if it comes back unchanged (V3).
#[test]
fn a_command_leaves_room_in_the_state_and_any_depth_is_refused_without_recursion() {
    #[derive(Serialize, Deserialize)]
    struct Tree(Vec<Self>);
    let tree = |depth| (1..depth).fold(Tree(Vec::new()), |tree, _| Tree(vec![tree]));
    let command = |depth| encode_command::<Program<Tree, 0, 0>>(&tree(depth));
    command(MAX_COMMAND_DEPTH).expect("it is within the limit");
    assert!(matches!(command(MAX_COMMAND_DEPTH + 1), Err(CodecError::TooDeep { .. })), "V3");
    let bytes = encode_answer(&tree(MAX_DEPTH), usize::MAX).expect("it is within the limit");
    decode_answer::<Tree>(&bytes).expect("what passes the walk passes the decoder");
    sample(&tree(MAX_DEPTH + 1)).expect_err("the decoder would refuse it");

    #[derive(Serialize)]
    struct List(Option<Box<Self>>);
    let list = (0..1_000_000).fold(List(None), |list, _| List(Some(Box::new(list))));
    sample(&list).expect_err("it has no depth in MessagePack, but in the stack");
    std::mem::forget(list);
}

/// Members compare their states, without false alarms (V10).
#[test]
fn the_second_hash_ignores_the_order_of_every_sequence_and_keeps_its_value() {
    type Lists = Vec<(Option<Vec<u8>>, BTreeMap<Vec<u8>, Vec<u8>>)>;
    let both = |lists: &Lists| hashes(lists).expect("it is shallow");
    let item = |first: [u8; 2], key: [u8; 2], value: [u8; 2]| {
        (Some(first.into()), [(key.into(), value.into())].into())
    };

    let state = both(&vec![item([1, 2], [3, 4], [5, 6]), (None, [].into())]);
    let shuffled = both(&vec![(None, [].into()), item([2, 1], [4, 3], [6, 5])]);
    assert!(state.ordered != shuffled.ordered && state.unordered == shuffled.unordered, "V13");
    for other in
        [item([3, 4], [1, 2], [5, 6]), item([1, 2], [5, 6], [3, 4]), item([1, 2], [3, 4], [5, 5])]
    {
        assert_ne!(both(&vec![other, (None, [].into())]).unordered, state.unordered, "V13");
    }
    assert_eq!(
        state.unordered,
        Some(11_085_661_824_403_957_312),
        "members of different releases compare it"
    );
}

#[test]
fn a_fingerprint_ignores_the_order_of_hashes_and_keeps_its_value() {
    type Rest = (Result<f32, ()>, Option<Option<char>>, i64, bool, Vec<u32>);
    #[derive(Clone, Serialize)]
    #[serde(into = "Vec<u32>")]
    struct Listed(HashSet<u32>);
    impl From<Listed> for Vec<u32> {
        fn from(set: Listed) -> Self {
            set.0.into_iter().collect()
        }
    }
    #[derive(Serialize)]
    struct State {
        map: HashMap<u32, HashSet<u32>>,
        listed: Listed,
        list: Box<[u32]>,
        queue: Option<std::collections::VecDeque<u32>>,
        rest: Rest,
    }

    let state = |[list, queue, vec]: [[u32; 2]; 3]| {
        let state = State {
            map: (0..50).map(|key| (key, (0..key).collect())).collect(),
            listed: Listed((0..50).collect()),
            list: list.into(),
            queue: Some(queue.into()),
            rest: (Ok(0.5), Some(None), -1, true, vec.into()),
        };
        fingerprint(&state).expect("it is shallow")
    };

    let (up, down) = ([1, 2], [2, 1]);
    for _ in 0..10 {
        assert_eq!(
            state([up; 3]),
            6_358_594_062_623_105_935,
            "V10: members of all releases compare this number"
        );
    }

    for lists in [[down, up, up], [up, down, up], [up, up, down]] {
        assert_ne!(state(lists), state([up; 3]), "{lists:?}");
    }

    let swapped =
        [[(1, 2), (3, 4)], [(1, 4), (3, 2)]].map(|it| fingerprint(&HashMap::from(it)).ok());
    assert_ne!(swapped[0], swapped[1]);
    assert_eq!(fingerprint(&Some(7_u8)).ok(), fingerprint(&7_i64).ok(), "they are stored alike");
}

/// What a program with the type `T` makes of a stored value, which is given as JSON.
pub(super) fn upgrade<T: Serialize + DeserializeOwned>(json: &str, removed: &[&str]) -> Upgrade {
    let stored: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let body = &encode(Vec::new(), &stored).expect("it encodes");
    let stored = Stored::<T> {
        value: decode_answer(body).expect("it decodes"),
        needed: 0,
        writer: 0,
        is_nested: false,
        body,
    };
    stored.upgrade(removed).expect("it encodes")
}

fn findings<T: Serialize + DeserializeOwned>(
    json: &str,
    removed: &[&str],
) -> (Option<String>, bool) {
    let Findings { dropped, has_alias, .. } = upgrade::<T>(json, removed).findings;
    (dropped, has_alias)
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_dropped_field_is_told_from_an_alias_and_from_one_without_a_value() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Limits {
        size: u32,
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct User {
        #[serde(alias = "nick")]
        name: String,
        email: Option<String>,
        limits: Limits,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Event {
        Joined {
            #[serde(flatten)]
            user: User,
        },
    }

    let dropped = |name: &str| (Some(name.to_owned()), false);
    let (nothing, alias) = ((None, false), (None, true));
    for (json, removed, expected) in [
        (r#"{"kind":"Joined","name":"a"}"#, &[][..], &nothing),
        (r#"{"kind":"Joined","nick":"a"}"#, &[], &alias),
        (r#"{"kind":"Joined","mail":null,"tags":[],"note":""}"#, &[], &nothing),
        (r#"{"kind":"Joined","mail":"a@b"}"#, &[], &dropped("mail")),
        (r#"{"kind":"Joined","mail":"a@b"}"#, &["mail"], &nothing),
        (r#"{"kind":"Joined","size":9}"#, &[], &dropped("size")), // it has moved
        (r#"{"kind":"Joined","limits":{"size":1,"name":"b"},"name":"a"}"#, &[], &dropped("name")),
        (r#"{"kind":"Joined","old":{"a":1,"b":2}}"#, &["old"], &nothing),
        (r#"{"kind":"Joined","old":{"a":1},"older":0}"#, &["old"], &dropped("older")),
    ] {
        assert_eq!(&findings::<Event>(json, removed), expected, "V8: {json}");

        let many = (0..300).map(|n| format!(r#""key {n}":{{"kind":"Joined","name":"{n}"}},"#));
        let many = format!(r#"{{{}"last":{json}}}"#, many.collect::<String>());
        assert_eq!(
            findings::<HashMap<String, Event>>(&many, removed).0,
            expected.0,
            "V8: {json} among many"
        );
    }
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_field_is_dropped_by_one_of_two_variants_or_by_its_move_or_below_an_alias() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Event {
        Deposit { amount: u8, note: String },
        Withdraw { amount: u8 },
    }
    let events =
        r#"[{"kind":"Deposit","amount":1,"note":"a"},{"kind":"Withdraw","amount":1,"note":"a"}]"#;
    assert_eq!(findings::<Vec<Event>>(events, &[]).0.as_deref(), Some("note"), "V8");

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Settings {
        limits: (u8, u8),
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        settings: Settings,
        #[serde(alias = "people")]
        users: HashMap<String, Settings>,
    }
    assert_eq!(findings::<State>(r#"{"limits":[5,6]}"#, &[]).0.as_deref(), Some("limits"), "V8");
    let users = (0..2 * 256).map(|n| format!(r#""{n}":{{}},"#)).collect::<String>();
    let state = format!(r#"{{"people":{{{users}"last":{{"age":3}}}}}}"#);
    assert_eq!(findings::<State>(&state, &[]), (Some("age".into()), true), "V8");
    assert_eq!(
        findings::<State>(r#"{"people":{}}"#, &[]),
        (None, true),
        "an alias counts without a value too"
    );
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_field_of_the_same_version_is_missed_whatever_the_length_of_its_new_name() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Renamed {
        #[serde(default)]
        quantity: u32,
        #[serde(default)]
        stock: HashMap<u8, u8>,
    }

    let read = |name: &str| {
        let stock = BTreeMap::from_iter((0..50_u8).map(|it| (it, it)));
        let map_of_two = b"\x82";
        let mut bytes = [&header::<Program<Old, 0, 0>>(PLAIN, 0)[..], map_of_two].concat();
        bytes = encode(encode(bytes, &name).expect("a text"), &7).expect("a number");
        bytes = encode(encode(bytes, &"stock").expect("a text"), &stock).expect("a map");
        decode_command::<Program<Renamed, 0, 0>>(&bytes)
    };
    assert_eq!(read("quantity").expect("only the order differs").quantity, 7);

    for name in ["qty", "quantiyt", "the_quantity"] {
        let read = read(name);
        assert!(matches!(&read, Err(CodecError::Skipped(Some(it))) if it == name), "V2: {read:?}");
    }
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_narrower_type_is_found_only_if_it_changes_a_stored_value() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct State {
        rates: Vec<f32>,
        total: f64,
        tags: HashMap<String, HashSet<u8>>,
        #[serde(alias = "left")]
        first: HashSet<u8>,
        #[serde(alias = "right")]
        second: HashSet<u8>,
    }

    for (json, dropped) in [
        (r#"{"rates":[0.5,3],"total":9007199254740992,"tags":{"a":[1,2,3]}}"#, None),
        (r#"{"rates":[0.5,0.1]}"#, Some("rates")),
        (r#"{"total":9007199254740993}"#, Some("total")),
        (r#"{"tags":{"a":[1,2,3],"secret":[1,2,1]}}"#, Some("tags")),
        (r#"{"left":[1,2],"right":[3,4,5]}"#, None),
        (r#"{"left":[1,2],"right":[3,4,4]}"#, Some("right")),
    ] {
        assert_eq!(findings::<State>(json, &[]).0.as_deref(), dropped, "V8: {json}");
        assert_eq!(
            findings::<State>(json, &Vec::from_iter(dropped)).0,
            None,
            "it is declared: {json}"
        );
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn nested_options_keep_their_bytes_and_wait_for_their_level() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Job(Option<serde_json::Value>, Option<Option<()>>, Option<u8>);
    impl Service for Job {
        type Command = ();
        type Output = ();
        fn apply(&mut self, (): ()) {}
    }
    let job = Job(Some(serde_json::Value::Null), Some(Some(())), None);
    let write = |migrated| {
        let mut spool = io::Cursor::new(Vec::new());
        let written = write_state(&job, None, Form { needed: 0, migrated }, &mut spool);
        written.expect("no disk").map(|()| spool.into_inner())
    };

    let nested_header = &b"\x03\0\0\0\0\0\0\0\0"[..];
    let nested_and_migrated_header = b"\x04\0\0\0\0\0\0\0\0\x02\0\0\0";
    let encoded_job = b"\x93\xd4S\x01\xd4S\x02\xc0";
    for (migrated, header) in [(0, nested_header), (2, nested_and_migrated_header)] {
        let bytes = write(migrated).expect("V4: it comes back");
        assert_eq!(bytes, [header, encoded_job].concat());
        let (stored, read) = decode_state::<Job>(&bytes).expect("it decodes");
        assert_eq!((&stored.value, read), (&job, migrated));
        for len in 0..bytes.len() {
            assert!(decode_state::<Job>(&bytes[..len]).is_err(), "it is cut off");
        }
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn a_state_that_changes_is_stored_only_if_a_start_accepts_it() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Number {
        Float(f64),
        Whole(u64),
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct State {
        number: Option<Number>,
        #[serde(skip_deserializing)]
        rate: f64,
    }

    impl Service for State {
        type Command = ();
        type Output = ();
        fn apply(&mut self, (): ()) {}
    }

    for (whole, rate, is_stored) in
        [(1 << 53, 0.0, true), (1 << 53 | 1, 0.0, false), (1 << 53, 0.1, true)]
    {
        let (state, mut spool) =
            (State { number: Some(Number::Whole(whole)), rate }, io::Cursor::new(Vec::new()));
        let verdict = write_state(&state, None, Form::default(), &mut spool).expect("no disk");
        assert_eq!(matches!(verdict, Err(CodecError::Changed(_))), is_stored, "V4: {verdict:?}");
        assert_eq!(decode_state::<State>(spool.get_ref()).is_ok(), is_stored, "V4");
    }
}
