//! Only members get through a plain peer port, and none of them is locked out (M27).

use crate::repair::{copy, put_back, write_through};
use crate::util::{EX_CONFIG, SOON, accepted, has_applied, joiner, put_eventually};
use oarlock_ports::free_port;
use oarlock_raftnode::Bytes;
use oarlock_raftnode::storage::{LogStore, WalOptions};
use oarlock_raftnode::transport::query_members;
use oarlock_tests::{Cluster, Member, Outcome, eventually, http_get, scenario, server_binary};
use oarlock_wire::Secret;
use std::process::Command;

const CAP: &str = "--max-levels=7.4";

pub(crate) fn await_secret(member: &Member) -> Outcome {
    eventually("library level 8", SOON, || {
        (member.metric("oarlock_library_level").ok()? >= 8.0).then_some(())
    })
}

/// Makes a member listen elsewhere than at its peer URL, so that it can dial, but not be dialled. Returns that place.
fn hide(member: &mut Member) -> Outcome<String> {
    let url = format!("http://127.0.0.1:{}", free_port()?);
    member.flags.extra.push(format!("--listen-peer-urls={url}"));
    Ok(url)
}

#[test]
fn a_process_that_cannot_be_dialled_gets_nothing_and_leaves_the_place_to_the_real_member() {
    scenario("outsider", |scratch| {
        let cluster = Cluster::start(scratch, 1)?;
        await_secret(&cluster.members[0])?;
        let client = cluster.client(0)?;
        client.put("k", "private")?;
        let mut real = joiner(scratch, &cluster, "new")?;
        accepted("the addition", || client.member_add(&real.flags.peer_url(), true))?;

        let mut flags = real.flags.clone();
        flags.data_dir = scratch.path().join("outsider");
        let mut outsider = Member::new(scratch, flags)?;
        hide(&mut outsider)?;
        let advice =
            format!("or use TLS with a CA; this member's peer URL is {}", real.flags.peer_url());
        outsider.spawn()?.wait_for_log(&advice, SOON)?;
        outsider.kill();
        let store = WalOptions::new(outsider.flags.data_dir.join("member")).open()?;
        assert_eq!(store.state()?.last_index, 0, "M27: the outsider has got entries");

        real.spawn()?;
        has_applied(&real.client()?, "k", "private")
    });
}

/// The member is a learner beside a voter that commits alone, or a voter without which there is no majority.
#[test]
fn a_member_without_the_secret_gets_in_once_the_others_know_its_address() {
    for is_learner in [true, false] {
        scenario("moved without the secret", |scratch| {
            let mut cluster = Cluster::start(scratch, 1)?;
            await_secret(&cluster.members[0])?;
            let client = cluster.client(0)?;
            client.put("k", "v")?;

            let mut moved = joiner(scratch, &cluster, "moved")?;
            let old = moved.flags.peer_url();
            let id = accepted("the addition", || client.member_add(&old, is_learner))?;
            let new = hide(&mut moved)?;
            moved.spawn()?;
            let first = &mut cluster.members[0];
            first.process()?.wait_for_log("lacks the cluster's secret", SOON)?;

            if !is_learner {
                first.kill();
                first.flags.extra.push(format!("--moved-members={id:x}={new}"));
                first.start()?;
            }
            eventually("the update", SOON, || client.member_update(id, &new).ok())?;
            has_applied(&moved.client()?, "k", "v")
        });
    }
}

#[test]
fn the_last_member_of_an_upgrade_gets_its_snapshot_although_it_cannot_be_dialled() {
    scenario("hidden upgrade", |scratch| {
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
        let mut cluster = Cluster::prepare(scratch.path(), 3, &flags, &server_binary()?)?;
        for member in &mut cluster.members {
            member.flags.extra.push(CAP.into());
        }
        cluster.start_all()?;
        cluster.members.iter().try_for_each(|member| write_through(&member.client()?))?;
        for member in &mut cluster.members[..2] {
            member.stop(SOON)?;
            member.flags.extra.pop();
            member.start()?;
        }

        cluster.members[2].stop(SOON)?;
        let client = cluster.client(0)?;
        for round in 0..100 {
            put_eventually(&client, "k", &round.to_string(), SOON)?;
        }

        let last = &mut cluster.members[2];
        last.flags.extra.pop();
        hide(last)?;
        last.start()?;
        await_secret(last)?;
        has_applied(&last.client()?, "k", "99")?;

        // From now on it has the secret.
        last.kill();
        last.start()?;
        write_through(&last.client()?)
    });
}

#[test]
fn a_sole_voter_from_before_the_secret_learns_that_its_cluster_has_grown() {
    scenario("early sole copy", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &[CAP])?;
        write_through(&cluster.client(0)?)?;
        let old = scratch.path().join("old");
        let first = &mut cluster.members[0];
        first.stop(SOON)?;
        copy(&first.flags.data_dir, &old)?;
        first.flags.extra.pop();
        first.start()?;
        await_secret(first)?;

        for name in ["second", "third"] {
            let mut new = joiner(scratch, &cluster, name)?;
            let client = cluster.client(0)?;
            accepted("the addition", || client.member_add(&new.flags.peer_url(), false))?;
            new.start()?;
            write_through(&client)?; // the first member now knows that the new one has started
            cluster.members.push(new);
        }
        cluster.members.iter().try_for_each(|member| write_through(&member.client()?))?;

        // The copy draws a secret of its own before any peer can dial it.
        cluster.members.iter_mut().for_each(Member::kill);
        put_back(&old, &mut cluster.members[0])?;
        cluster.members[0].start()?;
        await_secret(&cluster.members[0])?;
        for member in &mut cluster.members[1..] {
            member.spawn()?;
        }

        let first = &mut cluster.members[0];
        eventually("the copy to give way (M27)", SOON, || {
            let has_ended =
                first.process().ok()?.ended().is_some_and(|it| it.code() == Some(EX_CONFIG));
            (has_ended || first.log_text().contains("sends its clients to the others"))
                .then_some(())
        })?;
        put_eventually(&cluster.client(1)?, "k", "v", SOON).map(drop)
    });
}

#[test]
fn a_member_warns_while_a_cap_keeps_its_port_open() {
    scenario("open port", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &[CAP])?;
        let member = &mut cluster.members[0];
        member.process()?.wait_for_log("any process that reaches the peer port", SOON)?;
        assert!(member.log_text().contains("reads up to level 7.4"), "{}", member.log_text());
        Ok(())
    });
}

#[test]
fn no_output_shows_the_secret() {
    scenario("hidden secret", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 2, &["--log-level=debug"])?;
        cluster.members.iter().try_for_each(await_secret)?;
        let member = &mut cluster.members[0];
        let mut outputs: Vec<Vec<u8>> = Vec::new();
        for path in ["/debug/raft/status", "/metrics"] {
            outputs.push(http_get(member.flags.client_port, path)?.body.into());
        }
        outputs.push(query_members(&[member.flags.peer_url()], SOON)?.into());
        member.stop(SOON)?;
        outputs.push(member.log_text().into());

        let backup = scratch.path().join("backup");
        let backup_path = backup.to_string_lossy();
        let tools: [&[&str]; 3] = [
            &["wal", "dump", "--payload=hex"],
            &["wal", "dump", "--json", "--payload=hex"],
            &["snapshot", "export", &backup_path],
        ];
        for args in tools {
            let mut tool = Command::new(server_binary()?);
            let output = tool.args(args).arg("--data-dir").arg(&member.flags.data_dir).output()?;
            assert!(output.status.success(), "{output:?}");
            outputs.push(output.stdout);
        }
        outputs.push(std::fs::read(backup)?);

        let store = WalOptions::new(member.flags.data_dir.join("member")).open()?;
        let entries = store.reader().entries(1, store.state()?.last_index + 1, u64::MAX)?;
        let secret = entries.iter().find_map(Secret::in_entry).expect("an entry has the secret");
        let half = &secret.to_bytes()[..8];
        let number = u64::from_le_bytes(half.try_into().expect("eight bytes"));
        let hex = format!("{:x}", Bytes::copy_from_slice(half));
        let spellings =
            [half.to_vec(), hex.into(), format!("{number}").into(), format!("{number:x}").into()];
        for (place, output) in outputs.iter().enumerate() {
            let shows = |text: &Vec<u8>| output.windows(text.len()).any(|part| part == text);
            assert!(!spellings.iter().any(shows), "M27: output {place} shows the secret");
        }
        Ok(())
    });
}
