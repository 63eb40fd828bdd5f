//! Copies the programs of two READMEs for the tests, which give them free ports and a directory of their own.

use std::path::Path;
use std::{env, fs, io};

/// Each page, with the file that gets its program.
const PAGES: [(&str, &str); 2] =
    [("../../README.md", "service.rs"), ("../../crates/raftnode/README.md", "node.rs")];

/// How the string literals begin that are replaced, each with the call that replaces it.
const REPLACED: [(&str, &str); 2] =
    [("\"http://127.0.0.1:", "super::free_url()"), ("\"data/", "super::empty_directory()")];

use {regex_automata as _, syn as _};

fn main() -> io::Result<()> {
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    for (page, file) in PAGES {
        println!("cargo::rerun-if-changed={page}");

        let text = fs::read_to_string(page)?;
        let program = text.split("```").find_map(|block| block.strip_prefix("rust,no_run"));
        let mut program = program.expect("the page has a program").to_owned();

        for (start, call) in REPLACED {
            while let Some(begin) = program.find(start) {
                let length = program[begin + 1..].find('"').expect("the literal ends") + 2;
                program.replace_range(begin..begin + length, call);
            }
        }
        fs::write(Path::new(&out).join(file), program)?;
    }
    Ok(())
}
