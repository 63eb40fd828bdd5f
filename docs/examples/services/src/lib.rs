//! What the three services in `src/bin` share. Knows nothing of keys, jobs or locks.
//!
//! A service implements [`machine::State`], calls [`start::start`], and gives its commands to [`server::serve`].

pub mod expiry;
pub mod machine;
pub mod members;
pub mod metrics;
pub mod operator;
pub mod reply;
pub mod server;
pub mod session;
pub mod start;

/// An error that ends the process.
pub type Fatal = Box<dyn std::error::Error + Send + Sync>;

/// Runs a service on one thread, and prints its error with all causes. The node has threads of its own.
#[tokio::main(flavor = "current_thread")]
pub async fn run(service: impl Future<Output = Result<(), Fatal>>) -> std::process::ExitCode {
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("info,raft=warn"));
    let Err(error) = service.await else { return std::process::ExitCode::SUCCESS };
    eprintln!("error: {error}");
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        eprintln!("caused by: {cause}");
    }
    std::process::ExitCode::FAILURE
}
