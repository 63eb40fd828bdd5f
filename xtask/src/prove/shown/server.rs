//! The subcommands, flags and variables of a built server.

use super::pages::Page;
use crate::sh;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// The subcommands and flags in the server's help, and etcd's other flags as those of `oarlock etcd-flags`.
pub(super) fn switches(server: &Path) -> Result<BTreeSet<String>, String> {
    let mut switches = BTreeSet::new();
    let mut unread = vec!["oarlock".to_owned()];
    while let Some(line) = unread.pop() {
        let help = sh::capture(Command::new(server).args(line.split(' ').skip(1)).arg("--help"))?;
        switches.extend(flags(&help).map(|flag| format!("{line} {flag}")));
        unread.extend(subcommands(&help).map(|name| format!("{line} {name}")));
        switches.insert(line);
    }

    let list = sh::capture(Command::new(server).arg("etcd-flags"))?;
    switches.extend(flags(&list).map(|flag| format!("oarlock etcd-flags {flag}")));
    Ok(switches)
}

/// The long flags that `help` lists. Descriptions are indented by more than six columns.
fn flags(help: &str) -> impl Iterator<Item = &str> {
    let heads = help.lines().filter(|line| line.starts_with("  ") && !line.starts_with("       "));
    heads
        .filter(|line| line.trim_start().starts_with('-'))
        .filter_map(|line| line.split([' ', '[', '=']).find(|word| word.starts_with("--")))
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let section = help.lines().skip_while(|line| *line != "Commands:");
    let rows =
        section.take_while(|line| !line.is_empty()).filter_map(|line| line.strip_prefix("  "));
    rows.filter_map(|row| row.split(' ').next()).filter(|name| !["", "help"].contains(name))
}

/// A line for each `ETCD_*` variable on `pages` that has no effect on the server's settings.
pub(super) fn unread_variables(server: &Path, pages: &[Page]) -> Result<Vec<String>, String> {
    let check_config = || {
        let mut command = Command::new(server);
        command.arg("check-config").env_clear();
        command
    };
    sh::capture(&mut check_config())?;

    let is_variable = |word: &&String| word.strip_prefix("ETCD_").is_some_and(|it| !it.is_empty());
    let mut gone = Vec::new();
    for page in pages {
        for name in page.words.iter().filter(is_variable) {
            // The server either refuses this value, or names the variable as the source of a setting.
            let settings = sh::capture(check_config().env(name, "?"));
            if settings.is_ok_and(|text| !text.split_whitespace().any(|word| word == name)) {
                gone.push(format!("{}: `{name}` has no effect", page.file));
            }
        }
    }
    Ok(gone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    const SERVER: &str = r#"#!/bin/sh
case "$*" in
--help) printf 'Commands:\n  save  Saves a\n        backup\n  help  Helps\n\nOptions:\n  -V, --version
      --pre-vote[=<BOOL>]\n          --gone is mentioned\n' ;;
'save --help') printf '      --cacert <FILE>  Unlike --key\n' ;;
etcd-flags) printf 'ignored:\n  --max-wals\n' ;;
check-config) [ -z "$ETCD_COUNT" ] && echo "--name=$ETCD_NAME # ${ETCD_NAME:+ETCD_NAME}" ;;
esac
"#;

    #[test]
    fn a_server_is_asked_for_its_flags_and_variables() {
        let fixture = Fixture::empty("shown-server").with("server.sh", SERVER);
        // A file that this process has written may be open in another test's child, and then cannot be run.
        let mut install = Command::new("install");
        sh::run(install.current_dir(fixture.root()).args(["server.sh", "server"])).expect("copied");
        let server = fixture.root().join("server");

        let expected = [
            "oarlock",
            "oarlock --pre-vote",
            "oarlock --version",
            "oarlock etcd-flags --max-wals",
            "oarlock save",
            "oarlock save --cacert",
        ];
        assert_eq!(Vec::from_iter(switches(&server).expect("it runs")), expected);

        let page = Page::new("page", None, "`ETCD_*`: `ETCD_NAME`, `ETCD_COUNT=1`, `ETCD_GONE`");
        let gone = unread_variables(&server, &[page]).expect("it runs");
        assert_eq!(gone, ["page: `ETCD_GONE` has no effect"]);
    }
}
