//! The members of docs/operate/deploy.md and members.md, started as they say: only the ports and the place differ.

use crate::util::{SOON, put_eventually};
use oarlock_tests::{
    Client, Failure, Outcome, Process, eventually, free_port, scenario, server_binary,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The command in the manual that begins with `start`, on one line, without the `&` that a shell needs. Where a page
/// repeats it, it is the same.
fn command(start: &str) -> Outcome<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate");
    let deploy = fs::read_to_string(folder.join("deploy.md"))?;
    let members = fs::read_to_string(folder.join("members.md"))?;
    let joined = [deploy, members].concat().replace("\\\n", " ");
    let lines = joined.lines().map(str::trim_start).filter(|line| line.starts_with(start));
    let found: BTreeSet<&str> = lines.collect();
    match found.first() {
        Some(line) if found.len() == 1 => Ok(line.trim_end_matches(" &").to_owned()),
        _ => Err(Failure::new(format!("{} commands begin with {start}", found.len()))),
    }
}

/// `text` with every port replaced by a free one. `ports` remembers the replacements.
fn on_free_ports(text: &str, ports: &mut BTreeMap<String, u16>) -> Outcome<String> {
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find("127.0.0.1:") {
        let digits = at + "127.0.0.1:".len();
        out.push_str(&rest[..digits]);
        rest = &rest[digits..];
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let port = match ports.get(&rest[..end]) {
            Some(port) => *port,
            None => {
                let port = free_port()?;
                ports.insert(rest[..end].to_owned(), port);
                port
            }
        };
        out.push_str(&port.to_string());
        rest = &rest[end..];
    }
    Ok(out + rest)
}

#[test]
fn three_members_start_as_the_documentation_says() {
    scenario("operations", |scratch| {
        let binary = server_binary()?;
        let mut ports = BTreeMap::new();
        let peers = on_free_ports(command("peers=")?.trim_start_matches("peers="), &mut ports)?;
        let founder = command("oarlock --name m$n")?;
        let mut lines: Vec<String> = ["1", "2", "3"]
            .map(|n| founder.replace("${n}", n).replace("$n", n))
            .into_iter()
            .collect();
        lines.push(command("oarlock --name m4")?);

        let mut members = Vec::new();
        for line in lines {
            let line = on_free_ports(&line, &mut ports)?.replace("$peers", &peers);
            let args: Vec<&str> = line.split_whitespace().skip(1).collect();
            let name = args.get(1).copied().unwrap_or_default().to_owned();
            let mut command = Command::new(&binary);
            command.current_dir(scratch.path()).args(&args);
            members.push((name, command));
        }

        let (fourth_name, mut fourth) = members.pop().expect("four");
        let mut processes = Vec::new();
        for (name, mut command) in members {
            processes.push(Process::spawn(
                &name,
                &mut command,
                &scratch.path().join(format!("{name}.log")),
            )?);
        }

        let client = |port: &str| Client::new(&format!("http://127.0.0.1:{}", ports[port]), SOON);
        let first = client("12379")?;
        put_eventually(&first, "boat", "oarlock", SOON)
            .map_err(|failure| processes[0].failure(&failure.to_string()))?;

        let added = first.member_add(&format!("http://127.0.0.1:{}", ports["42380"]), true)?;
        let log = scratch.path().join(format!("{fourth_name}.log"));
        processes.push(Process::spawn(&fourth_name, &mut fourth, &log)?);
        eventually("the promotion", SOON, || first.member_promote(added).ok())
            .map_err(|failure| processes[3].failure(&failure.to_string()))?;

        let fourth = client("42379")?;
        let found =
            eventually("a read through the fourth", SOON, || fourth.get("boat").ok().flatten())?;
        assert_eq!(found.value, "oarlock");
        Ok(())
    });
}
