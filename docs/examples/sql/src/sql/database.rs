//! A connection that runs the statements of clients within the rules and limits.

use std::path::Path;

use rusqlite::limits::Limit;
use rusqlite::{Connection, OpenFlags, Params, StatementStatus, ffi, params_from_iter};

use super::error::Fault;
use super::rules::{HIDDEN_FROM_QUERIES, HIDDEN_FROM_WRITES, Rules, check_names};
use super::{
    Answer, MAX_ANSWER_BYTES, MAX_STATEMENTS, MAX_STEPS, MAX_VALUE_BYTES, Rows, Statement, Value,
    functions,
};

pub struct Database {
    /// For the program's own SQL, to which no rule applies.
    pub(crate) connection: Connection,
    rules: Rules,
    is_writer: bool,
}

impl Database {
    /// The one connection that changes the database.
    pub(crate) fn writer(file: &Path) -> rusqlite::Result<Self> {
        let connection = Connection::open(file)?;
        functions::replace(&connection)?;
        Self::new(connection, true)
    }

    /// A connection for queries. A query runs on one member, so it may use the clock and random numbers.
    pub fn reader(file: &Path) -> rusqlite::Result<Self> {
        Self::new(Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?, false)
    }

    fn new(mut connection: Connection, is_writer: bool) -> rusqlite::Result<Self> {
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        Ok(Self { rules: Rules::install(&mut connection)?, connection, is_writer })
    }

    /// Runs a statement of the program itself.
    pub(crate) fn own(&self, sql: &str, params: impl Params) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute(params).map(drop)
    }

    /// Runs a client's statements until one fails, and undoes nothing. The outer error is a fault of this member.
    pub fn run(&self, statements: &[Statement]) -> rusqlite::Result<Answer> {
        match self.run_all(statements) {
            Ok(results) => Ok(Ok(results)),
            Err(Fault::Statement(text)) => Ok(Err(text)),
            Err(Fault::Member(error)) => Err(error),
        }
    }

    fn run_all(&self, statements: &[Statement]) -> Result<Vec<Rows>, Fault> {
        if statements.len() > MAX_STATEMENTS {
            return Err(Fault::refused(&format!("more than {MAX_STATEMENTS} statements")));
        }

        let mut used = Used::default();
        let mut results = Vec::new();
        for statement in statements {
            results.push(self.rules.enforce(|| self.run_one(statement, &mut used))?);
        }

        if self.violates_deferred_keys() {
            return Err(Fault::Statement("FOREIGN KEY constraint failed".into()));
        }
        Ok(results)
    }

    fn run_one(
        &self,
        Statement { sql, params }: &Statement,
        used: &mut Used,
    ) -> Result<Rows, Fault> {
        check_names(sql, if self.is_writer { HIDDEN_FROM_WRITES } else { HIDDEN_FROM_QUERIES })?;
        // Not from the cache: the authorizer runs only while a statement is prepared, and the cache holds our COMMIT.
        let mut prepared = self.connection.prepare(sql)?;
        if self.is_writer && prepared.is_explain() != 0 {
            return Err(Fault::refused("EXPLAIN in a write"));
        }
        if !self.is_writer && !prepared.readonly() {
            return Err(Fault::refused("a write in a query"));
        }

        let before = self.connection.total_changes();
        let rows = read_rows(&mut prepared, params, used);
        used.steps += prepared.get_status(StatementStatus::VmStep) as u64;
        if used.steps > MAX_STEPS && !matches!(rows, Err(Fault::Member(_))) {
            return Err(Fault::too_many_steps());
        }

        let rows = rows?;
        let columns: Vec<_> = prepared.column_names().map(String::from).collect();
        for name in &columns {
            used.add_to_answer(name.len())?;
        }
        Ok(Rows { columns, rows, changed: self.connection.total_changes() - before })
    }

    /// SQLite checks deferred foreign keys at the commit, which belongs to the whole batch and must not fail.
    #[allow(unsafe_code, reason = "rusqlite does not wrap sqlite3_db_status")]
    fn violates_deferred_keys(&self) -> bool {
        let mut now = 0;
        let mut highest = 0;
        // SAFETY: the connection is open and used by this thread alone, and both pointers are valid during the call.
        unsafe {
            ffi::sqlite3_db_status(
                self.connection.handle(),
                ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
                &mut now,
                &mut highest,
                0,
            );
        }
        now != 0
    }
}

/// How much of the limits a transaction has used.
#[derive(Default)]
struct Used {
    steps: u64,
    answer_bytes: usize,
}

impl Used {
    fn add_to_answer(&mut self, len: usize) -> Result<(), Fault> {
        self.answer_bytes += len + 8;
        if self.answer_bytes > MAX_ANSWER_BYTES {
            return Err(Fault::refused(&format!(
                "an answer of more than {MAX_ANSWER_BYTES} bytes"
            )));
        }
        Ok(())
    }
}

fn read_rows(
    prepared: &mut rusqlite::Statement<'_>,
    params: &[Value],
    used: &mut Used,
) -> Result<Vec<Vec<Value>>, Fault> {
    let mut cursor = prepared.query(params_from_iter(params))?;
    let mut rows = Vec::new();
    while let Some(row) = cursor.next()? {
        rows.push(read_row(row, used)?);
    }
    Ok(rows)
}

fn read_row(row: &rusqlite::Row<'_>, used: &mut Used) -> Result<Vec<Value>, Fault> {
    let mut values = Vec::new();
    for column in 0..row.as_ref().column_count() {
        let value = row.get_ref(column)?;
        used.add_to_answer(value.as_bytes().map_or(0, <[u8]>::len))?;
        let Some(value) = Value::read(value) else {
            return Err(Fault::refused("infinity or invalid UTF-8 in an answer"));
        };
        values.push(value);
    }
    Ok(values)
}
