//! The logger of the tests. It prints what `RUST_LOG` asks for, and can record the sentences that an operator reads.

use std::sync::LazyLock;

use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;

/// `log` takes one logger for a process, so tests tell lines apart by the member that they name.
struct Lines {
    printer: env_logger::Logger,
    /// `None` until a test asks for lines.
    recorded: Mutex<Option<Vec<String>>>,
}

static LINES: LazyLock<Lines> = LazyLock::new(|| {
    let printer = env_logger::builder().is_test(true).build();
    log::set_max_level(printer.filter());
    Lines { printer, recorded: Mutex::new(None) }
});

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        self.printer.log(record);
        if record.level() <= Level::Info
            && let Some(recorded) = &mut *self.recorded.lock()
        {
            recorded.push(record.args().to_string());
        }
    }

    fn flush(&self) {}
}

pub(crate) fn install() {
    let _ = log::set_logger(&*LINES); // a second call in the same process finds it set
}

/// Records lines from now on, without their key-value pairs.
pub(crate) fn record() {
    install();
    LINES.recorded.lock().get_or_insert_default();
    log::set_max_level(LINES.printer.filter().max(LevelFilter::Info));
}

/// The recorded lines that hold all of these texts.
pub(crate) fn with(texts: &[&str]) -> Vec<String> {
    let recorded = LINES.recorded.lock();
    let lines = recorded.iter().flatten();
    lines.filter(|line| texts.iter().all(|text| line.contains(text))).cloned().collect()
}
