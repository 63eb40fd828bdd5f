//! Starts a node from flags and a data directory.

use std::{
    fs::DirBuilder,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use oarlock_admission::setup::{
    Applicant, JoinHandler, RescueMarker, has_only_snapshots, set_snapshots_aside,
};
use oarlock_etcd_api::{
    KvMachine, Metrics, NodeParts, Preload, TokenKind, Tokens, changes_users, is_compaction,
};
use oarlock_etcd_config::{Config, InitialState, etcd_data, wal_dir};
use oarlock_membership::{Cluster, Levels};
use oarlock_raftnode::{
    LogStore, NodeBuilder, WalOptions, WalStore, WalView,
    bootstrap::{Admission, Boot, Recovered, Standalone, boot, is_initialised},
};
use oarlock_transport::{Identity, TcpOptions, TcpTransport};
use oarlock_wal::{PacedVfs, Vfs};
use tokio::sync::mpsc::unbounded_channel;

use super::ports::PeerPorts;
use crate::{
    cluster::{force, founding, moved_members, peers, repair},
    exit::{Failure, Kind},
    fault, tools,
};

/// How long the start of a sole member waits for its log to be applied.
const SHORT_REPLAY: Duration = Duration::from_millis(50);

/// Starts the node for `config`: founds or joins a cluster, imports what etcd's restore has written, continues with
/// existing data, or makes a rescue. `None` if only the plan of a rescue was requested. With the `damage` that has
/// ended the last run, it repairs the member first.
///
/// # Errors
/// What prevents the start. Nothing is written before the flags are checked and the peers have answered.
pub(crate) fn start(
    config: &Config,
    tokens: TokenKind,
    peer_listeners: PeerPorts,
    metrics: Metrics,
    damage: Option<Failure>,
) -> Result<Option<NodeParts>, Failure> {
    check_data_dir(&config.data_dir)?;
    tools::unfinished(&config.data_dir)?;
    let network = peers::options(config)?;
    let is_repaired = damage.is_some();
    if let Some(damage) = damage {
        repair::run(config, &peers::applicant(config, &network, &peer_listeners), damage)?;
    }
    let (dir, applicant) =
        (config.member_dir(), peers::applicant(config, &network, &peer_listeners));
    let vfs = PacedVfs::spawn()
        .map_err(|error| Failure::new(Kind::Io, error).context("cannot start a thread"))?;
    let vfs: Arc<dyn Vfs> = Arc::new(vfs);
    let options = || {
        WalOptions::new(&dir)
            .vfs(Arc::clone(&vfs))
            .unsafe_no_fsync(config.unsafe_no_fsync)
            .observer(Arc::new(metrics.clone()))
    };
    if config.unsafe_no_fsync {
        log::warn!(
            target: "oarlock_server::start",
            "--unsafe-no-fsync: acknowledged writes WILL be lost with the power; never for data that you need"
        );
    }
    let attach = || wal_dir::attach(&config.data_dir, config.wal_dir.as_deref());
    // Either directory may have been moved. If the usual one cannot be listed, opening the log reports that.
    let has_log = match &config.wal_dir {
        Some(given) => wal_dir::has_log(&wal_dir::log_dir(&config.data_dir, given))?,
        None => options().exists().unwrap_or(false),
    };
    if has_log && config.force_new.is_none_or(|force| !force.dry_run) {
        attach()?;
    }
    let opened = |result: Result<WalStore, _>| result.map_err(|error| fault::store(&error, &dir));
    let exists = options().exists().map_err(|error| fault::store(&error, &dir))?;
    if let Some(order) = config.force_new.filter(|force| force.dry_run) {
        let view = || WalView::open(&dir).map_err(|error| fault::store(&error, &dir));
        let view = if exists { Some(view()?) } else { None };
        let initialised = view.as_ref().map_or(Ok(false), |view| is_initialised(view));
        return match view {
            Some(view) if initialised.map_err(|error| fault::boot(&error.into()))? => {
                let again = RescueMarker::of(&dir).has_restarted(&view)?;
                tools::show_plan(&view, Standalone { again, ..force::standalone(order) })
                    .map(|()| None)
            }
            _ => boot_first(config, &applicant).map(|_| None), // reports that there is no data to rescue
        };
    }
    let preload = exists.then(|| Preload::begin(&dir.join("snap"))).flatten();
    let found = exists.then(|| opened(options().open())).transpose()?;
    // A crash between the first file and the first record leaves a log without an owner.
    let initialised = found.as_ref().map_or(Ok(false), |store| is_initialised(store));
    let initialised = initialised.map_err(|error| fault::boot(&error.into()))?;
    // An interrupted import may have left a snapshot that the next one replaces.
    let preload = preload.filter(|_| initialised);
    let import = if initialised {
        tools::check_import(config)?;
        None
    } else {
        tools::Import::read(config)?
    };
    if has_only_snapshots(&dir) && config.force_new.is_none() {
        let may_join = config.self_repair || config.initial_state == InitialState::Existing;
        let others = || config.with_discovered_members().map(|config| config.other_peer_urls());
        if import.is_some() {
            set_snapshots_aside(&dir)?;
        } else if may_join && !applicant.drop_snapshots_for_join(&others()?)? && config.self_repair
        {
            opened(options().create())?; // reports the missing log, for the repair
        }
    }
    let first =
        (!initialised && import.is_none()).then(|| boot_first(config, &applicant)).transpose()?;
    let mut store = match found {
        Some(store) => store,
        None => {
            make_data_dir(&config.data_dir)?;
            attach()?;
            opened(options().create())?
        }
    };
    match import {
        Some(import) => import.write(config, &mut store)?,
        None if initialised => etcd_data::keep_etcd_out(&config.data_dir)?, // after a crash
        None => {}
    }
    // With existing data, the initial-* flags are ignored, as in etcd. Only an order for a rescue counts.
    let boot_as = match config.force_new {
        Some(order) => force::boot(config, order, &store, &applicant)?,
        None => first.unwrap_or(Boot::Restart),
    };
    let snapshots = store.snapshots();
    let recovered = boot(&mut store, &*snapshots, &boot_as).map_err(|error| fault::boot(&error))?;
    if config.force_new.is_none() {
        RescueMarker::of(&dir).record_restart(recovered.rescue_epoch)?;
    }
    repair::of(config).map_or(Ok(()), |repair| repair.record_owner(&recovered))?;
    if is_repaired || applicant.is_replacement.get() {
        log::warn!(target: "oarlock_server::start", "the member is repaired, and joins with the id {:x}", recovered.id);
        metrics.count_repair();
    }
    // Other members ask their own peers while they run.
    if matches!(config.initial_state, InitialState::Existing)
        && initialised
        && recovered.is_sole_founder()
    {
        let mut admission =
            Admission::rejoin(&recovered, &config.advertise_peer, &config.other_peer_urls());
        peers::admit(&mut admission, config, &applicant)?;
    }
    let machine = KvMachine::with_preload(preload.filter(|_| recovered.snapshot.is_some()));
    let machine = machine.with_tokens(Tokens::new(tokens, recovered.last_index));
    let rules = repair::rules(config, machine.published());
    let joins = JoinHandler::new(rules, applicant.asker.clone(), &recovered, store.reader());
    drop(applicant);
    run(config, machine, recovered, store, (peer_listeners, network, joins), metrics).map(Some)
}

/// Without data: founds a cluster or joins one, after asking the other members.
fn boot_first(config: &Config, applicant: &Applicant<'_>) -> Result<Boot, Failure> {
    if config.force_new.is_some() {
        let error = format_args!(
            "--force-new-cluster, but there is no data in {}",
            config.data_dir.display()
        );
        return Err(Failure::new(Kind::Usage, error)
            .help("give the --data-dir of the survivor, or take the flag out"));
    }
    let config = &config.with_discovered_members()?;
    config.check_initial()?;
    config.check_can_dial()?;
    let others = config.other_peer_urls();
    let is_self_repairing = config.self_repair && !others.is_empty();
    let has_served = etcd_data::has_lost_imported_log(&config.data_dir); // D5
    match if has_served { InitialState::Existing } else { config.initial_state } {
        InitialState::New => {
            let cluster = Cluster::from_initial(&config.token, &config.initial_cluster)
                .map_err(|error| Failure::from_error(Kind::Usage, &error))?;
            let own = cluster.member_by_name(&config.name);
            let id = own
                .ok_or_else(|| {
                    Failure::new(Kind::Internal, "a listed member is not in the cluster")
                })?
                .id;
            if is_self_repairing {
                let plan = (id, cluster.founded_at(founding::levels(config.max_levels)));
                return Ok(applicant.join_or_found(&others, Some(plan))?);
            }
            let admit = |admission: &mut _| peers::admit(admission, config, applicant);
            let cluster = founding::cluster(&cluster, id, config.max_levels, admit)?;
            Ok(Boot::New { id, cluster })
        }
        InitialState::Existing if is_self_repairing => Ok(applicant.join_or_found(&others, None)?),
        InitialState::Existing => peers::join(config, applicant),
    }
}

/// Refuses a file or a dangling link, because no directory can be created there.
fn check_data_dir(dir: &Path) -> Result<(), Failure> {
    if dir.symlink_metadata().is_err() || dir.is_dir() {
        return Ok(());
    }
    Err(Failure::new(Kind::Usage, format_args!("--data-dir {} is no directory", dir.display()))
        .at(dir, None)
        .help("if it is a link, mount what it leads to; if it is a file, choose another directory"))
}

/// Creates the data directory with access for its owner only, as etcd does. Logs a warning if an existing one is open
/// to others.
fn make_data_dir(dir: &Path) -> Result<(), Failure> {
    let failed = |error: std::io::Error| {
        Failure::new(Kind::Io, format_args!("cannot use {} as --data-dir: {error}", dir.display()))
            .at(dir, None)
            .help("choose a directory that the user of oarlock may write to")
    };
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    let mode = std::fs::metadata(dir).map_err(failed)?.permissions().mode();
    if mode & 0o077 != 0 {
        let mode = mode & 0o777;
        log::warn!(
            target: "oarlock_server::start",
            "others can enter {} (mode {mode:o}); 700 is recommended", dir.display()
        );
    }
    Ok(())
}

fn run(
    config: &Config,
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
    let machine = machine.replaying_through(recovered.hard_state.commit);
    let published = machine.published();
    let (wal, snapshots) = (store.wal().clone(), store.snapshots());
    let identity = Identity::new(recovered.id, recovered.cluster.id())
        .incarnation(recovered.incarnation)
        .urls(config.advertise_peer.iter().cloned());
    let transport = TcpTransport::with_listeners(identity, peer_listeners, network)
        .map_err(|error| Failure::from_error(Kind::Io, &error))?;
    let transport = Arc::new(transport);

    // A cluster at 0.0 may have founders of the first release.
    let node_config = node_config(config).wait_for_founders(recovered.levels() == Levels::ZERO);
    let request_timeout = node_config.effective_request_timeout();
    let commit = recovered.hard_state.commit;
    let builder = NodeBuilder::new(node_config, recovered, Box::new(store), snapshots);
    // The node bounds the questions that wait for an answer.
    let (asked, questions) = unbounded_channel();
    let moved = config.moved_members.clone();
    let started = builder
        .publish(&config.name, config.advertise_client.clone())
        .data_dir(config.member_dir())
        .peer_urls(&config.claimed_peer)
        .moved_members(move |member| moved_members::new_urls(&moved, member))
        .observer(Arc::new(moved_members::Advice))
        .answer_questions(move |question| drop(asked.send(question)))
        .start_sponsoring(joins, machine, |handler| {
            transport.start(handler)?;
            Ok(Arc::clone(&transport))
        })
        .map_err(|error| fault::start(&error))?;
    // A sole member campaigns at its first tick anyway. A short log is applied long before that.
    if config.initial_cluster.len() == 1
        && started.until_applied(commit, config.heartbeat.min(SHORT_REPLAY)).wait().is_ok()
        && started.cluster().members().len() == 1
    {
        started.campaign();
    }
    moved_members::warn_of_unknown(&config.moved_members, &started, commit);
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

fn node_config(config: &Config) -> oarlock_raftnode::Config {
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
        .sync_commits_of(changes_users) // U10
        .frees_space(is_compaction)
        .max_levels(config.max_levels)
        .max_learners(config.max_learners)
        .comparison_interval(config.corrupt_check)
}
