//! The URL settings that etcd completes, tidies, or compares by address.

use std::{fs, time::Duration};

use oarlock_tests::{Cluster, Flags, Member, Outcome, Scratch, scenario};

use crate::sysexits::{EX_CONFIG, EX_TEMPFAIL};

#[cfg(target_os = "linux")]
mod wildcard;

const BOUND: Duration = Duration::from_mins(1);
const READY: &str = "ready to serve client requests";
const MOVED: &str = "the peer URL in force";

fn by_name(text: &str) -> String {
    text.replace("127.0.0.1", "localhost")
}

/// The peer URLs of all members, sorted.
fn recorded(member: &Member) -> Outcome<Vec<String>> {
    let members = member.client()?.members()?;
    let mut urls: Vec<_> = members.into_iter().flat_map(|member| member.peer_urls).collect();
    urls.sort_unstable();
    Ok(urls)
}

/// Three founders that advertise their addresses, and are listed by name.
fn listed_by_name(scratch: &Scratch, extra: &[&str]) -> Outcome<Cluster> {
    let mut cluster = Cluster::prepare(scratch.path(), 3, extra, &oarlock_tests::server_binary()?)?;
    for member in &mut cluster.members {
        member.flags.initial_cluster = by_name(&member.flags.initial_cluster);
    }
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn one_address_is_listened_on_once_however_often_it_is_listed() {
    scenario("listed twice", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        let (url, name) = (flags.client_url(), by_name(&flags.client_url()));
        flags.extra.push(format!("--listen-client-urls={url},{url},{name}"));
        flags.extra.push(format!("--advertise-client-urls={name},{url},{name}"));
        let mut member = Member::new(scratch, flags)?;
        member.start()?;

        member.process()?.wait_for_log(READY, BOUND)?;
        assert_eq!(member.client()?.members()?[0].client_urls, [url, name]);
        Ok(())
    });
}

#[test]
fn founders_take_the_listed_spelling_and_know_it_after_a_restart() {
    scenario("founders by name", |scratch| {
        let mut cluster = listed_by_name(scratch, &[])?;
        let urls = cluster.members.iter().map(|member| by_name(&member.flags.peer_url()));
        let mut urls: Vec<_> = urls.collect();
        urls.sort_unstable();
        assert_eq!(recorded(&cluster.members[0])?, urls);

        // Now only the log has the name.
        let [a, b, _] = &mut cluster.members[..] else { unreachable!("three members") };
        a.stop(BOUND)?;
        a.flags.initial_cluster = a.flags.as_initial();
        let advertised = format!("advertised as {}", by_name(&a.flags.peer_url()));
        a.spawn()?.wait_for_log(READY, BOUND)?;
        let log = a.process()?.log_text();
        assert!(log.contains(&advertised) && !log.contains(MOVED), "{log}");

        // A member is also recognized in the place of another.
        a.stop(BOUND)?;
        b.stop(BOUND)?;
        b.flags.data_dir.clone_from(&a.flags.data_dir);
        let misplaced = b.spawn()?;
        assert_eq!(misplaced.wait(BOUND)?.code(), Some(EX_CONFIG), "{}", misplaced.log_text());
        Ok(())
    });
}

#[test]
fn a_joiner_takes_the_spellings_of_its_cluster() {
    for extra in [&[][..], &["--self-repair"]] {
        scenario("a joiner by name", |scratch| {
            let cluster = Cluster::start_with(scratch, 1, extra)?;
            let first = &cluster.members[0];
            let mut flags = Flags::new(scratch.path(), "m2")?;
            let added = by_name(&flags.peer_url());
            first.client()?.member_add(&added, true)?;

            // The cluster has the first by address and the second by name, and the list has it the other way round.
            flags.initial_cluster =
                format!("{},{}", by_name(&first.flags.as_initial()), flags.as_initial());
            flags.initial_cluster_state = "existing";
            flags.extra.extend(extra.iter().map(ToString::to_string));
            let mut second = Member::new(scratch, flags)?;
            second.spawn()?.wait_for_log(READY, BOUND)?;

            assert_eq!(recorded(first)?, [first.flags.peer_url(), added]);
            assert!(!second.log_text().contains(MOVED), "{}", second.log_text());
            Ok(())
        });
    }
}

#[test]
fn a_member_is_repaired_under_the_recorded_spelling() {
    scenario("a repair by name", |scratch| {
        let mut cluster = listed_by_name(scratch, &["--self-repair"])?;
        cluster.client(0)?.put("key", "value")?;
        let before = recorded(&cluster.members[0])?;
        for member in &mut cluster.members {
            oarlock_tests::eventually("a history", BOUND, || {
                member.knows_history_and_voters().then_some(())
            })?;
        }

        // All lists now have addresses, as after a move from etcd.
        for member in &mut cluster.members {
            member.stop(BOUND)?;
            member.flags.initial_cluster =
                member.flags.initial_cluster.replace("localhost", "127.0.0.1");
            member.start()?;
        }

        let damaged = &mut cluster.members[2];
        damaged.stop(BOUND)?;
        for file in fs::read_dir(damaged.flags.data_dir.join("member/wal"))? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "wal") {
                let mut bytes = fs::read(&path)?;
                bytes.iter_mut().skip(16).take(8192).for_each(|byte| *byte ^= 1);
                fs::write(path, bytes)?;
            }
        }
        damaged.spawn()?.wait_for_log("the member is repaired", BOUND)?;
        damaged.process()?.wait_for_log(READY, BOUND)?;
        assert_eq!(recorded(&cluster.members[0])?, before);
        Ok(())
    });
}

#[test]
fn a_survivor_that_is_recorded_by_name_is_no_copy() {
    scenario("a rescue by name", |scratch| {
        let mut cluster = listed_by_name(scratch, &[])?;
        cluster.client(0)?.put("key", "value")?;
        cluster.members.iter_mut().for_each(Member::kill);

        let survivor = &mut cluster.members[0];
        survivor.flags.extra.push("--force-new-cluster".into());
        survivor.spawn()?.wait_for_log(READY, BOUND)?;
        assert_eq!(recorded(survivor)?, [by_name(&survivor.flags.peer_url())]);
        assert!(survivor.client()?.get("key")?.is_some(), "the key is lost");
        assert!(!survivor.log_text().contains(MOVED), "{}", survivor.log_text());
        Ok(())
    });
}

#[test]
fn a_joiner_whose_list_leads_to_itself_says_so() {
    scenario("a list that leads back", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m2")?;
        flags.initial_cluster += &format!(",m1={}", by_name(&flags.peer_url()));
        flags.initial_cluster_state = "existing";
        let mut joiner = Member::new(scratch, flags)?;

        let process = joiner.spawn()?;
        assert_eq!(process.wait(BOUND)?.code(), Some(EX_TEMPFAIL), "{}", process.log_text());
        let log = process.log_text();
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains("leads to this member itself"), "{log}");
        assert!(!log.contains("restore") && !log.contains("put the data back"), "{log}");
        Ok(())
    });
}
