//! Warns if the kernel would end the member before its quota is full.

use std::{fs, path::Path};

use crate::Config;

/// Logs the warning. Without a quota or without cgroups, there is nothing to compare.
pub fn warn(config: &Config) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    if let Some(quota) = config.quota_bytes
        && let Some(limit) = lowest_limit(&groups, Path::new("/sys/fs/cgroup"))
        && let Some(warning) = warning(quota, limit)
    {
        log::warn!(target: "oarlock_server::serve::memory_limit", "{warning}");
    }
}

fn warning(quota: u64, limit: u64) -> Option<String> {
    // "Plan memory and disk" in docs/operate/sizing.md.
    let planned = (quota / 10).saturating_mul(21).saturating_add(500 << 20);
    if limit >= planned {
        return None;
    }

    let limit_mib = limit >> 20;
    let planned_mib = planned.div_ceil(1 << 20);
    Some(format!(
        "the memory limit of this member's cgroup is {limit_mib} MiB, but a quota of {quota} bytes needs {planned_mib} \
         MiB: raise the limit, or lower --quota-backend-bytes, or the kernel may kill the member as its state grows"
    ))
}

/// The lowest limit, in bytes, of the `groups` in `/proc/self/cgroup` and of those above them; see cgroups(7). A
/// container may have its own group mounted at `root`, although it is listed with the host's path.
fn lowest_limit(groups: &str, root: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let (mount, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => (root.to_owned(), "memory.max", group),
            [_, "memory", group] => (root.join("memory"), "memory.limit_in_bytes", group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = fs::read_to_string(mount.join(group).join(file)).unwrap_or_default();
            limits.extend(text.trim().parse::<u64>());
        }
    }
    // For no limit, version 2 has `max`, and version 1 the last multiple of a page below 2^63.
    limits.into_iter().min().filter(|limit| *limit < 1 << 62)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_those_above_it_counts_in_both_versions() {
        let unlimited = "9223372036854771712";

        for (groups, files, expected) in [
            ("0::/", &[("memory.max", "7")][..], Some(7)),
            ("0::/a/b:c", &[("a/memory.max", "8"), ("a/b:c/memory.max", "7")], Some(7)),
            ("0::/a/b", &[("a/memory.max", "8"), ("a/b/memory.max", "max")], Some(8)),
            ("0::/a", &[("a/memory.max", "max"), ("b/memory.max", "7")], None),
            ("4:memory:/a\n0::/", &[("memory/a/memory.limit_in_bytes", "7")], Some(7)),
            ("4:memory:/docker/a", &[("memory/memory.limit_in_bytes", "7")], Some(7)),
            ("4:memory:/", &[("memory/memory.limit_in_bytes", unlimited)], None),
            ("4:cpu:/a", &[("memory/a/memory.limit_in_bytes", "7")], None),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            for (name, limit) in files {
                let file = root.path().join(name);
                fs::create_dir_all(file.with_file_name("")).expect("made");
                fs::write(file, format!("{limit}\n")).expect("written");
            }

            assert_eq!(lowest_limit(groups, root.path()), expected, "{groups}");
        }
    }

    #[test]
    fn a_limit_below_the_manuals_plan_is_warned_of() {
        assert_eq!(warning(512 << 20, 1576 << 20), None);
        let text = warning(512 << 20, 1575 << 20).expect("too low");
        assert!(text.contains("is 1575 MiB") && text.contains("needs 1576 MiB"), "{text}");
        assert!(warning(u64::MAX, 1 << 40).is_some());
    }
}
