//! What the crates log as a warning or an error. A process has one logger, so tests tell their lines apart by a
//! version that no other test has, or by the member's id.

use parking_lot::Mutex;

struct Reports(Mutex<Vec<String>>);

static REPORTS: Reports = Reports(Mutex::new(Vec::new()));

impl log::Log for Reports {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let id = record.key_values().get("id".into()).map(|id| format!(" (id {id})"));
        self.0.lock().push(format!("{}{}", record.args(), id.unwrap_or_default()));
    }

    fn flush(&self) {}
}

/// Records the lines from now on.
pub(crate) fn record() {
    let _ = log::set_logger(&REPORTS); // another test may have set it
    log::set_max_level(log::LevelFilter::Warn);
}

/// Removes and returns the lines that hold all of these texts.
pub(crate) fn take(texts: &[&str]) -> Vec<String> {
    let is_wanted = |line: &mut String| texts.iter().all(|text| line.contains(text));
    REPORTS.0.lock().extract_if(.., is_wanted).collect()
}
