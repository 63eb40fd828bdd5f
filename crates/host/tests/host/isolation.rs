//! One group's trouble does not hold up the others.

use std::fs;
use std::num::NonZeroU64;
use std::time::Duration;

use oarlock_host::Error;
use oarlock_host::raftnode::ProposeError;
use oarlock_host::raftnode::error::{ConfigError, NodeError};
use oarlock_host::raftnode::hosted::Memory;
use oarlock_host::raftnode::transport::TcpOptions;

use crate::support::{
    Quirk, Sites, WAIT_TIMEOUT, append, config, leader, steady, wait_for, wait_until,
};

#[test]
fn more_hung_state_machines_than_threads_block_neither_other_groups_nor_shutdown() {
    let sites = Sites::new(1);
    let (builder, lists) =
        (sites.builder(1).config(config().stop_timeout(WAIT_TIMEOUT / 60)), sites.lists(1));
    let host = builder.start(lists.clone()).expect("it starts");
    for group in 1..=6 {
        lists.set(group, Quirk::HangsInApply, true);
        drop(host.create(group, [1]).expect("it is bootstrapped").propose(vec![0; 8]));
    }
    wait_until("all hang, on spare threads (H6)", || {
        (1..=6).all(|it| lists.has_shown(it, Quirk::HangsInApply))
    });
    host.create(7, [1]).expect("it is bootstrapped");
    assert_eq!(append(&host, 7, 5), 1);
    wait_until("they are counted", || host.status().stuck_threads >= 6);

    host.group(1).expect("it runs").shutdown();
    assert!(
        matches!(host.restart(1), Err(Error::Running { group: 1 })),
        "a second machine beside the hung one (H4)"
    );
    for group in 1..=5 {
        lists.set(group, Quirk::HangsInApply, false);
    }
    wait_until("their threads end", || host.status().stuck_threads == 1);
    wait_for("it restarts", || host.restart(1).ok());
    drop(host);
    lists.set(6, Quirk::HangsInApply, false);
    assert_eq!(append(&sites.start(1), 7, 6), 2);
}

#[test]
fn a_hung_state_machine_blocks_no_other_group_for_any_number_of_cores() {
    for cores in [1, 64] {
        let sites = Sites::new(1);
        let lists = sites.lists(1);
        let host = sites.builder(1).workers(cores).start(lists.clone()).expect("it starts");
        lists.set(1, Quirk::HangsInApply, true);
        drop(host.create(1, [1]).expect("it is bootstrapped").propose(vec![0; 8]));
        wait_until("it hangs", || lists.has_shown(1, Quirk::HangsInApply));
        for group in 2..=10 {
            host.create(group, [1]).expect("it is bootstrapped");
            assert_eq!(append(&host, group, 5), 1, "{cores} cores");
        }
        lists.set(1, Quirk::HangsInApply, false);
    }
}

#[test]
fn a_panic_ends_only_its_group() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=2, |it| it);
    sites.lists(1).set(1, Quirk::PanicsInApply, true);
    append(&hosts[1], 1, 5);
    let end = hosts[0].group(1).expect("it is listed").until_end().wait().expect("it ends");
    assert!(matches!(end.error(), Some(NodeError::Panicked { .. })), "{end:?}");
    append(&hosts[0], 2, 5);
    assert_eq!(hosts[0].status().down, [1]);
    let links = || leader(&hosts[1..], 1).status().links;
    wait_until("it counts as gone", || {
        links().iter().any(|link| link.id == 1 && link.connected_ms.is_none())
    });
    sites.lists(1).set(1, Quirk::PanicsInApply, false);
    wait_for("it restarts", || hosts[0].restart(1).ok());
    assert!(append(&hosts[0], 1, 6) >= 2);
}

#[test]
fn a_flood_is_refused_within_the_hosts_budget_while_a_modest_group_is_served() {
    const BUDGET: u64 = 1 << 20;
    let sites = Sites::new(2);
    let host = sites
        .builder(1)
        .memory(Memory::new(BUDGET, BUDGET))
        .start(sites.lists(1))
        .expect("it starts");

    // Without host 2, these groups commit nothing.
    let stuck: Vec<_> =
        (1..=3).map(|group| host.create(group, [1, 2]).expect("it is bootstrapped")).collect();
    host.create(4, [1]).expect("it is bootstrapped");

    let mut waiting = Vec::new();
    for node in &stuck {
        wait_until("the flood is refused (H5)", || {
            node.request_status().wait().expect("it runs"); // forces a pass, which updates the node's budget share
            let proposal = node.propose(vec![0; 16 << 10]);
            match proposal.is_ready() {
                true => matches!(proposal.wait(), Err(ProposeError::Busy(_))),
                false => (waiting.push(proposal), false).1,
            }
        });
    }
    let backlogs = [1, 2, 3].map(|group| host.group_status(group).expect("it runs").memory.backlog);
    assert!(host.status().memory.backlog < BUDGET && backlogs[0] > BUDGET / 4, "{backlogs:?} (H5)");

    for count in 1..=20 {
        assert_eq!(append(&host, 4, count), count);
    }
}

#[test]
fn caches_and_logs_stay_within_the_hosts_budgets() {
    const BUDGET: u64 = 256 << 10;
    let sites = Sites::new(3);
    let hosts =
        sites.bootstrap(1..=4, |it| it.memory(Memory::new(BUDGET, u64::MAX)).log_bytes(BUDGET));
    append(&hosts[0], 4, 5);

    for (_, group) in (0..30).flat_map(|round| [1, 2, 3].map(|group| (round, group))) {
        wait_for("it takes a write", || {
            leader(&hosts, group).propose(vec![0; 16 << 10]).wait().ok()
        });
    }

    for host in &hosts {
        wait_until("the caches shrink (H5)", || host.status().memory.cache <= BUDGET);
        wait_until("the longest logs are compacted (H5)", || {
            host.status().log.live_bytes <= BUDGET
        });
        assert_eq!(
            host.group_status(4).expect("it runs").stats.snapshots_taken,
            0,
            "it is the shortest"
        );
    }
}

#[test]
fn a_short_log_is_not_compacted_for_a_long_one_that_cannot_shrink() {
    let sites = Sites::new(1);
    let lists = sites.lists(1);
    let host = sites.builder(1).log_bytes(30 << 10).start(lists.clone()).expect("it starts");
    let [hung, long, short] =
        [1, 2, 3].map(|group| host.create(group, [1]).expect("it is bootstrapped"));
    lists.set(1, Quirk::HangsInApply, true);
    drop(hung.propose(vec![0; 16 << 10]));
    wait_until("it hangs", || lists.has_shown(1, Quirk::HangsInApply));
    // This entry exceeds both an equal share of the budget and the space that the hung group's log leaves.
    short.propose(vec![0; 20 << 10]).wait().expect("it leads");
    for round in 1..=2 {
        long.propose(vec![0; 40 << 10]).wait().expect("it leads");
        wait_until("the long log is compacted", || long.stats().snapshots_taken >= round);
    }
    let taken = short.stats().snapshots_taken;
    lists.set(1, Quirk::HangsInApply, false);
    assert_eq!(taken, 0, "it is within the budget (H5)");
}

#[test]
fn hung_groups_leave_backlog_memory_for_a_healthy_group() {
    let sites = Sites::new(1);
    let (lists, budgets) = (sites.lists(1), Memory::new(1 << 20, 1 << 20));
    let host = sites.builder(1).memory(budgets).start(lists.clone()).expect("it starts");
    let healthy = host.create(100, [1]).expect("it is bootstrapped");
    append(&host, 100, 5);

    // Bootstrap all groups first. A group without a budget share refuses proposals while it still writes its first
    // entries.
    for group in 1..=20 {
        host.create(group, [1]).expect("it is bootstrapped");
        append(&host, group, 1);
    }

    let mut waiting = Vec::new();
    for group in 1..=20 {
        lists.set(group, Quirk::HangsInApply, true);
        waiting.push(host.group(group).expect("it runs").propose(vec![0; 60 << 10]));
    }

    wait_until("they hold the whole budget", || host.status().memory.backlog >= budgets.backlog);
    append(&host, 100, 6); // forces passes, which update the group's budget share
    lists.set(100, Quirk::HangsInApply, true); // so that the whole burst is pending at once
    let burst: Vec<_> = (0..16).map(|_| healthy.propose(vec![0; 8])).collect();
    lists.set(100, Quirk::HangsInApply, false);
    let errors: Vec<_> = burst.into_iter().filter_map(|it| it.wait().err()).collect();
    for group in 1..=20 {
        lists.set(group, Quirk::HangsInApply, false);
    }
    assert_eq!(errors, [], "(H5)");
}

#[test]
fn a_follower_that_hangs_keeps_one_snapshot_that_it_has_not_accepted() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=1, steady);
    wait_until("host 1 leads", || leader(&hosts, 1).transfer_leader(1).wait().is_ok());
    let [first, hung] = [0, 2].map(|host| hosts[host].group(1).expect("it runs"));

    sites.lists(3).set(1, Quirk::HangsInApply, true);
    append(&hosts[0], 1, 0);
    wait_until("it hangs", || sites.lists(3).has_shown(1, Quirk::HangsInApply));

    let files = || fs::read_dir(sites.path(3).join("snapshots/1-0")).map_or(0, Iterator::count);
    let attempt = |_: &u32| {
        // The entry may slip through before the pause begins or after it ends. Then no snapshot is needed.
        if files() == 0 {
            hung.pause();
        }
        let index = first.propose(1_u64.to_le_bytes().to_vec()).wait().expect("it leads").index;
        first.compact_log(index, WAIT_TIMEOUT).wait().expect("it has room");
        let failed = first.stats().snapshots_send_failed;
        hung.resume();
        let is_refused = || first.stats().snapshots_send_failed > failed && files() > 0;
        wait_until("the entry arrives, or a snapshot is refused", || {
            is_refused() || hung.status().last_index >= index
        });
        is_refused()
    };

    assert_eq!((0..20).filter(attempt).take(3).count(), 3, "three snapshots are refused");

    let kept = files();
    sites.lists(3).set(1, Quirk::HangsInApply, false);
    assert_eq!(kept, 1, "(O47)");

    wait_until("it catches up", || sites.lists(3).commands(1) == sites.lists(1).commands(1));
}

#[test]
fn a_leader_replaces_its_damaged_snapshots_small_and_large() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=2, steady);
    for group in 1..=2 {
        _ = append(&hosts[2], group, 5);
    }
    drop(hosts.pop());
    sites.lists(1).set(2, Quirk::IsLarge, true);

    for group in 1..=2 {
        wait_until("host 1 leads", || leader(&hosts, group).transfer_leader(1).wait().is_ok());
        append(&hosts[0], group, 6);
        for node in hosts.iter().map(|host| host.group(group).expect("it runs")) {
            let index = node.read_index().wait().expect("a majority runs");
            node.compact_log(index, WAIT_TIMEOUT).wait().expect("it has room");
        }

        for file in
            fs::read_dir(sites.path(1).join(format!("snapshots/{group}-0"))).expect("it exists")
        {
            let path = file.expect("it is listed").path();
            let mut bytes = fs::read(&path).expect("it is complete");
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(path, bytes).expect("it is writable");
        }
    }

    let _late = sites.start_steady(3);
    wait_until("it gets new snapshots (O48)", || {
        (1..=2).all(|group| sites.lists(3).commands(group).contains(&6))
    });
}

#[test]
fn hung_or_slow_snapshots_do_not_block_small_snapshots() {
    let sites = Sites::new(3);
    let slow = TcpOptions::new().snapshot_bandwidth(NonZeroU64::new(10_000));
    let mut hosts = sites.bootstrap(1..=6, |it| it.transport(slow.clone()));
    drop(hosts.pop());
    for (host, group) in hosts.iter().flat_map(|host| (1..=6).map(move |group| (host, group))) {
        let quirk =
            [Quirk::HangsInSnapshot, Quirk::HangsInSnapshot, Quirk::IsLarge, Quirk::IsLarge]
                .get(group as usize - 1);
        quirk.inspect(|quirk| sites.lists(host.id()).set(group, **quirk, true));
        append(host, group, group);
    }
    let compact = |group: u64| {
        let nodes = hosts.iter().map(|host| host.group(group).expect("it runs"));
        nodes
            .map(|node| {
                node.compact_log(node.read_index().wait().expect("a majority runs"), WAIT_TIMEOUT)
            })
            .collect::<Vec<_>>()
    };
    let _hung = [1, 2].map(compact);
    for compacted in (3..=6).flat_map(compact) {
        _ = compacted.wait().expect("spare threads write it (H6)");
    }

    // Host 1 sends all snapshots. The small ones are requested while a large one is in flight.
    for group in 3..=6 {
        wait_until("host 1 leads", || leader(&hosts, group).transfer_leader(1).wait().is_ok());
    }
    for group in 5..=6 {
        sites.lists(3).set(group, Quirk::FailsToOpen, true);
    }
    let impatient = TcpOptions::new().snapshot_grace(Duration::ZERO); // the senders will stop
    let late = sites.builder(3).transport(impatient).start(sites.lists(3)).expect("it starts");
    let is_received = |dir| sites.path(3).join("snapshots").join(dir).exists();
    wait_until("a large one begins", || ["3-0", "4-0"].into_iter().any(is_received));
    for group in 5..=6 {
        sites.lists(3).set(group, Quirk::FailsToOpen, false);
        late.restart(group).expect("it opens now");
    }
    wait_until("the small snapshots arrive (H6)", || {
        (5..=6).all(|it| sites.lists(3).commands(it).first() == Some(&it))
    });
    assert!(sites.lists(3).commands(3).is_empty(), "it takes minutes");
    let installed = || late.group_status(5).expect("it runs").stats.snapshots_installed;
    wait_until("the restore is counted", || installed() > 0);
    assert_eq!(installed(), 1);
    for host in [1, 2] {
        for group in [1, 2] {
            sites.lists(host).set(group, Quirk::HangsInSnapshot, false);
        }
    }
    drop(hosts);
    let _hosts = [1, 2].map(|host| sites.start(host));
    wait_until("the large ones follow each other", || {
        (3..=4).all(|it| sites.lists(3).commands(it).first() == Some(&it))
    });
}

#[test]
fn a_hung_question_handler_blocks_only_one_thread() {
    let sites = Sites::new(1);
    let (host, lists) = (sites.start(1), sites.lists(1));
    let node = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);
    lists.set(1, Quirk::HangsInAnswer, true);
    let questions: Vec<_> = (0..100_u8).map(|number| node.ask_leader(vec![number])).collect();
    wait_until("it hangs", || host.status().stuck_threads > 0);
    let passes = host.status().passes;
    wait_until("some ticks have passed", || host.status().passes > passes + 10);
    assert!(host.status().stuck_threads < 3, "each question takes a thread (H6)");
    lists.set(1, Quirk::HangsInAnswer, false);
    for (number, question) in (0..).zip(questions) {
        assert_eq!(question.wait().expect("it is answered"), vec![number]);
    }
}

#[test]
fn a_removal_waits_for_a_state_machine_that_hangs() {
    let sites = Sites::new(1);
    let (host, lists) = (sites.start(1), sites.lists(1));
    lists.set(1, Quirk::HangsInSnapshot, true);
    let node = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);
    drop(node.snapshot_now(WAIT_TIMEOUT));
    wait_until("it hangs", || lists.has_shown(1, Quirk::HangsInSnapshot));
    for group in 1..=3 {
        drop(host.create(group, [1]).expect("it is bootstrapped"));
        host.remove(group).expect("it exists");
        wait_until("a later removal is complete", || group == 1 || lists.has_destroyed(group));
    }
    assert!(!lists.has_destroyed(1), "it is destroyed under its state machine (H4)");
    lists.set(1, Quirk::HangsInSnapshot, false);
    wait_until("it is destroyed", || lists.has_destroyed(1));
}

#[test]
fn a_setting_with_which_no_group_can_run_fails_the_start() {
    let sites = Sites::new(1);
    let start = |config| sites.builder(1).config(config).start(sites.lists(1)).err();
    let error = start(config().max_request_bytes(1 << 20));
    assert!(
        matches!(error, Some(Error::Config(ConfigError::RequestBeyondLog { .. }))),
        "{error:?}"
    );

    let error = start(
        config()
            .max_size_per_msg(1 << 30)
            .max_inflight_bytes(1 << 30)
            .max_uncommitted_bytes(1 << 30),
    );
    assert!(
        matches!(error, Some(Error::Config(ConfigError::MessageBeyondFrame { .. }))),
        "{error:?}"
    );
    sites.start(1).create(1, [1]).expect("the directory and the port are free again");
}
