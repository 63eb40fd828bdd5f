//! Chooses the bugs whose files the latest commits changed. Only git's history decides.

use super::list::Bug;
use crate::sh;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Without a commit to begin after, the latest commits are those of this many seconds before the last one.
const LATEST: u64 = 24 * 60 * 60;

/// The bugs among `all` that the commits after `since` concern, or changes that are not committed.
///
/// There may not be time for all. So bugs in changed code come first, then those with a changed test or list, and in
/// each group those of the newest change.
pub(super) fn select(root: &Path, all: &[Bug], since: Option<&str>) -> Result<Vec<Bug>, String> {
    let files = changed_files(root, since)?;
    let texts: Vec<String> =
        files.iter().map(|file| fs::read_to_string(root.join(file)).unwrap_or_default()).collect();
    let rank = |bug: &Bug| {
        let is_edited = |file: &PathBuf| bug.edits.iter().any(|edit| edit.file == *file);
        let name = |test: &str| format!("fn {}(", test.rsplit("::").next().unwrap_or(test));
        let tests: Vec<String> = bug.catches.iter().map(|catch| name(&catch.test)).collect();
        let concerns = |(file, text): (&PathBuf, &String)| {
            *file == bug.list || tests.iter().any(|test| text.contains(test))
        };
        let in_code = files.iter().position(is_edited).map(|age| (0, age));
        in_code.or_else(|| files.iter().zip(&texts).position(concerns).map(|age| (1, age)))
    };
    let mut ranked: Vec<_> = all.iter().filter_map(|bug| Some((rank(bug)?, bug))).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    Ok(ranked.into_iter().map(|(_, bug)| bug.clone()).collect())
}

/// The changed files, each once, the most recently changed first.
fn changed_files(root: &Path, since: Option<&str>) -> Result<Vec<PathBuf>, String> {
    let git = |args: &[&str]| sh::capture(Command::new("git").current_dir(root).args(args));
    let commits = match since {
        Some(commit) => format!("{commit}..HEAD"),
        None => {
            let last = git(&["log", "--max-count=1", "--format=%ct"])?;
            let last: u64 = last.trim().parse().map_err(|_| format!("git's time is {last:?}"))?;
            format!("--max-age={}", last.saturating_sub(LATEST))
        }
    };
    let uncommitted = git(&["diff", "--name-only", "-z", "HEAD", "--"])?;
    let committed = git(&["log", "--name-only", "-z", "--format=", "--cc", &commits, "--"])?;
    let mut files = Vec::new();
    for file in (uncommitted + &committed).split('\0').filter(|name| !name.is_empty()) {
        if !files.iter().any(|known| known == Path::new(file)) {
            files.push(PathBuf::from(file));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::super::list;
    use super::*;
    use crate::fixture::Fixture;

    fn commit(repository: &Fixture, day: u32) {
        let mut git = Command::new("git");
        git.current_dir(repository.root())
            .env("GIT_COMMITTER_DATE", format!("2020-01-{day:02}T12:00:00Z"));
        git.args([
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.com",
            "-c",
            "commit.gpgsign=false",
        ]);
        sh::capture(git.args(["commit", "--quiet", "--all", "--message=test"])).expect("git");
    }

    #[test]
    fn bugs_of_the_latest_changes_are_chosen_and_those_in_changed_code_come_first() {
        let mut bugs =
            ["old", "code", "newer", "listed", "tested"].map(|name| list::sample(name, name));
        bugs[4].catches[0].test = "module::guards".to_owned();
        let code = |bug: &Bug| bug.edits[0].file.to_string_lossy().into_owned();
        let changes = [
            (code(&bugs[0]), "", 1),
            (code(&bugs[1]), "", 5),
            (code(&bugs[2]), "", 5),
            (bugs[3].list.to_string_lossy().into_owned(), "", 5),
            ("tests/moved.rs".to_owned(), "fn guards() {}", 5),
        ];
        let mut repository = Fixture::empty("changed");
        for (file, text, day) in changes {
            repository = repository.with(&file, text);
            commit(&repository, day);
        }
        let chosen = |repository: &Fixture, since| {
            let chosen = select(repository.root(), &bugs, since)?;
            Ok::<_, String>(chosen.iter().map(|bug| &*bug.name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(chosen(&repository, None).as_deref(), Ok("newer code tested listed"));
        assert_eq!(chosen(&repository, Some("HEAD~2")).as_deref(), Ok("tested listed"));
        chosen(&repository, Some("no-such-commit")).expect_err("never an empty choice");
        let repository = repository.with(&code(&bugs[0]), "not committed");
        assert_eq!(chosen(&repository, Some("HEAD")).as_deref(), Ok("old"));
    }
}
