//! The binary `oarlock`.
#![deny(unsafe_code)]

use std::process::ExitCode;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "there is no other way to configure the allocator")]
mod allocator;

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        allocator::give_free_memory_back();
        allocator::trim_when_idle();
    }
    oarlock_server::main()
}
