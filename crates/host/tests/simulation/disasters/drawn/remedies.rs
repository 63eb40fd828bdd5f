//! Follows the advice of each obstacle, and checks that the obstacle really exists.

use oarlock_host::{Error, Obstacle};

use super::Run;

impl Run {
    pub(super) fn follow_remedies(&mut self, refused: &[(u64, Obstacle)]) {
        for &(group, obstacle) in refused {
            if let Obstacle::Down { host } | Obstacle::Unreadable { host } = obstacle {
                assert!(
                    self.site.damage.lock().contains(&(host, group)),
                    "{obstacle}, and is healthy"
                );
            }
        }
        self.site.applied.lock().clear(); // a group may now go on from a shorter log
        for (group, obstacle) in refused {
            self.follow_remedy(*group, *obstacle);
        }
    }

    fn follow_remedy(&mut self, group: u64, obstacle: Obstacle) {
        log::info!("group {group} is refused: {obstacle}");

        match obstacle {
            Obstacle::Empty { host } => {
                self.count("empty survivors");
                let state = self.states.get(&host).and_then(|it| it.get(&group));
                assert!(state.is_none_or(|it| it.keys.is_empty()), "{obstacle}, and has {state:?}");
                self.remove(host, group);
                self.discard(host, group);
            }
            Obstacle::LacksSplit { host, .. } => {
                self.count("splits that a survivor lacks");
                self.remove(host, group);
                self.discard(host, group);
            }
            Obstacle::Down { host } | Obstacle::Unreadable { host } => {
                self.count("members that were down");
                self.mend(host, group);
            }
            Obstacle::NotStarted { host } => {
                self.count("members that had not started");
                for down in self.site.host(host).status().down {
                    self.mend(host, down);
                }
            }
            Obstacle::Leaving { host } => {
                self.count("removed members with entries to apply");
                self.discard(host, group);
            }
            _ => panic!("group {group} is refused: {obstacle}\n{}", self.site.describe()),
        }
    }

    fn remove(&mut self, host: u32, group: u64) {
        self.given_up.insert((host, group));
        let removed = self.site.host(host).remove(group);
        assert!(matches!(removed, Ok(()) | Err(Error::NotFound { .. })), "{removed:?}");
    }

    /// Repairs a member that is damaged, or removes it.
    fn mend(&mut self, host: u32, group: u64) {
        if !self.site.damage.lock().contains(&(host, group)) {
            return;
        }
        if self.random.u8(..3) == 0 {
            return self.remove(host, group);
        }
        self.site.damage.lock().remove(&(host, group));
        match self.site.host(host).restart(group) {
            // The group may have been deleted meanwhile. A held member waits for the next rescue call.
            Ok(_) | Err(Error::Removed { .. } | Error::NotFound { .. }) => {}
            Err(error) => assert!(format!("{error:?}").contains("is held"), "{error:?}"),
        }
    }

    fn discard(&mut self, host: u32, group: u64) {
        self.given_up.insert((host, group));
        let discarded = self.site.host(host).discard_unapplied(group);
        assert!(matches!(discarded, Ok(()) | Err(Error::NotFound { .. })), "{discarded:?}");
    }
}
