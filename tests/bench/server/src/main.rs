//! `cargo xtask bench server`: `oarlock` beside etcd, called by the same client in one run.

mod caller;
mod client;
mod contender;
mod footprint;
mod light;
mod load;
mod measure;
mod proxy;
mod watcher;
mod work;
mod writers;

use std::process::ExitCode;

fn main() -> ExitCode {
    match work::BENCH.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
