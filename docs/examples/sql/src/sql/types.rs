//! Statements and their answers. Their JSON is in the log and in the sessions, so later versions must read it.

use rusqlite::types::{Assign, Null, ToSql, ValueRef};
use serde::{Deserialize, Serialize};

/// One statement, and the values for its `?`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statement {
    pub sql: String,
    #[serde(default)]
    pub params: Vec<Value>,
}

impl Statement {
    pub fn new(sql: &str, params: impl Into<Vec<Value>>) -> Self {
        Self { sql: sql.to_owned(), params: params.into() }
    }
}

impl From<&str> for Statement {
    fn from(sql: &str) -> Self {
        Self::new(sql, [])
    }
}

/// The result of each statement, or the reason why none of them has had an effect.
pub type Answer = Result<Vec<Rows>, String>;

/// The result of one statement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
    /// Rows that were inserted, updated or deleted, also by triggers and foreign keys.
    pub changed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

impl Value {
    /// `None` for the values that JSON lacks: infinity, and text that is not UTF-8.
    pub(super) fn read(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Null => Some(Self::Null),
            ValueRef::Integer(number) => Some(Self::Integer(number)),
            ValueRef::Real(number) => number.is_finite().then_some(Self::Real(number)),
            ValueRef::Text(text) => String::from_utf8(text.to_vec()).ok().map(Self::Text),
            ValueRef::Blob(bytes) => Some(Self::Blob(bytes.to_vec())),
        }
    }
}

impl ToSql for Value {
    fn to_sql(&self, to: Assign<'_>) -> rusqlite::Result<()> {
        match self {
            Self::Null => Null.to_sql(to),
            Self::Integer(number) => number.to_sql(to),
            Self::Real(number) => number.to_sql(to),
            Self::Text(text) => text.to_sql(to),
            Self::Blob(bytes) => bytes.to_sql(to),
        }
    }
}
