//! Points at which a test can kill, fail or delay a node; `tests/contracts.toml` lists them.
//!
//! Without the feature `failpoints` they compile to nothing. With it the crate `fail` decides at run time what happens
//! at each, configured by a test or by the environment variable `FAILPOINTS`. The name of a point (`raftBeforeSave`)
//! stands for all nodes of the process, with a node's id in hexadecimal (`raftBeforeSave@1f`) for that node alone.
//!
//! - `return` makes the operation fail, where it can;
//! - `return(abort)` aborts the process;
//! - `sleep(250)` waits for 250 ms, and a callback is called.

/// A named point in the node with this id. A third argument is the return value of an injected failure.
#[doc(hidden)]
#[macro_export]
macro_rules! fail_point {
    ($name:literal, $id:expr) => {
        #[cfg(feature = "failpoints")]
        let _ = $crate::util::failpoint::reached($name, $id);
        #[cfg(not(feature = "failpoints"))]
        let _ = $id;
    };
    ($name:literal, $id:expr, $failure:expr) => {
        #[cfg(feature = "failpoints")]
        if $crate::util::failpoint::reached($name, $id) {
            return $failure;
        }
        #[cfg(not(feature = "failpoints"))]
        let _ = $id;
    };
}
pub use crate::fail_point;

/// Runs the configured action of the point, and returns whether the operation has to fail.
#[cfg(feature = "failpoints")]
pub fn reached(name: &str, id: u64) -> bool {
    let evaluate = |name: &str| -> Option<Option<String>> {
        fail::fail_point!(name, Some);
        None
    };
    let action = evaluate(name).or_else(|| {
        // On the stack: the test that counts a proposal's allocations runs with the failpoints compiled in.
        let mut text = std::io::Cursor::new([0; 128]);
        std::io::Write::write_fmt(&mut text, format_args!("{name}@{id:x}")).ok()?;
        evaluate(str::from_utf8(&text.get_ref()[..text.position() as usize]).ok()?)
    });
    if action.as_ref().is_some_and(|what| what.as_deref() == Some("abort")) {
        std::process::abort();
    }
    action.is_some()
}

/// The error of an operation that is made to fail.
#[cfg(feature = "failpoints")]
pub fn injected() -> std::io::Error {
    std::io::Error::other("injected by a failpoint")
}
