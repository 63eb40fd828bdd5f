//! Replaces the functions whose results differ between members.
//!
//! An authorizer would not be enough: it does not see the arguments, and `date(x)` reads the clock if `x` is 'now'.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, params_from_iter};

use super::{MAX_VALUE_BYTES, Value};

const DATE_FUNCTIONS: [&str; 7] =
    ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];
/// The arguments with which a date function may read the clock or the time zone.
const CLOCK_WORDS: [&str; 5] = ["now", "subsec", "subsecond", "localtime", "utc"];

pub(super) fn replace(connection: &Connection) -> Result<()> {
    let utf8 = FunctionFlags::SQLITE_UTF8;
    let deterministic = FunctionFlags::SQLITE_DETERMINISTIC;
    let originals = Connection::open_in_memory()?;
    originals.set_limit(rusqlite::limits::Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;

    // SQLite's own list, so that it covers the functions of later versions too.
    let volatile: Vec<(String, i32)> = originals
        .prepare("SELECT name, max(narg, -1) FROM pragma_function_list WHERE type = 's' AND flags & ? = 0")?
        .query_map([deterministic.bits()], |row| row.try_into())?
        .collect::<Result<_>>()?;
    for (name, arguments) in volatile {
        connection.create_scalar_function(name.clone().as_str(), arguments, utf8, move |_| {
            refuse(&name)
        })?;
    }

    let originals = Arc::new(Mutex::new(originals));
    for name in DATE_FUNCTIONS {
        let originals = Arc::clone(&originals);
        connection.create_scalar_function(name, -1, utf8 | deterministic, move |call| {
            date(&originals.lock(), name, call)
        })?;
    }
    Ok(())
}

/// Calls SQLite's date function, unless the call depends on the clock or the time zone.
fn date(originals: &Connection, name: &str, call: &Context<'_>) -> Result<Value> {
    let arguments = (0..call.len()).map(|at| call.get_raw(at));
    let lacks_time = call.len() <= usize::from(name == "strftime");
    let names_clock = arguments.clone().any(|value| value.as_bytes().is_ok_and(is_clock_word));
    if lacks_time || names_clock {
        return refuse(name);
    }

    let sql = format!("SELECT {name}({})", vec!["?"; call.len()].join(","));
    originals.prepare_cached(&sql)?.query_row(params_from_iter(arguments), |row| {
        Value::read(row.get_ref(0)?)
            .ok_or_else(|| Error::UserFunctionError("the format is not UTF-8".into()))
    })
}

fn is_clock_word(text: &[u8]) -> bool {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default(); // SQLite reads a C string
    CLOCK_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

fn refuse(name: &str) -> Result<Value> {
    let text =
        format!("refused: {name}() would differ between members; pass the value as a parameter");
    Err(Error::UserFunctionError(text.into()))
}
