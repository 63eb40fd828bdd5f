//! A member as the process `oarlock`: signals, the service manager, and a hint for a first try.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use oarlock_etcd_config::{Config, InitialState, print_stderr, shell_word};
use oarlock_grpc::ConnectionSlots;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{Owner, StopRequest, service_manager};
use crate::exit::{Failure, Kind};

/// Serves until a signal requests a stop, or the node ends.
///
/// # Errors
/// What prevented the start, or ended the node; see [`Kind`].
pub(crate) fn run(config: &Config) -> Result<(), Failure> {
    super::run_for(&mut Process, config)
}

struct Process;

impl Owner for Process {
    const GRACE: Duration = Duration::from_secs(1);
    const CORES: Option<usize> = None;

    fn slots(&self) -> Result<ConnectionSlots, Failure> {
        Ok(ConnectionSlots::of_this_process()?)
    }

    /// From now on, these signals do not end the process directly.
    fn stop_request(&mut self) -> Result<StopRequest, Failure> {
        let mut terminate = watch(SignalKind::terminate())?;
        let mut interrupt = watch(SignalKind::interrupt())?;
        Ok(Box::pin(async move {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "an interrupt",
            }
        }))
    }

    /// The service manager does not wait for a quorum: of founders that are started one after the other, the first
    /// would never be ready.
    fn listening(&mut self, _: &Config) {
        service_manager::ready();
    }

    /// For a cluster of one, as in a first test, says that it is ready. A terminal also gets commands to try.
    fn ready(&mut self, config: &Config) {
        let urls = config.advertise_client.join(",");
        let is_alone =
            config.initial_cluster.len() == 1 && config.initial_state == InitialState::New;
        if !is_alone || config.is_log_json || urls.contains("s://") {
            return;
        }
        if !io::stderr().is_terminal() {
            return print_stderr("oarlock is ready.\n");
        }

        // Without this option, etcdctl uses 127.0.0.1:2379.
        let endpoints = if config.has_default_client_url() {
            String::new()
        } else {
            format!("--endpoints={} ", shell_word(urls))
        };
        let words = ["put greeting hello", "get greeting", "endpoint status -w table"];
        let lines = words.map(|words| format!("  etcdctl {endpoints}{words}\n")).concat();
        print_stderr(&format!("\noarlock is ready. Try it in another terminal:\n\n{lines}\n"));
    }
}

fn watch(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(Kind::Io, error).context("cannot watch for signals"))
}
