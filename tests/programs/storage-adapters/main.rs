//! Small programs on `oarlock-raft-storage` and `oarlock-openraft`. `write DIR` writes a directory with each crate, and
//! `check DIR` verifies it, which may change its files.
#![allow(dead_code, unused_imports)] // the rest of the two programs only has to compile

#[macro_use]
mod rig;
mod open;
mod plain;
mod stored;

fn main() -> rig::Outcome {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let command = stored::COMMANDS.iter().find(|command| command.0 == wanted);
    let (.., run) = command.ok_or("usage: storage-adapters write|check DIR")?;
    println!("{}", run()?);
    Ok(())
}
