//! What a member publishes beside its name: its priority as a leader, and labels.

use std::collections::BTreeMap;

use crate::{ChangeError, Cluster};

/// A member's priority as a leader, and data of your own about the member, such as its zone or rack.
///
/// ```
/// use oarlock_membership::Profile;
/// let profile = Profile::new().with_priority(10).with_label("zone", "north")?;
/// assert_eq!((profile.priority(), profile.label("zone")), (10, Some("north")));
/// # Ok::<(), oarlock_membership::ChangeError>(())
/// ```
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Profile {
    #[prost(uint32, tag = "1")]
    priority: u32,
    #[prost(btree_map = "string, string", tag = "2")]
    labels: BTreeMap<String, String>,
}

/// The profile of a member that has published none.
static EMPTY: Profile = Profile::new();

impl Profile {
    /// The limit for the names and values of all labels together. Every snapshot's head holds all profiles.
    pub const MAX_LABEL_BYTES: usize = 4096;

    /// The lowest priority, and no labels.
    #[must_use]
    pub const fn new() -> Self {
        Self { priority: 0, labels: BTreeMap::new() }
    }

    /// Sets the priority. Of several voters with equal logs, an election prefers the one with the highest.
    #[must_use]
    pub const fn with_priority(mut self, priority: u32) -> Self {
        self.priority = priority;
        self
    }

    /// Adds a label, or replaces its value.
    ///
    /// # Errors
    /// [`ChangeError::LabelsTooLarge`].
    pub fn with_label(
        mut self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Self, ChangeError> {
        self.labels.insert(name.into(), value.into());
        self.check_size()?;
        Ok(self)
    }

    /// The priority as a leader; 0 is the lowest.
    #[must_use]
    pub const fn priority(&self) -> u32 {
        self.priority
    }

    /// The value of a label.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    /// The names and values of all labels, ascending by name.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    fn check_size(&self) -> Result<(), ChangeError> {
        let bytes = self.labels().map(|(name, value)| name.len() + value.len()).sum();
        if bytes > Self::MAX_LABEL_BYTES {
            return Err(ChangeError::LabelsTooLarge { bytes });
        }
        Ok(())
    }
}

/// # Profiles
impl Cluster {
    /// The profile that a member has published; an empty one if there is none.
    #[must_use]
    pub fn profile(&self, id: u64) -> &Profile {
        self.profiles.get(&id).unwrap_or(&EMPTY)
    }

    /// Replaces the profile of a member.
    ///
    /// # Errors
    /// [`ChangeError::Removed`], [`ChangeError::Unknown`] and [`ChangeError::LabelsTooLarge`]; nothing was changed.
    pub fn update_profile(&mut self, id: u64, profile: &Profile) -> Result<(), ChangeError> {
        self.known(id)?;
        profile.check_size()?;
        if *profile == EMPTY {
            self.profiles.remove(&id);
        } else {
            self.profiles.insert(id, profile.clone());
        }
        Ok(())
    }
}
