//! Starts a node from flags and a data directory.

use oarlock_etcd_config::FLOOR;
use std::{sync::Arc, time::Duration};

use oarlock_admission::setup::{Cause, Damage, JoinHandler, Program, Start, Started};
use oarlock_admission::tcp::{TcpNetwork, block_on};
use oarlock_etcd_api::{
    CommandResult, KvMachine, Metrics, NodeParts, TokenKind, Tokens, changes_users, is_compaction,
};
use oarlock_etcd_config::{Config, respell};
use oarlock_raftnode::storage::{LogStore, WalStore};
use oarlock_raftnode::{NodeBuilder, NodeHandle, bootstrap::Recovered};
use oarlock_transport::{Identity, TcpOptions, TcpTransport};
use tokio::sync::mpsc::unbounded_channel;

use super::{data_dir::ServerProgram, founders::FounderWait, ports::PeerPorts};
use crate::{
    cluster::{intent, moved_members, peers, repair},
    exit::{Failure, Kind},
    fault, tools,
};

/// How long the start of a sole member waits for its log to be applied.
const SHORT_REPLAY: Duration = Duration::from_millis(50);

/// Starts the node for the `flags`: bootstraps or joins a cluster, imports what etcd's restore has written, continues
/// with existing data, or makes a rescue. `None` if only the plan of a rescue was requested. With the `damage` that has
/// ended the last run, it repairs the member first. Also returns the configuration with the peer URLs in force.
///
/// # Errors
/// What prevents the start. No log is created before the flags are checked and the peers have answered.
pub(crate) fn start(
    flags: &Config,
    tokens: TokenKind,
    peer_listeners: PeerPorts,
    metrics: Metrics,
    damage: Option<Failure>,
    wait: &FounderWait,
) -> Result<Option<(NodeParts, Config)>, Failure> {
    let config = &flags.for_start();
    let mut program = ServerProgram::new(config, metrics.clone())?;
    let options = peers::options(config)?;
    metrics.report_certificates("peer", options.certificates());
    if let Some(order) = config.force_new.filter(|order| order.dry_run) {
        return tools::show_forced_plan(config, order, &program.disk()).map(|()| None);
    }
    if config.unsafe_no_fsync {
        log::warn!(
            target: "oarlock_server::start",
            "--unsafe-no-fsync: acknowledged writes WILL be lost with the power; never for data that you need"
        );
    }

    let intent = intent::of(config);
    let started = {
        let network = TcpNetwork::new(options.clone());
        let port = peers::port(config, &options, &peer_listeners);
        let mut start = Start::new(intent.clone(), &mut program, &network, &port)
            .respelling(respell)
            .watched_by(wait)
            .given_urls(flags.given_peer_urls());
        if let Some(mut failure) = damage
            && let Some(fault) = failure.fault.take()
        {
            let text = failure.text().into();
            start.report(Damage { fault, text, cause: Cause::Program(failure) });
        }
        block_on(start.run()).map_err(|refused| intent::failure(config, intent.goal, refused))?
    };
    program.check_locked()?;

    let members = started.latest_members();
    let Started { log: store, recovered, is_replacement, .. } = started;
    if is_replacement {
        log::warn!(target: "oarlock_server::start", "the member is repaired, and joins with the id {:x}", recovered.id);
        metrics.count_repair();
    }

    let machine = KvMachine::with_preload(program.preload.filter(|_| recovered.snapshot.is_some()));
    let machine = machine.with_tokens(Tokens::new(tokens, recovered.last_index));
    let rules = repair::rules(config, &members, machine.published());
    let joins = JoinHandler::new(rules, &intent, &recovered, store.reader());

    let config = config.with_recorded_urls(flags, recovered.id, &members);
    let peers = (peer_listeners, options, joins);
    let node = run(&config, flags, machine, recovered, store, peers, metrics)?;
    Ok(Some((node, config)))
}

fn run(
    config: &Config,
    flags: &Config,
    machine: KvMachine,
    recovered: Recovered,
    store: WalStore,
    (peer_listeners, network, joins): (PeerPorts, TcpOptions, JoinHandler),
    metrics: Metrics,
) -> Result<NodeParts, Failure> {
    if !config.max_levels.covers(recovered.levels()) {
        log::warn!(
            target: "oarlock_server::start",
            "--max-levels={} cannot be honoured: this member's data is at {} already, and levels never go back",
            config.max_levels,
            recovered.levels()
        );
    }

    let mut machine = machine.replaying_through(recovered.hard_state.commit);
    let apply_thread = machine.take_apply_thread();
    let published = machine.published();
    let wal = store.wal().clone();
    let snapshots = store.snapshots();

    let identity = Identity::new(recovered.id, recovered.cluster.id())
        .incarnation(recovered.incarnation)
        .urls(config.advertise_peer.iter().cloned());
    let transport = TcpTransport::with_listeners(identity, peer_listeners, network.clone())
        .map_err(|error| Failure::from_error(Kind::Io, &error))?;
    let transport = Arc::new(transport);

    let node_config = node_config(config);
    let request_timeout = node_config.effective_request_timeout();
    let commit = recovered.hard_state.commit;
    let is_unexpectedly_alone = recovered.is_sole_founder() && !config.other_peer_urls().is_empty();
    let advice = moved_members::Advice { is_unexpectedly_alone, given: flags.claimed_peer.clone() };
    let builder = NodeBuilder::new(node_config, recovered, Box::new(store), snapshots);

    // The node bounds the questions that wait for an answer.
    let (asked, questions) = unbounded_channel();
    let moved = config.moved_members.clone();
    let started = builder
        .publish(&config.name, config.published_client_urls())
        .data_dir(config.member_dir())
        .peer_urls(&config.claimed_peer)
        .derived_url(&config.token, config.default_peer_urls())
        .moved_members(move |member| moved_members::new_urls(&moved, member))
        .observer(Arc::new(advice))
        .answer_questions(move |question| drop(asked.send(question)))
        .apply_thread(Box::new(|apply| apply_thread.run(apply)))
        .start_admitting(joins, TcpNetwork::new(network), machine, |handler| {
            transport.start(handler)?;
            Ok(Arc::clone(&transport))
        })
        .map_err(|error| fault::start(&error))?;

    campaign_if_alone(config, &started, commit);

    Ok(NodeParts {
        handle: started,
        transport,
        wal,
        published,
        metrics,
        request_timeout,
        questions,
    })
}

/// A sole member campaigns at its first tick anyway. A short log is applied up to `commit` long before that.
fn campaign_if_alone(config: &Config, node: &NodeHandle<CommandResult>, commit: u64) {
    if config.initial_cluster.len() != 1 {
        return;
    }
    let is_applied = node.until_applied(commit, config.heartbeat.min(SHORT_REPLAY)).wait().is_ok();
    if is_applied && node.cluster().members().len() == 1 {
        node.campaign();
    }
}

pub(super) fn node_config(config: &Config) -> oarlock_raftnode::Config {
    oarlock_raftnode::Config::new()
        .heartbeat_interval(config.heartbeat)
        .election_ticks(config.election_ticks)
        .pre_vote(config.pre_vote)
        .initial_tick_advance(config.initial_tick_advance)
        .max_request_bytes(config.max_request_bytes)
        .snapshot_count(config.snapshot_count)
        .small_state_bytes(4 << 20) // 10,000 entries can take a quarter of a second
        .snapshot_catchup_entries(config.snapshot_catchup)
        .shared_passes(true)
        .founding_delay(Duration::ZERO) // the start has listened
        .sync_commits_of(changes_users) // a restart serves no state from before its users (U10)
        .frees_space(is_compaction)
        .min_machine_level(FLOOR.machine)
        .max_levels(config.max_levels)
        .max_learners(config.max_learners)
        .comparison_interval(config.corrupt_check)
}
