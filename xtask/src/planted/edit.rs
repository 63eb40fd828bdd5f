//! Puts the edits of many bugs into one source file, so that each can be switched on by itself.

use super::SWITCH;
use super::list::{Bug, Edit};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// In a replacement, the placeholder for the condition "this bug is switched on".
const PLANTED: &str = "PLANTED";

/// The function that `PLANTED` calls, added to the library of each edited crate.
const FUNCTION: &str = "planted_bug_is_on";

/// The edited files with their new text, by their path below `root`; or everything that is wrong with the edits.
pub(super) fn files(root: &Path, bugs: &[&Bug]) -> Result<BTreeMap<PathBuf, String>, Vec<String>> {
    let mut edits: BTreeMap<PathBuf, Vec<(&Bug, &Edit)>> = BTreeMap::new();
    for bug in bugs {
        for edit in &bug.edits {
            edits.entry(edit.file.clone()).or_default().push((bug, edit));
        }
    }
    let crates: BTreeSet<PathBuf> =
        edits.keys().map(|file| file.iter().take(2).collect()).collect();

    let (mut edited, mut faults) = (BTreeMap::new(), Vec::new());
    for (file, edits) in edits {
        let text = match fs::read_to_string(root.join(&file)) {
            Ok(text) => text,
            Err(error) => {
                let names: BTreeSet<_> = edits.iter().map(|(bug, _)| bug.place()).collect();
                faults.push(format!("{}, edited by {names:?}: {error}", file.display()));
                continue;
            }
        };
        match apply_edits(&text, &edits) {
            Ok(text) => drop(edited.insert(file, text)),
            Err(found) => {
                faults.extend(found.iter().map(|fault| format!("{}: {fault}", file.display())));
            }
        }
    }

    for library in crates.iter().map(|directory| directory.join("src/lib.rs")) {
        let text =
            edited.remove(&library).map_or_else(|| fs::read_to_string(root.join(&library)), Ok);
        match text {
            Ok(text) => drop(edited.insert(library, text + &function())),
            Err(error) => faults.push(format!("{}: {error}", library.display())),
        }
    }

    if faults.is_empty() { Ok(edited) } else { Err(faults) }
}

/// The bugs whose replacements may hold the line `number` of `text`, which is the edited `file`.
pub(super) fn bugs_at<'a>(bugs: &'a [Bug], file: &Path, text: &str, number: usize) -> Vec<&'a Bug> {
    let is_near = |bug: &Bug, edit: &Edit| {
        let switch = format!("{FUNCTION}({:?})", bug.name);
        let reach = edit.replace.lines().count().saturating_sub(1);
        (1_usize..)
            .zip(text.lines())
            .any(|(at, line)| at.abs_diff(number) <= reach && line.contains(&switch))
    };
    let is_there =
        |bug: &&Bug| bug.edits.iter().any(|edit| edit.file == file && is_near(bug, edit));
    bugs.iter().filter(is_there).collect()
}

fn function() -> String {
    format!(
        "\npub(crate) fn {FUNCTION}(bug: &str) -> bool {{\n    \
         static ON: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();\n    \
         ON.get_or_init(|| std::env::var(\"{SWITCH}\").ok()).as_deref() == Some(bug)\n}}\n"
    )
}

/// An edit, and where in the unedited text it belongs.
#[derive(Clone)]
struct Placed<'a> {
    at: Range<usize>,
    bug: &'a str,
    replace: &'a str,
}

impl Placed<'_> {
    /// Whether the replacement tests `PLANTED` itself, and so also contains the correct behaviour.
    fn is_explicit(&self) -> bool {
        self.replace.contains(PLANTED)
    }
}

/// Locates all `edits` in `text` and puts them in.
fn apply_edits(text: &str, edits: &[(&Bug, &Edit)]) -> Result<String, Vec<String>> {
    let (mut placed, mut faults) = (Vec::new(), Vec::new());
    for (bug, edit) in edits {
        let mut matches = text.match_indices(&edit.find);
        match (matches.next(), matches.count()) {
            (Some((start, found)), 0) => placed.push(Placed {
                at: start..start + found.len(),
                bug: &bug.name,
                replace: &edit.replace,
            }),
            (first, more) => {
                let count = more + usize::from(first.is_some());
                let times = if count == 0 {
                    "is not there".into()
                } else {
                    format!("is there {count} times")
                };
                faults.push(format!("{}: its text {times}: {:?}", bug.place(), edit.find));
            }
        }
    }

    // An enclosing edit comes first. Among edits of the same text, the explicit one comes last.
    placed.sort_by_key(|edit| (edit.at.start, Reverse(edit.at.end), edit.is_explicit()));
    let edited = splice(text, 0..text.len(), &placed);
    match edited {
        Ok(edited) if faults.is_empty() => Ok(edited),
        Ok(_) => Err(faults),
        Err(fault) => {
            faults.push(fault);
            Err(faults)
        }
    }
}

/// Returns `text[within]` with all `edits` made. A nested edit goes into the original branch of the enclosing edit.
fn splice(text: &str, within: Range<usize>, edits: &[Placed<'_>]) -> Result<String, String> {
    let mut edited = String::new();
    let mut copied = within.start;
    let mut rest = edits;
    while let Some((outer, after)) = rest.split_first() {
        let touching = after.iter().take_while(|edit| edit.at.start < outer.at.end).count();
        let (inner, after) = after.split_at(touching);
        let crossing = inner.iter().find(|edit| outer.is_explicit() || edit.at.end > outer.at.end);
        if let Some(other) = crossing {
            return Err(format!(
                "the edits of {} and {} overlap: choose other texts",
                outer.bug, other.bug
            ));
        }
        edited.push_str(&text[copied..outer.at.start]);
        edited.push_str(&switched(outer, &splice(text, outer.at.clone(), inner)?));
        copied = outer.at.end;
        rest = after;
    }
    edited.push_str(&text[copied..within.end]);
    Ok(edited)
}

/// The code that replaces `found`: it chooses between the bug and the original at run time.
fn switched(edit: &Placed<'_>, found: &str) -> String {
    let on = format!("crate::{FUNCTION}({:?})", edit.bug);
    let replace = edit.replace;
    if edit.is_explicit() {
        replace.replace(PLANTED, &on)
    } else if found.trim_end().ends_with([';', '}']) {
        format!("if {on} {{ {replace} }} else {{ {found} }}")
    } else {
        format!("(if {on} {{ {replace} }} else {{ {found} }})")
    }
}

#[cfg(test)]
mod tests {
    use super::super::list;
    use super::*;

    /// Makes edits `(bug, find, replace)` in `text`.
    fn edit(text: &str, edits: &[(&str, &str, &str)]) -> Result<String, Vec<String>> {
        let bugs: Vec<Bug> = edits
            .iter()
            .map(|(name, find, replace)| {
                let mut bug = list::sample("wal", name);
                bug.edits[0].find = (*find).to_owned();
                bug.edits[0].replace = (*replace).to_owned();
                bug
            })
            .collect();
        let edits: Vec<_> = bugs.iter().map(|bug| (bug, &bug.edits[0])).collect();
        apply_edits(text, &edits).map(|text| text.replace("crate::planted_bug_is_on", "on"))
    }

    #[test]
    fn expressions_and_statements_are_switched() {
        assert_eq!(
            edit("if a && b { c(); }", &[("x", "a && b", "a"), ("y", "c();", "")]).as_deref(),
            Ok("if (if on(\"x\") { a } else { a && b }) { if on(\"y\") {  } else { c(); } }")
        );
    }

    #[test]
    fn a_replacement_may_ask_for_the_switch_itself() {
        let edited = edit("let a = 1;", &[("x", "let a = 1;", "let a = 1 + u8::from(PLANTED);")]);
        assert_eq!(edited.as_deref(), Ok("let a = 1 + u8::from(on(\"x\"));"));
    }

    #[test]
    fn an_edit_inside_another_is_kept() {
        let edits = [("inner", "b", "c"), ("outer", "a && b", "a"), ("same", "a && b", "PLANTED")];
        assert_eq!(
            edit("a && b", &edits[..2]).as_deref(),
            Ok("(if on(\"outer\") { a } else { a && (if on(\"inner\") { c } else { b }) })")
        );
        assert_eq!(
            edit("a && b", &edits[1..]).as_deref(),
            Ok("(if on(\"outer\") { a } else { on(\"same\") })")
        );
    }

    #[test]
    fn text_that_is_not_there_once_and_edits_that_overlap_are_named() {
        let faults = edit("a a", &[("x", "a", "b"), ("y", "c", "b")]).expect_err("two faults");
        assert_eq!(
            faults,
            [
                "x in wal/a.toml: its text is there 2 times: \"a\"",
                "y in wal/a.toml: its text is not there: \"c\""
            ]
        );
        let crossing =
            edit("a b c", &[("x", "a b", "d"), ("y", "b c", "d")]).expect_err("crossing");
        assert!(crossing[0].starts_with("the edits of x and y overlap"), "{crossing:?}");
        edit("a b", &[("x", "a b", "PLANTED"), ("y", "b", "d")])
            .expect_err("inside an explicit one");
    }
}
