//! Turns a panic of the simulated code into a failure. The panic is reported with its place, and not printed.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Once;

thread_local! {
    /// The text of a panic on this thread, while [`catch`] runs.
    static CAUGHT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Does `work`, and turns a panic into its text and place.
///
/// Only the process's panic hook learns of the place. It is replaced for that, once; panics outside of `catch` go to
/// the hook that was there before.
pub(crate) fn catch<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(install_hook);

    let outer = CAUGHT.replace(Some(String::new()));
    let done = panic::catch_unwind(AssertUnwindSafe(work));
    let text = CAUGHT.replace(outer).unwrap_or_default();
    done.unwrap_or(Err(text))
}

fn install_hook() {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if CAUGHT.with_borrow(Option::is_some) {
            CAUGHT.set(Some(describe(info)));
        } else {
            before(info);
        }
    }));
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let message = payload
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| payload.downcast_ref::<&str>().copied())
        .unwrap_or("without a text");

    match info.location() {
        Some(place) => format!("panic at {}:{}: {message}", place.file(), place.line()),
        None => format!("panic: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_with_its_place() {
        assert_eq!(catch(|| Ok(1)), Ok(1));
        let failed = catch::<()>(|| panic!("the boat {}", "leaks")).expect_err("it panics");
        assert!(failed.contains("panics.rs:") && failed.ends_with("the boat leaks"), "{failed}");
    }
}
