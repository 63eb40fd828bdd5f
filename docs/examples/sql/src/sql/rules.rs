//! The SQL that clients may not run, and the hooks that detect it.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};

use super::MAX_STEPS;
use super::error::Fault;

/// Tables of this program, and tables that show one member's file or connection.
pub(super) const HIDDEN_FROM_WRITES: &[&str] = &["oarlock_", "sqlite_", "pragma_", "dbstat"];
pub(super) const HIDDEN_FROM_QUERIES: &[&str] = &["oarlock_"];

const STEPS_PER_CHECK: u16 = 1000;

/// Searches the text, because the authorizer is not told of every name: not of `REFERENCES x`, nor of `RENAME TO x`.
pub(super) fn check_names(sql: &str, hidden: &[&str]) -> Result<(), Fault> {
    let sql = sql.to_ascii_lowercase();
    if let Some(name) = hidden.iter().find(|name| sql.contains(**name)) {
        return Err(Fault::refused(&format!(
            "`{name}` is reserved; pass such text as a parameter"
        )));
    }
    if sql.contains('\0') {
        return Err(Fault::refused("a NUL, at which SQLite would stop reading"));
    }
    Ok(())
}

/// What the hooks have seen of a client's statement.
#[derive(Default)]
struct Seen {
    steps: u64,
    refusal: Option<&'static str>,
    /// ALTER TABLE checks the rows by a PRAGMA, whose steps the statement's count lacks. So it is never interrupted.
    alters_table: bool,
}

impl Seen {
    fn authorize(&mut self, context: AuthContext<'_>) -> Authorization {
        match context.action {
            AuthAction::AlterTable { .. } => self.alters_table = true,
            AuthAction::Pragma { pragma_name: "quick_check", .. } if self.alters_table => {}
            _ => self.refusal = self.refusal.or(objection(context)),
        }
        if self.refusal.is_some() { Authorization::Deny } else { Authorization::Allow }
    }

    fn is_runaway(&self) -> bool {
        self.steps > 2 * MAX_STEPS && !self.alters_table
    }
}

/// The hooks of a connection. They hold `None`, and allow everything, while the program runs its own SQL.
pub(super) struct Rules(Arc<Mutex<Option<Seen>>>);

impl Rules {
    pub(super) fn install(connection: &mut Connection) -> rusqlite::Result<Self> {
        let shared = Arc::new(Mutex::new(None::<Seen>));

        let seen = Arc::clone(&shared);
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            seen.lock().as_mut().map_or(Authorization::Allow, |seen| seen.authorize(context))
        }))?;

        let seen = Arc::clone(&shared);
        connection.update_hook(Some(move |_: Action, _: &str, _: &str, rowid| {
            if rowid == i64::MAX
                && let Some(seen) = &mut *seen.lock()
            {
                seen.refusal = Some("the largest rowid, after which SQLite picks rowids at random");
            }
        }))?;

        // This count includes loading the schema, which members do at different times. So it only stops a statement
        // that is far beyond the limit. The statement's own, exact count decides the answer.
        let seen = Arc::clone(&shared);
        connection.progress_handler(
            STEPS_PER_CHECK.into(),
            Some(move || {
                let mut seen = seen.lock();
                let Some(seen) = seen.as_mut() else { return false };
                seen.steps += u64::from(STEPS_PER_CHECK);
                seen.is_runaway()
            }),
        )?;
        Ok(Self(shared))
    }

    /// Runs a client's statement with the hooks on.
    pub(super) fn enforce<T>(&self, run: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        *self.0.lock() = Some(Seen::default());
        let result = run();
        match self.0.lock().take().and_then(|seen| seen.refusal) {
            Some(refusal) if !matches!(result, Err(Fault::Member(_))) => {
                Err(Fault::refused(refusal))
            }
            _ => result,
        }
    }
}

fn objection(context: AuthContext<'_>) -> Option<&'static str> {
    use AuthAction::*;
    match context.action {
        Select | Recursive | Function { .. } | Read { .. } | Update { .. } | Delete { .. } => None,
        _ if context.database_name == Some("temp") => {
            Some("temporary objects, which a restart would lose")
        }
        // An exhausted counter gives SQLITE_FULL, as a full disk does, and that would end every member.
        CreateTable { table_name: "sqlite_sequence" } => {
            Some("AUTOINCREMENT; use INTEGER PRIMARY KEY alone")
        }
        CreateTable { table_name: "sqlite_stat1" } | Analyze { .. } => Some("ANALYZE"),
        Insert { .. } | Reindex { .. } => None,
        CreateTable { .. } | CreateIndex { .. } | CreateView { .. } | CreateTrigger { .. } => None,
        DropTable { .. } | DropIndex { .. } | DropView { .. } | DropTrigger { .. } => None,
        Transaction { .. } | Savepoint { .. } => {
            Some("transaction control; each call is one transaction")
        }
        Attach { .. } | Detach { .. } => Some("ATTACH and DETACH"),
        Pragma { .. } => Some("PRAGMA"),
        CreateVtable { .. } => Some("virtual tables"),
        _ => Some("this kind of statement"),
    }
}
