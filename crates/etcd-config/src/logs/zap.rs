//! Log lines as etcd writes them. Source: `DefaultZapLoggerConfig` in its `client/pkg/logutil/zap.go`.

use jiff::Timestamp;
use log::{
    Level, Record,
    kv::{self, Key, Value, VisitSource},
};

/// The fields that every line has. A key-value of such a name gets an underscore behind it.
const RESERVED: [&str; 5] = ["level", "ts", "logger", "caller", "msg"];

/// One JSON object, without a line end.
pub(super) fn json(record: &Record<'_>, now: Timestamp) -> String {
    let level = level(record);
    let logger = quoted(record.target());
    let caller = quoted(caller(record));
    let message = quoted(record.args());
    let fields = fields(record);

    let comma = if fields.is_empty() { "" } else { "," };
    format!(
        r#"{{"level":"{level}","ts":"{now:.6}","logger":{logger},"caller":{caller},"msg":{message}{comma}{fields}}}"#
    )
}

/// The same values between tabs, and then the fields as JSON.
pub(super) fn console(record: &Record<'_>, now: Timestamp) -> String {
    let level = level(record);
    let logger = record.target();
    let caller = caller(record);
    format!("{now:.6}\t{level}\t{logger}\t{caller}\t{}", message(record))
}

/// The message in one line, and then the fields as JSON.
pub(super) fn message(record: &Record<'_>) -> String {
    let mut line = String::new();
    for character in record.args().to_string().chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }

    let fields = fields(record);
    if fields.is_empty() { line } else { format!("{line}\t{{{fields}}}") }
}

fn level(record: &Record<'_>) -> &'static str {
    match record.level() {
        Level::Error => "error",
        Level::Warn => "warn",
        Level::Info => "info",
        Level::Debug | Level::Trace => "debug", // zap has no lower level
    }
}

/// The file with its directory, and the line.
fn caller(record: &Record<'_>) -> String {
    let file = record.file().unwrap_or("undefined");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(slash, _)| slash + 1);
    format!("{}:{}", &file[start..], record.line().unwrap_or(0))
}

fn quoted(text: impl ToString) -> String {
    serde_json::Value::String(text.to_string()).to_string()
}

/// The key-values as members of a JSON object.
fn fields(record: &Record<'_>) -> String {
    let mut fields = Fields(Vec::new());
    drop(record.key_values().visit(&mut fields));
    fields.0.join(",")
}

struct Fields(Vec<String>);

impl VisitSource<'_> for Fields {
    fn visit_pair(&mut self, key: Key<'_>, value: Value<'_>) -> Result<(), kv::Error> {
        let mark = if RESERVED.contains(&key.as_str()) { "_" } else { "" };
        // Readers of JSON round larger integers, such as the ids of members.
        let is_exact = value.to_i64().is_some_and(|number| number.unsigned_abs() <= 1 << 53);
        let is_bare = is_exact || value.to_bool().is_some();
        let value = if is_bare { value.to_string() } else { quoted(value) };
        self.0.push(format!("{}:{value}", quoted(format_args!("{key}{mark}"))));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_the_fields_of_etcd_and_texts_stay_texts() {
        let values: [(&str, Value<'_>); 4] = [
            ("term", 7.into()),
            ("id", u64::MAX.into()),
            ("level", "1.\"".into()),
            ("ok", true.into()),
        ];

        let mut record = Record::builder();
        record.level(Level::Warn).target("t").file(Some("crates/a/src/b/c.rs")).line(Some(3));
        let record = record.key_values(&values).args(format_args!("a \"b\"\n\tc")).build();
        let fields = r#""term":7,"id":"18446744073709551615","level_":"1.\"","ok":true"#;
        let time = "1970-01-01T00:00:00.000000Z";

        assert_eq!(
            json(&record, Timestamp::UNIX_EPOCH),
            format!(
                r#"{{"level":"warn","ts":"{time}","logger":"t","caller":"b/c.rs:3","msg":"a \"b\"\n\tc",{fields}}}"#
            )
        );
        assert_eq!(
            console(&record, Timestamp::UNIX_EPOCH),
            format!("{time}\twarn\tt\tb/c.rs:3\ta \"b\"\\n\\tc\t{{{fields}}}")
        );
    }
}
