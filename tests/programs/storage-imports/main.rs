//! Imports, encodings and `DiskSnapshots` of `oarlock-raft-storage` and `oarlock-openraft`. `write DIR` writes small
//! directories with them, and `check DIR` verifies a copy of those.
#![allow(dead_code, unused_imports)] // the rest of the program only has to compile

#[macro_use]
mod rig;
mod open;
mod plain;
mod stored;
mod ten;

fn main() -> rig::Outcome {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let command = stored::COMMANDS.iter().find(|command| command.0 == wanted);
    let (.., run) = command.ok_or("usage: storage-imports write|check DIR")?;
    println!("{}", run()?);
    Ok(())
}
