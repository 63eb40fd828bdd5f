//! Checks that links into the repository lead to a tracked file and to one of its headings, and that the manual's
//! summary lists every page. Links to other sites are not followed.

use super::Report;
use super::markdown::{Block, lines, link_targets};
use super::tidy::read;
use crate::sh;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const REPOSITORY: &str = "https://github.com/oarlock-rs/oarlock";
const SUMMARY: &str = "docs/SUMMARY.md";

/// All tracked files and their folders. Only Markdown pages have anchors.
type Targets<'a> = BTreeMap<&'a Path, Option<BTreeSet<String>>>;

pub(super) fn links(root: &Path) -> Report {
    let mut report = Report::default();
    let Some(files) = report.check(sh::tracked(root)) else { return report };

    let mut targets = Targets::new();
    let mut texts = Vec::new();
    for file in files.iter().filter(|file| root.join(file).exists()) {
        let text = read(root, file).unwrap_or_default(); // a binary file has no links
        targets.extend(file.ancestors().map(|path| (path, None)));
        targets.insert(file, is_page(file).then(|| anchors(&text)));
        texts.push((file, text));
    }

    let mut listed = BTreeSet::from([PathBuf::from(SUMMARY)]);
    for (file, text) in &texts {
        for (number, link) in links_in(file, text) {
            match follow(file, &link, &targets) {
                Ok(page) if file.as_path() == Path::new(SUMMARY) => listed.extend([page]),
                Ok(_) => {}
                Err(why) => report.fault(format!("{}:{number}: {link}: {why}", file.display())),
            }
        }
    }

    for (file, _) in texts {
        if file.starts_with("docs") && is_page(file) && !listed.contains(file) {
            report.fault(format!("{}: list this page in {SUMMARY}", file.display()));
        }
    }
    report
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|ext| ext == "md")
}

/// The links of a file, with their line numbers. Those that start at the repository's root begin with a slash.
fn links_in(file: &Path, text: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, block, line) in lines(text) {
        if is_page(file) && block == Block::Prose {
            let prose: String = line.split('`').step_by(2).collect();
            let relative = link_targets(&prose).filter(|target| !target.contains(':'));
            links.extend(relative.map(|target| (number, target.to_owned())));
        }
        if line.contains("docs/") || line.contains(REPOSITORY) {
            let words = line.split(|c: char| !c.is_alphanumeric() && !"/.:#_-".contains(c));
            links.extend(words.filter_map(mentioned).map(|path| (number, format!("/{path}"))));
        }
    }
    links
}

/// The path that `word` names, if it is a URL of the main branch or the path of a page of the manual.
fn mentioned(word: &str) -> Option<&str> {
    let word = word.trim_matches(['.', '/', ':']);
    match word.strip_prefix(REPOSITORY) {
        Some(rest) if rest.starts_with('#') => Some(rest),
        Some(rest) => rest.strip_prefix("/blob/main/").or_else(|| rest.strip_prefix("/tree/main/")),
        None => word.split(':').next().filter(|it| it.starts_with("docs/") && it.contains(".md")),
    }
}

/// The file or folder to which a link in `file` leads.
fn follow(file: &Path, link: &str, targets: &Targets<'_>) -> Result<PathBuf, &'static str> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut target = if path.starts_with('/') { PathBuf::new() } else { file.to_owned() };
    if !path.is_empty() {
        target.pop();
    }
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part != ".." {
            target.push(part);
        } else if !target.pop() {
            return Err("this leaves the repository");
        }
    }
    let own = targets.get(target.as_path()).ok_or("git tracks no such file")?;
    // A folder shows its README.
    let anchors = targets.get(target.join("README.md").as_path()).unwrap_or(own);
    if !anchor.is_empty() && anchors.as_ref().is_some_and(|all| !all.contains(anchor)) {
        return Err("the page has no such heading");
    }
    Ok(target)
}

/// The anchors that GitHub and mdBook give to the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (.., line) in lines(page).filter(|(_, block, _)| *block == Block::Prose) {
        let Some(title) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut name = title.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let mut anchor = name.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// Pages that do not exist are named through this, so that this file passes its own check.
    const DOCS: &str = "docs";

    fn places(fixture: &Fixture) -> Vec<String> {
        let faults = links(fixture.root()).faults;
        faults.iter().filter_map(|fault| fault.split(": ").next()).map(str::to_owned).collect()
    }

    #[test]
    fn anchors_drop_punctuation_and_count_repeats() {
        let page = "# O1: `a_b`, raft-rs's\n## Limits\n```sh\n# comment\n```\n## Limits\n text\n";
        assert_eq!(Vec::from_iter(anchors(page)), ["limits", "limits-1", "o1-a_b-raft-rss"]);
    }

    #[test]
    fn a_relative_link_needs_its_file_and_its_heading() {
        let page = "# Own\n[a](#own) [b](../README.md#top) [c](..#top) [d](https://example.com) `[e](code)`\n\
                    [f](#top)\n[`g`](lost.md)\n[h]: ../README.md#own\n[i](../../README.md)\n```\n[j](code)\n```\n";
        let fixture = Fixture::empty("links").with("README.md", "# Top").with("a/b.md", page);
        assert_eq!(places(&fixture), ["a/b.md:3", "a/b.md:4", "a/b.md:5", "a/b.md:6"]);
    }

    #[test]
    fn paths_and_urls_are_followed_from_any_file() {
        let unit = format!(
            "See {SUMMARY}. {REPOSITORY}/blob/main/{SUMMARY}#top {REPOSITORY}/issues\n\
             `../{DOCS}/lost.md`\nUrl={REPOSITORY}/blob/main/{SUMMARY}#lost\n{REPOSITORY}/tree/main/lost\n"
        );
        let fixture = Fixture::empty("links-mentions").with(SUMMARY, "# Top").with("unit", &unit);
        assert_eq!(places(&fixture), ["unit:2", "unit:3", "unit:4"]);
    }

    #[test]
    fn a_page_that_the_summary_lacks_is_seen() {
        let fixture = Fixture::empty("links-summary")
            .with(SUMMARY, "[A](a.md)")
            .with(&format!("{DOCS}/a.md"), "[B](b.md)")
            .with(&format!("{DOCS}/b.md"), "");
        assert_eq!(places(&fixture), [format!("{DOCS}/b.md")]);
    }
}
