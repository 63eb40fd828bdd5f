//! A sole voter whose files are deleted keeps the last copy of its data (S11).

use std::{fs, path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Member, Outcome, Scratch, eventually, http_get, scenario};

use crate::{
    sysexits::EX_IOERR,
    users::{CHEAP_HASHES, await_level, client::Client, enable},
};

const BOUND: Duration = Duration::from_secs(20);
const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");

fn start(scratch: &Scratch, has_wal_dir: bool) -> Outcome<Member> {
    let mut flags = Flags::new(scratch.path(), "m1")?;
    flags.extra.push(CHEAP_HASHES.into());
    if has_wal_dir {
        flags.extra.push(format!("--wal-dir={}", scratch.path().join("log").display()));
    }
    let mut member = Member::new(scratch, flags)?;
    member.start()?;
    await_level(&member)?;
    Ok(member)
}

/// Runs the command in the member's log that begins with these words.
fn follow_advice(member: &Member, words: &str, more: &str, dir: &Path) -> Outcome {
    let log = member.log_text();
    let advice = log.split('`').find(|part| part.starts_with(words)).expect(words);
    let line = format!("{} {more}", advice.replacen("oarlock", BINARY, 1));
    let output = Command::new("sh").args(["-c", &line]).current_dir(dir).output()?;
    assert!(output.status.success(), "S11: {line}: {output:?}");
    Ok(())
}

#[test]
fn the_commands_in_the_log_save_the_data_of_a_deleted_directory() {
    for (deleted, has_wal_dir, is_written) in [
        ("m1.oarlock", false, true),
        ("m1.oarlock", false, false),
        ("m1.oarlock", true, true),
        ("log", true, false),
    ] {
        scenario("deleted directory", |scratch| {
            let mut member = start(scratch, has_wal_dir)?;
            let root = enable(&member)?;
            root.put("old").expect("written");

            eventually("the removal", BOUND, || {
                fs::remove_dir_all(scratch.path().join(deleted)).ok()
            })?;
            if is_written {
                eventually("a refusal", BOUND, || root.put("new").err())?;
            }
            member.process()?.wait_for_log("a stop loses everything", BOUND)?;

            let root = Client::of(&member)?.login("root")?;
            assert_eq!(root.has("old"), Ok(true), "S11");
            assert!(root.put("late").is_err_and(|error| error.contains("was deleted")));
            assert!(Client::of(&member)?.has("old").is_err(), "users still guard the keys");
            let status =
                |path| http_get(member.flags.client_port, path).map(|answer| answer.status);
            assert_eq!(
                [status("/livez")?, status("/readyz")?, status("/health")?],
                [200, 503, 503]
            );

            follow_advice(
                &member,
                "oarlock snapshot save",
                "--user root:root-Sesame",
                scratch.path(),
            )?;
            member.process()?.terminate()?;
            assert_eq!(member.process()?.wait(BOUND)?.code(), Some(EX_IOERR));
            for left in ["m1.oarlock", "log"] {
                drop(fs::remove_dir_all(scratch.path().join(left)));
            }
            follow_advice(&member, "oarlock snapshot restore last", "", scratch.path())?;

            member.start()?;
            assert_eq!(Client::of(&member)?.login("root")?.has("old"), Ok(true), "S11");
            Ok(())
        });
    }
}

#[test]
fn a_member_whose_data_still_exists_ends() {
    let losses: [fn(&Path) -> std::io::Result<()>; 2] = [
        |dir| fs::rename(dir, dir.with_extension("moved")),
        |dir| fs::remove_file(dir.join("member/wal/LOCK")),
    ];
    for lose in losses {
        scenario("displaced directory", |scratch| {
            let mut member = start(scratch, false)?;
            let client = member.client()?;
            lose(&member.flags.data_dir)?;

            eventually("a refusal", BOUND, || client.put("k", "v").err())?;
            assert_eq!(member.process()?.wait(BOUND)?.code(), Some(EX_IOERR), "W10");
            Ok(())
        });
    }
}
