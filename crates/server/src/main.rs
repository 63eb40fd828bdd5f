//! The binary `oarlock`.
#![deny(unsafe_code)]

use std::process::ExitCode;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "there is no other way to configure the allocator")]
mod allocator;

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        allocator::set_thresholds();
        allocator::trim_periodically();
    }
    oarlock_server::main()
}
