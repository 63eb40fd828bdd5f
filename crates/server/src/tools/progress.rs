//! The line of progress that subcommands show on stderr, if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle, WeakProgressBar};
use log::{Log, Metadata, Record};
use parking_lot::Mutex;

/// The time between two updates.
const INTERVAL: Duration = Duration::from_millis(200);

/// The line that is on the terminal.
static SHOWN: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// What a line shows beside the elapsed time and the name of the step.
#[derive(Clone, Copy)]
pub(super) enum Measure {
    Nothing,
    /// The position, in bytes.
    Bytes,
    /// The position, as a share of this length.
    ShareOf(u64),
}

/// Shows a line for `step` in place of any earlier one. It is erased on drop, so drop it before printing a result.
pub(super) fn show(step: &'static str, measure: Measure) -> ProgressBar {
    if let Some(earlier) = shown() {
        earlier.finish_and_clear();
    }

    let (bar, template) = match measure {
        Measure::Nothing => (ProgressBar::no_length(), ""),
        Measure::Bytes => (ProgressBar::no_length(), ": {decimal_bytes}"),
        Measure::ShareOf(len) => (ProgressBar::new(len), " [{bar:30}] {percent}%"),
    };
    if bar.is_hidden() {
        return bar;
    }

    let style = ProgressStyle::with_template(&format!("{{elapsed_precise}} {step}{template}"));
    let style = style.expect("the templates are valid").progress_chars("#.");
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    bar.tick();
    bar.enable_steady_tick(INTERVAL);
    *SHOWN.lock() = Some(bar.downgrade());
    bar
}

fn shown() -> Option<ProgressBar> {
    SHOWN.lock().as_ref()?.upgrade()
}

/// A logger whose lines appear above the line of progress, and not within it.
pub(crate) struct AboveProgress<L>(pub(crate) L);

impl<L: Log> Log for AboveProgress<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        match shown() {
            Some(bar) => bar.suspend(|| self.0.log(record)),
            None => self.0.log(record),
        }
    }

    fn flush(&self) {
        self.0.flush();
    }
}
