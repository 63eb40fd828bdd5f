//! Finds the members that cannot repair themselves, because `--initial-cluster` is outdated.

use oarlock_membership::{Cluster, Member};
use parking_lot::Mutex;

use super::{
    Config,
    addresses::Lookup,
    spelling::{Spelling, is_listed, respell_by},
};

/// Compares the list with a cluster. Names are looked up again only after a change, or a failure.
#[derive(Debug, Default)]
pub struct ListCheck(Mutex<Option<(Vec<Member>, Option<String>)>>);

impl ListCheck {
    /// What to do, if the list of `config` is known to lack a member. Blocks for the lookups.
    pub fn advice(&self, config: &Config, cluster: &Cluster) -> Option<String> {
        let members: Vec<_> = cluster.members().cloned().collect();
        let mut last = self.0.lock();
        if let Some((_, advice)) = last.as_ref().filter(|(known, _)| *known == members) {
            return advice.clone();
        }

        // Records of the name server are not this member's to correct, and change by themselves.
        if config.discovery.is_some() {
            return None;
        }
        let Spelling { list, unresolved } =
            respell_by(Lookup::BRIEF, &config.initial_cluster, &members);
        if !unresolved.is_empty() {
            return None;
        }

        let unlisted = members.iter().filter(|member| !is_listed(member, &list));
        let urls: Vec<_> = unlisted.flat_map(|member| member.peer_urls.clone()).collect();
        let advice = (!urls.is_empty()).then(|| {
            format!(
                "--initial-cluster lacks the members at {}: give every member a list with the present peer URLs",
                urls.join(", ")
            )
        });
        last.insert((members, advice)).1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_former_urls_is_named() {
        let flags = [
            "oarlock",
            "--name=a",
            "--initial-cluster=a=http://127.0.0.1:2380,b=http://127.0.0.2:2380",
        ];
        let config = crate::parse(flags.map(Into::into), std::iter::empty())
            .expect("flags")
            .config()
            .expect("valid");
        let check = ListCheck::default();
        let advice = |url| {
            let members = [("a", ["http://127.0.0.1:2380"]), ("b", [url])];
            check.advice(&config, &Cluster::from_initial("token", &members).expect("valid"))
        };

        assert_eq!(advice("http://127.0.0.2:2380"), None);
        let moved = advice("https://127.0.0.2:2380").expect("outdated");
        assert!(moved.contains("lacks the members at https://127.0.0.2:2380:"), "{moved}");
    }
}
