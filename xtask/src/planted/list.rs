//! The lists of bugs: `tests/planted/<crate>/<area>.toml`, whose format `tests/planted/README.md` describes.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where the lists are, below the root of the workspace.
const LISTS: &str = "tests/planted";

/// A test that runs longer than this hangs.
pub(crate) const LIMIT: Duration = Duration::from_mins(5);

/// The time in which a test must find a bug that other projects shipped, unless the list gives a shorter one.
const SHIPPED_LIMIT: Duration = Duration::from_mins(1);

/// One bug, and the tests that must catch it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bug {
    /// Its list, below the root of the workspace.
    pub(crate) list: PathBuf,
    /// The directory of its list: the crate that its first edit patches, and whose tests `build` means by default.
    pub(crate) crate_name: String,
    pub(crate) name: String,
    /// The numbers of the contracts that the bug breaks, a colon, and the rule.
    pub(crate) why: String,
    pub(crate) edits: Vec<Edit>,
    /// At least one test. For a bug that other projects shipped, the last test has the time limit.
    pub(crate) catches: Vec<Catch>,
    /// Its number in the table of bugs that others shipped.
    pub(crate) shipped: Option<u32>,
}

impl Bug {
    /// Its list and its name, for messages.
    pub(crate) fn place(&self) -> String {
        format!("{} in {}", self.name, self.list.display())
    }

    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.name == name || self.crate_name == name
    }

    /// The numbers at the start of [`Self::why`], as in `O3, W6: `.
    pub(crate) fn contracts(&self) -> Vec<&str> {
        let is_number = |word: &&str| {
            let digits = word.strip_prefix(|letter: char| letter.is_ascii_uppercase());
            digits.is_some_and(|digits| digits.parse::<u32>().is_ok())
        };
        let (start, _) = self.why.split_once(": ").unwrap_or_default();
        start.split(", ").take_while(is_number).collect()
    }

    /// A bug that others shipped, with the one test that has to find it in time.
    pub(crate) fn as_shipped(&self) -> Option<Self> {
        self.shipped?;
        let catches = self.catches.last().cloned().into_iter().collect();
        Some(Self { catches, ..self.clone() })
    }
}

/// A test that must catch a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Catch {
    pub(crate) target: Target,
    pub(crate) test: String,
    /// A text that the test prints when this bug makes it fail.
    pub(crate) says: String,
    /// The time that the test may take.
    pub(crate) within: Duration,
}

/// The text that is replaced in one file, and what stands there instead while the bug is switched on.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    /// Below the root of the workspace: `crates/<crate>/src/…`.
    pub(crate) file: PathBuf,
    pub(crate) find: String,
    pub(crate) replace: String,
}

/// A test binary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) package: String,
    /// The test target's name; `None` for the unit tests of the library.
    pub(crate) test: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    bug: Vec<Listed>,
}

/// A bug as the TOML file has it, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listed {
    name: String,
    why: String,
    file: Option<PathBuf>,
    find: Option<String>,
    replace: Option<String>,
    #[serde(default)]
    edit: Vec<Edit>,
    build: String,
    test: String,
    says: String,
    shipped: Option<Shipped>,
}

/// The table `[bug.shipped]`, for a bug that other projects shipped.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Shipped {
    number: u32,
    /// Seconds.
    within: Option<u64>,
    /// These three name the test that has to find it in time, if that is not the bug's own.
    build: Option<String>,
    test: Option<String>,
    says: Option<String>,
}

/// Every list of the workspace at `root`, ordered by file.
pub(crate) fn read(root: &Path) -> Result<Vec<Bug>, String> {
    let mut bugs = Vec::new();
    for directory in sorted(&root.join(LISTS))?.iter().filter(|path| path.is_dir()) {
        for file in sorted(directory)? {
            let text = fs::read_to_string(&file);
            let text = text.map_err(|error| format!("{}: {error}", file.display()))?;
            let list = file.strip_prefix(root).unwrap_or(&file);
            bugs.extend(parse(list, &text).map_err(|why| format!("{}: {why}", list.display()))?);
        }
    }
    Ok(bugs)
}

fn sorted(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(directory);
    let entries = entries.map_err(|error| format!("{}: {error}", directory.display()))?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    Ok(paths)
}

/// Reads the `text` of the file `list`.
fn parse(list: impl AsRef<Path>, text: &str) -> Result<Vec<Bug>, String> {
    let List { bug } = toml::from_str(text).map_err(|error| error.to_string())?;
    bug.into_iter().map(|listed| listed.checked(list.as_ref())).collect()
}

impl Listed {
    fn checked(self, list: &Path) -> Result<Bug, String> {
        let directory = list.parent().and_then(Path::file_name);
        let crate_name = &*directory.unwrap_or_default().to_string_lossy();
        let Self { name, why, file, find, replace, edit, build, test, says, shipped } = self;
        let edits = match (file, find, replace) {
            (Some(file), Some(find), Some(replace)) if edit.is_empty() => {
                vec![Edit { file, find, replace }]
            }
            (None, None, None) if !edit.is_empty() => edit,
            _ => return Err(format!("{name}: needs file, find and replace, or [[bug.edit]]")),
        };

        if [&name, &why].iter().any(|text| text.trim().is_empty())
            || edits.iter().any(|edit| edit.find.trim().is_empty())
        {
            return Err(format!("{name}: name, why and find must not be empty"));
        }

        let catch = |build: &str, test, says, within| {
            Catch::new(crate_name, build, test, says, within)
                .map_err(|why| format!("{name}: {why}"))
        };
        let mut catches = vec![catch(&build, test, says, LIMIT)?];

        let number = shipped.as_ref().map(|shipped| shipped.number);
        if let Some(Shipped { within, build, test, says, .. }) = shipped {
            let within = within.map_or(SHIPPED_LIMIT, Duration::from_secs);
            match (build, test, says) {
                (Some(build), Some(test), Some(says)) => {
                    catches.push(catch(&build, test, says, within)?);
                }
                (None, None, None) => catches[0].within = within,
                _ => return Err(format!("{name}: another test needs build, test and says")),
            }
        }

        Ok(Bug {
            list: list.into(),
            crate_name: crate_name.to_owned(),
            name,
            why,
            edits,
            catches,
            shipped: number,
        })
    }
}

impl Catch {
    fn new(
        crate_name: &str,
        build: &str,
        test: String,
        says: String,
        within: Duration,
    ) -> Result<Self, String> {
        if test.trim().is_empty() || says.trim().is_empty() {
            return Err("test and says must not be empty".to_owned());
        }
        let target = Target::parse(&format!("oarlock-{crate_name}"), build)
            .ok_or("build is `--lib` or `--test NAME`, perhaps after `-p PACKAGE`")?;
        Ok(Self { target, test, says, within })
    }
}

impl Target {
    /// Reads `[-p PACKAGE] --lib` or `[-p PACKAGE] --test NAME`.
    fn parse(package: &str, build: &str) -> Option<Self> {
        let words: Vec<&str> = build.split_whitespace().collect();
        let (package, rest) = match words.as_slice() {
            ["-p", package, rest @ ..] => (*package, rest),
            rest => (package, rest),
        };
        let test = match rest {
            ["--lib"] => None,
            ["--test", name] => Some((*name).to_owned()),
            _ => return None,
        };
        Some(Self { package: package.to_owned(), test })
    }
}

/// A fault for each name that several bugs share. Names must be unique, because the name switches a bug on.
pub(crate) fn duplicate_names(bugs: &[Bug]) -> Vec<String> {
    let mut by_name: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for bug in bugs {
        by_name.entry(&bug.name).or_default().push(&bug.crate_name);
    }
    let duplicate_names = by_name.into_iter().filter(|(_, crates)| crates.len() > 1);
    duplicate_names
        .map(|(name, crates)| format!("{name}: {} bugs have this name", crates.len()))
        .collect()
}

/// A fault for each bug whose list is under another crate than the one that it patches first.
pub(crate) fn misfiled(bugs: &[Bug]) -> Vec<String> {
    let mut faults = Vec::new();
    for bug in bugs {
        let patched = bug.edits[0].file.iter().nth(1).unwrap_or_default();
        if *patched != *bug.crate_name {
            faults.push(format!("{}: move it to {LISTS}/{}", bug.place(), patched.display()));
        }
    }
    faults
}

/// A bug for the tests of this module and its neighbours.
#[cfg(test)]
pub(crate) fn sample(crate_name: &str, name: &str) -> Bug {
    let list = format!(
        "[[bug]]\nname = '{name}'\nwhy = 'W1'\nfile = 'crates/{crate_name}/src/a.rs'\nfind = 'x < 5'\n\
         replace = 'true'\nbuild = '--test log'\ntest = 'crash::keeps'\nsays = 'LOST'\n"
    );
    parse(format!("{crate_name}/a.toml"), &list).expect("a list").remove(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_edit_target_test_and_reason() {
        let bug = sample("wal", "lost");
        assert_eq!((bug.crate_name.as_str(), bug.edits.len()), ("wal", 1));
        let target = Target { package: "oarlock-wal".into(), test: Some("log".into()) };
        let says = "LOST".to_owned();
        let catch = Catch { target, test: "crash::keeps".into(), says, within: LIMIT };
        assert_eq!((bug.catches, bug.shipped), (vec![catch], None));
        assert_eq!(
            Target::parse("oarlock-wal", "-p oarlock-tests --lib"),
            Some(Target { package: "oarlock-tests".into(), test: None })
        );
        assert_eq!(Target::parse("oarlock-wal", "--test"), None);
    }

    #[test]
    fn a_bug_has_one_edit_or_several() {
        let head = "[[bug]]\nname = 'a'\nwhy = 'b'\nbuild = '--lib'\ntest = 't'\nsays = 's'\n";
        let edit = "[[bug.edit]]\nfile = 'a.rs'\nfind = 'x'\nreplace = ''\n";
        assert_eq!(
            parse("wal/a.toml", &format!("{head}{edit}{edit}")).expect("two edits")[0].edits.len(),
            2
        );
        parse("wal/a.toml", head).expect_err("no edit");
        parse("wal/a.toml", &format!("{head}file = 'a.rs'\n{edit}")).expect_err("half of another");
        parse("wal/a.toml", &format!("{head}color = 'red'\n{edit}")).expect_err("an unknown key");
    }

    #[test]
    fn a_shipped_bug_has_a_number_a_limit_and_perhaps_a_test_of_its_own() {
        let bug = |shipped: &str| {
            let list = format!(
                "[[bug]]\nname = 'a'\nwhy = 'b'\nfile = 'a.rs'\nfind = 'x'\nreplace = ''\nbuild = '--lib'\n\
                 test = 't'\nsays = 's'\n[bug.shipped]\nnumber = 3\n{shipped}"
            );
            parse("wal/a.toml", &list).map(|mut bugs| bugs.remove(0))
        };
        let tests = |bug: Bug| {
            let catches = bug.catches.into_iter();
            catches.map(|catch| (catch.test, catch.within.as_secs())).collect::<Vec<_>>()
        };
        let plain = bug("").expect("a number alone");
        assert_eq!(plain.shipped, Some(3));
        assert_eq!(tests(plain), [("t".to_owned(), 60)]);

        let other = bug("within = 5\nbuild = '--test sim'\ntest = 'u'\nsays = 'v'\n");
        let other = other.expect("another test");
        assert_eq!(tests(other.clone()), [("t".to_owned(), 300), ("u".to_owned(), 5)]);
        assert_eq!(other.as_shipped().map(tests), Some(vec![("u".to_owned(), 5)]));
        bug("test = 'u'\n").expect_err("half of another test");
        assert_eq!(sample("wal", "lost").as_shipped(), None);
    }

    #[test]
    fn a_name_that_two_bugs_have_is_seen() {
        let bugs = [sample("wal", "a"), sample("core", "a"), sample("wal", "b")];
        assert_eq!(duplicate_names(&bugs), ["a: 2 bugs have this name"]);
    }

    #[test]
    fn a_bug_under_another_crate_than_it_patches_is_seen() {
        let misplaced = Bug { edits: sample("core", "b").edits, ..sample("wal", "b") };
        let faults = misfiled(&[sample("wal", "a"), misplaced]);
        assert_eq!(faults, ["b in wal/a.toml: move it to tests/planted/core"]);
    }
}
