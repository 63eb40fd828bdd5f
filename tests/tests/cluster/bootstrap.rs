//! The levels at which servers bootstrap a cluster (L11).

use crate::util::{EX_CONFIG, SOON, joiner, put_eventually};
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::{self, ProposalId};
use oarlock_raftnode::raft::eraftpb::EntryType;
use oarlock_raftnode::storage::{LogBatch, LogStore, WalOptions, convert};
use oarlock_raftnode::wire::{AttributeUpdate, Payload};
use oarlock_tests::{Cluster, Member, Outcome, eventually, http_get, scenario, server_binary};

const FAST: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];

/// Starts two of three founders, and waits until they serve.
fn start_two(cluster: &mut Cluster) -> Outcome {
    for member in &mut cluster.members {
        member.flags.extra.push("--bootstrap-with-majority".into());
    }
    for member in &mut cluster.members[..2] {
        member.spawn()?;
    }
    cluster.members[..2].iter_mut().try_for_each(|member| member.wait_healthy(SOON))
}

fn readyz(member: &Member) -> Outcome<String> {
    eventually("readiness", SOON, || {
        let answer = http_get(member.flags.client_port, "/readyz").ok()?;
        (answer.status == 200).then_some(answer.body)
    })
}

#[test]
fn two_of_three_founders_keep_the_history_of_their_first_write() {
    scenario("two-founders", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &FAST, &server_binary()?)?;
        start_two(&mut cluster)?;
        let client = cluster.client(0)?;
        let first = put_eventually(&client, "k", "one", SOON)?;
        put_eventually(&client, "k", "two", SOON)?;
        client.compact(first)?; // needs the level of leases, and a revision that is not compacted yet
        assert_eq!(readyz(&cluster.members[0])?, "ok\n");
        Ok(())
    });
}

/// Gives the first `count` founders the log of a cluster at level 0.0 (L9) in which they have run.
fn bootstrap_at_level_0(cluster: &Cluster, count: usize) -> Outcome {
    let flags = cluster.members.iter().map(|member| &member.flags);
    let list: Vec<_> = flags.map(|flags| (&*flags.name, [flags.peer_url()])).collect();
    let founders = membership::Cluster::from_initial(&cluster.members[0].flags.token, &list)?;

    let mut stores = Vec::new();
    let mut entries = Vec::new();
    for Member { flags, .. } in &cluster.members[..count] {
        let member = founders.member_by_name(&flags.name).expect("it is listed").id;
        let mut store = WalOptions::new(flags.data_dir.join("member")).create()?;
        let snapshots = store.snapshots();
        let how = Boot::New { id: member, cluster: founders.clone() };
        let directory_id = boot(&mut store, &*snapshots, &how)?.directory_id;
        stores.push(store);

        let (name, client_urls) = (flags.name.clone(), vec![flags.client_url()]);
        let update = AttributeUpdate::Publish { member, name, client_urls, directory_id };
        let id = ProposalId { origin: member, incarnation: 1, sequence: 1 };
        let index = (list.len() + entries.len() + 1) as u64;
        let data = Payload::Attributes { id, update }.encode();
        entries.push(convert::entry(index, 2, EntryType::EntryNormal, data));
    }

    for mut store in stores {
        let hard_state = Some(convert::hard_state(2, 0, (list.len() + count) as u64));
        store.append(&LogBatch { entries: &entries, hard_state, ..LogBatch::default() })?;
        store.sync()?;
    }
    Ok(())
}

#[test]
fn a_cluster_at_level_0_rises_to_the_floor_and_serves_with_one_member_down() {
    scenario("level-0-minority", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &FAST, &server_binary()?)?;
        bootstrap_at_level_0(&cluster, 3)?;
        start_two(&mut cluster)?;

        let client = cluster.client(0)?;
        let revision = put_eventually(&client, "k", "v", SOON)?;
        client.compact(revision)?;
        assert_eq!(cluster.client(1)?.get("k")?.map(|it| it.mod_revision), Some(revision));
        assert_eq!(cluster.members[0].metric("oarlock_library_level")?, 7.0, "L10");
        assert_eq!(cluster.members[0].metric("oarlock_machine_level")?, 1.0, "L1");

        cluster.members[2].start()?;
        put_eventually(&cluster.client(2)?, "k", "w", SOON).map(drop)
    });
}

#[test]
fn a_cluster_at_level_0_takes_a_late_founder_and_refuses_a_wiped_one() {
    scenario("older-founders", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &FAST, &server_binary()?)?;
        bootstrap_at_level_0(&cluster, 2)?;
        start_two(&mut cluster)?;

        cluster.members[2].start()?;
        let client = cluster.client(0)?;
        let late = cluster.client(2)?.status()?;
        assert_eq!(late.cluster_id, client.status()?.cluster_id);
        eventually("the late founder to publish its client URLs", SOON, || {
            let members = client.members().ok()?;
            members.iter().all(|member| !member.client_urls.is_empty()).then_some(())
        })?;

        let wiped = &mut cluster.members[2];
        wiped.kill();
        std::fs::remove_dir_all(&wiped.flags.data_dir)?;
        assert_eq!(wiped.spawn()?.wait(SOON)?.code(), Some(EX_CONFIG));
        assert!(wiped.log_text().contains("already been bootstrapped"), "{}", wiped.log_text());

        // It bootstraps a cluster of its own while the others are down, and ends when the first of them is back.
        for member in &mut cluster.members {
            member.kill();
        }
        cluster.members[2].spawn()?.wait_for_log("serving clients, advertised as", SOON)?;
        cluster.members[0].spawn()?;
        assert_eq!(cluster.members[2].process()?.wait(SOON)?.code(), Some(EX_CONFIG));
        assert!(cluster.members[0].process()?.ended().is_none());
        Ok(())
    });
}

/// Gives a member of a running cluster an empty directory and another token.
fn replace(member: &mut Member) -> Outcome {
    member.kill();
    std::fs::remove_dir_all(&member.flags.data_dir)?;
    member.flags.token = "second".to_owned();
    member.spawn().map(drop)
}

#[test]
fn a_new_cluster_takes_the_place_of_an_old_one_once_its_last_machine_is_replaced() {
    scenario("succession", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 3, &FAST)?;
        put_eventually(&cluster.client(0)?, "k", "old", SOON)?;
        eventually("all to publish their URLs", SOON, || {
            let knows_all = |at| {
                let members = cluster.client(at).ok()?.members().ok()?;
                members.iter().all(|member| !member.client_urls.is_empty()).then_some(())
            };
            (0..3).try_for_each(knows_all)
        })?;

        for member in &mut cluster.members[..2] {
            replace(member)?;
            member.process()?.wait_for_log("not replaced yet", SOON)?;
        }
        for member in &cluster.members[..2] {
            assert!(!member.flags.data_dir.exists(), "M1: bootstrapped beside the old cluster");
        }

        // The last member with the data takes the others neither for its peers nor for the true cluster.
        let survivor = &mut cluster.members[2];
        survivor.kill();
        survivor.spawn()?;
        let ended = survivor.process()?.wait(std::time::Duration::from_secs(3));
        assert!(ended.is_err(), "M1: {}", survivor.log_text());

        replace(survivor)?;
        for member in &mut cluster.members {
            member.wait_healthy(SOON)?;
            assert!(member.client()?.get("k")?.is_none());
        }
        Ok(())
    });
}

/// L1. The late founder stands in for a release that reads only the floor.
#[test]
fn two_of_three_founders_take_users_and_then_a_late_founder_of_an_earlier_release() {
    scenario("two-founders-users", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        start_two(&mut cluster)?;
        cluster.client(0)?.add_user("app", &[])?;
        assert_eq!(cluster.members[0].metric("oarlock_library_level")?, 7.0, "L1");
        cluster.members[2].flags.extra.push("--max-levels=7.4".into());
        cluster.members[2].start()?;
        put_eventually(&cluster.client(2)?, "k", "v", SOON).map(drop)
    });
}

/// One decision admits a start (M13).
#[test]
fn a_member_that_was_tried_alone_does_not_join_as_its_own_cluster() {
    scenario("join-after-solo", |scratch| {
        let cluster = Cluster::start(scratch, 1)?;
        let mut solo = joiner(scratch, &cluster, "solo")?;
        let joining = solo.flags.clone();
        (solo.flags.initial_cluster, solo.flags.initial_cluster_state) =
            (joining.as_initial(), "new");
        solo.start()?;
        solo.kill();
        solo.flags = joining;
        assert_eq!(solo.spawn()?.wait(SOON)?.code(), Some(EX_CONFIG));
        assert!(solo.log_text().contains("has always run alone"), "{}", solo.log_text());
        Ok(())
    });
}

#[test]
fn an_advertised_address_that_others_cannot_dial_is_named() {
    scenario("unspecified-address", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 1, &[], &server_binary()?)?;
        let member = &mut cluster.members[0];
        let url = format!("http://0.0.0.0:{}", member.flags.peer_port);
        member.flags.initial_cluster = format!("{}={url}", member.flags.name);
        member.flags.extra.push(format!("--initial-advertise-peer-urls={url}"));
        member.spawn()?.wait_for_log(&format!("{url}, which other machines cannot dial"), SOON)
    });
}
