//! The macros of the crate `log`, for threads that must outlive a logger's panic, as of `eprintln!` on a closed pipe
//! (O62).

pub(crate) use ::log::Level;

macro_rules! log_at {
    ($($all:tt)+) => {
        drop(::std::panic::catch_unwind(::std::panic::AssertUnwindSafe(|| ::log::log!($($all)+))))
    };
}

macro_rules! log_error {
    ($($all:tt)+) => { $crate::log::log!(::log::Level::Error, $($all)+) };
}

macro_rules! log_warn {
    ($($all:tt)+) => { $crate::log::log!(::log::Level::Warn, $($all)+) };
}

macro_rules! log_info {
    ($($all:tt)+) => { $crate::log::log!(::log::Level::Info, $($all)+) };
}

macro_rules! log_debug {
    ($($all:tt)+) => { $crate::log::log!(::log::Level::Debug, $($all)+) };
}

pub(crate) use {
    log_at as log, log_debug as debug, log_error as error, log_info as info, log_warn as warn,
};
