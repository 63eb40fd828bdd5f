//! Programs whose fields are drawn at run time, and are read as derived code with `#[serde(default)]` reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use parking_lot::Mutex;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Entry, Service};

/// Every program lists this name in `REMOVED_FIELDS`.
pub(super) const REMOVED: &str = "spare";
/// The field that the migrations change in place. Each multiplies it by ten.
pub(super) const AMOUNT: u32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    U64,
    U32,
    F64,
    F32,
    Text,
    List,
    Set,
    Optional,
    Nested,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Value {
    U64(u64),
    F64(f64),
    F32(f32),
    Text(String),
    List(Vec<u64>),
    Optional(Option<u64>),
    Nested(Option<Option<u64>>),
}

impl Value {
    /// What it means, whatever its type.
    pub(super) fn meaning(&self) -> String {
        match self {
            Self::U64(it) | Self::Optional(Some(it)) | Self::Nested(Some(Some(it))) => {
                it.to_string()
            }
            Self::F64(it) if it.fract() == 0.0 => format!("{it:.0}"),
            Self::F64(it) => it.to_string(),
            Self::F32(it) => Self::F64((*it).into()).meaning(),
            Self::List(it) => {
                let mut sorted = it.clone();
                sorted.sort_unstable();
                format!("{sorted:?}")
            }
            other => format!("{other:?}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Field {
    /// It stays the same when the field is renamed.
    pub(super) id: u32,
    pub(super) name: &'static str,
    pub(super) alias: Option<&'static str>,
    pub(super) kind: Type,
}

/// One build of the service.
#[derive(Clone, Debug, Default)]
pub(super) struct Program {
    pub(super) version: u32,
    pub(super) fields: Vec<Field>,
    /// Those of all versions up to this one, also the removed ones.
    pub(super) migrations: Vec<u32>,
    pub(super) removed_migration: u32,
}

/// The program that runs. A snapshot is encoded on a thread of its own, so one test at a time can use this.
pub(super) static PROGRAM: Mutex<Program> = Mutex::new(Program {
    version: 0,
    fields: Vec::new(),
    migrations: Vec::new(),
    removed_migration: 0,
});

/// A state, or a command that sets some fields. Each value is kept under its field's id.
#[derive(Clone, Debug, Default)]
pub(super) struct Record(pub(super) BTreeMap<u32, Value>);

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let fields = PROGRAM.lock().fields.clone();
        let mut to = to.serialize_struct("Record", self.0.len())?;
        for (field, value) in fields.iter().filter_map(|it| Some((it, self.0.get(&it.id)?))) {
            to.serialize_field(field.name, value)?;
        }
        to.end()
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_struct("Record", &[], Self::default())
    }
}

impl<'de> Visitor<'de> for Record {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        let fields = PROGRAM.lock().fields.clone();
        while let Some(name) = map.next_key::<String>()? {
            let Some(field) = fields.iter().find(|it| it.name == name || it.alias == Some(&name))
            else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = match field.kind {
                Type::U64 => Value::U64(map.next_value()?),
                Type::U32 => Value::U64(map.next_value::<u32>()?.into()),
                Type::F64 => Value::F64(map.next_value()?),
                Type::F32 => Value::F32(map.next_value()?),
                Type::Text => Value::Text(map.next_value()?),
                Type::List => Value::List(map.next_value()?),
                Type::Set => Value::List(Vec::from_iter(map.next_value::<BTreeSet<u64>>()?)),
                Type::Optional => Value::Optional(map.next_value()?),
                Type::Nested => Value::Nested(map.next_value()?),
            };
            self.0.insert(field.id, value);
        }
        Ok(self)
    }
}

/// The service at version `V`, with migration 1 if `LIST` has bit 0 and migration 2 if it has bit 1.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct State<const V: u32, const LIST: usize, const GONE: u32>(pub(super) Record);

impl<const V: u32, const LIST: usize, const GONE: u32> State<V, LIST, GONE> {
    fn migrate(&mut self) {
        if let Some(Value::U64(amount)) = self.0.0.get_mut(&AMOUNT) {
            *amount *= 10;
        }
    }
}

impl<const V: u32, const LIST: usize, const GONE: u32> Service for State<V, LIST, GONE> {
    type Command = Record;
    type Output = ();
    const VERSION: u32 = V;
    const REMOVED_FIELDS: &[&str] = &[REMOVED];
    const REMOVED_MIGRATION: u32 = GONE;
    const MIGRATIONS: &[(u32, fn(&mut Self))] = match LIST {
        0 => &[],
        1 => &[(1, Self::migrate)],
        2 => &[(2, Self::migrate)],
        _ => &[(1, Self::migrate), (2, Self::migrate)],
    };

    fn apply(&mut self, _: Record) {}

    /// No command can hold `Some(None)`, so the number 1 stands for it.
    fn apply_at(&mut self, command: Record, entry: Entry) {
        let has_run = |version: &&u32| **version <= entry.version || **version <= GONE;
        let scale = 10_u64.pow(PROGRAM.lock().migrations.iter().filter(has_run).count() as u32);
        self.0.0.extend(command.0.into_iter().map(|(id, value)| match value {
            Value::U64(amount) if id == AMOUNT => (id, Value::U64(amount * scale)),
            Value::Nested(Some(Some(1))) => (id, Value::Nested(Some(None))),
            value => (id, value),
        }));
    }
}
