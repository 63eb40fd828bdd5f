//! The members that may repair themselves through this one: the others of its list, also in the cluster's spellings.

use oarlock_membership::{Member, same_url};
use parking_lot::Mutex;

use super::{
    Config,
    addresses::Lookup,
    spelling::{Spelling, respell_by},
};

/// The invited peer URLs. A lookup that has failed at the start is repeated when a request depends on it.
#[derive(Debug)]
pub struct Invitations {
    config: Config,
    members: Vec<Member>,
    known: Mutex<Known>,
    /// Locked during a lookup, which must not hold up the URLs that are known.
    looking_up: Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    urls: Vec<String>,
    /// Why further URLs may be invited.
    failure: Option<String>,
}

impl Invitations {
    /// Looks the list up, and compares it with a cluster's `members`. The comparison blocks for at most 2 s.
    #[must_use]
    pub fn new(config: &Config, members: &[Member]) -> Self {
        let mut known = Known::default();
        known.look_up(Lookup::BRIEF, config, members);
        if known.urls.is_empty()
            && let Some(failure) = &known.failure
        {
            log::warn!(
                target: "oarlock_server::start",
                "no other member can repair itself through this one until a lookup succeeds: {failure}"
            );
        }
        Self {
            config: config.clone(),
            members: members.to_vec(),
            known: Mutex::new(known),
            looking_up: Mutex::new(()),
        }
    }

    /// Whether all `urls` are invited. May block for the lookups.
    ///
    /// # Errors
    /// Why that is not known yet.
    pub fn include(&self, urls: &[String]) -> Result<bool, String> {
        self.include_by(Lookup::PATIENT, urls)
    }

    fn include_by(&self, lookup: Lookup, urls: &[String]) -> Result<bool, String> {
        let mut known = self.known.lock().clone();
        if !known.includes(urls) && known.failure.is_some() {
            let _alone = self.looking_up.try_lock().ok_or("it is looking up its list")?;
            known = self.known.lock().clone(); // another lookup may just have ended
            known.look_up(lookup, &self.config, &self.members);
            self.known.lock().clone_from(&known);
        }

        match &known.failure {
            _ if known.includes(urls) => Ok(true),
            Some(failure) => Err(failure.clone()),
            None => Ok(false),
        }
    }
}

impl Known {
    fn includes(&self, urls: &[String]) -> bool {
        urls.iter().all(|url| self.urls.iter().any(|known| same_url(known, url)))
    }

    fn look_up(&mut self, lookup: Lookup, config: &Config, members: &[Member]) {
        let config = match config.with_discovered_members() {
            Ok(config) => config,
            Err(error) => return self.failure = Some(error.message),
        };

        let Spelling { list, unresolved } = respell_by(lookup, &config.initial_cluster, members);
        self.urls.extend(config.other_peer_urls());
        let others = list.into_iter().filter(|(name, _)| *name != config.name);
        self.urls.extend(others.flat_map(|(_, urls)| urls));
        self.urls.sort_unstable();
        self.urls.dedup();

        let failed = unresolved.into_iter().find(|(name, _)| *name != config.name);
        self.failure = failed.map(|(_, url)| format!("the host of {url} cannot be resolved there"));
    }
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, time::Duration};

    use super::*;

    #[test]
    fn a_lookup_that_has_failed_refuses_nobody_and_is_repeated() {
        let line = "oarlock --name a --initial-cluster a=http://localhost:2380,b=http://10.0.0.2:7";
        let parsed = crate::parse(line.split(' ').map(String::from), []).expect("valid");
        let config = parsed.config().expect("valid");
        let members =
            vec![Member::new(1, ["http://localhost:2380"]), Member::new(2, ["http://b:7"])];

        let failing = Lookup { resolve: |_| Vec::new(), bound: Duration::from_mins(1) };
        let working = Lookup { resolve: |_| vec![IpAddr::from([10, 0, 0, 2])], ..failing };
        let mut known = Known::default();
        known.look_up(failing, &config, &members);
        let invitations =
            Invitations { config, members, known: Mutex::new(known), looking_up: Mutex::new(()) };
        let ask = |lookup, url: &str| invitations.include_by(lookup, &[url.to_owned()]);

        assert_eq!(ask(failing, "http://10.0.0.2:7"), Ok(true));
        let unknown = ask(failing, "http://b:7").expect_err("M26");
        assert!(unknown.contains("http://b:7 cannot be resolved"), "{unknown}");

        assert_eq!(ask(working, "http://b:7"), Ok(true));
        assert_eq!(ask(failing, "http://b:7"), Ok(true), "the answer is kept");
        assert_eq!(ask(failing, "http://stranger:7"), Ok(false));
    }
}
