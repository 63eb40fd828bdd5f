//! What is known of a data directory, from the operator's actions and from the answers to clients.

use super::differences::Fact;
use std::collections::{BTreeMap, BTreeSet};

/// An event that can give a directory a history of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Event {
    /// The directory was empty, and has not yet been seen with the acknowledged keys.
    #[default]
    EmptyStart,
    FirstBootstrap,
    RunWithDefaults,
    Restore,
    Revert,
    /// The member on this machine was rescued.
    Rescue(usize),
    /// The directory was copied from this machine.
    CopyOf(usize),
}

/// The last event that may have set a directory's history apart. A joiner takes on the origin of its cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    pub(super) event: Event,
    /// The step of the first start after the event.
    pub(super) step: Option<usize>,
    /// The machines with data that the member could hear all the time, from that start until it served.
    pub(super) witnesses: BTreeSet<usize>,
    pub(super) has_served: bool,
}

impl Origin {
    pub(super) fn new(event: Event) -> Self {
        Self { event, ..Self::default() }
    }

    /// Notes that the member runs at `step`, and can hear the machines `in_reach`.
    pub(super) fn hears(&mut self, step: usize, in_reach: &BTreeSet<usize>) {
        if self.step.is_none() {
            self.step = Some(step);
            self.witnesses.clone_from(in_reach);
        } else if !self.has_served {
            self.witnesses.retain(|witness| in_reach.contains(witness));
        }
    }
}

/// What a member answers to reads.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) cluster: u64,
    pub(super) id: u64,
    /// The id of each member, and the machine at its URL.
    pub(super) members: BTreeMap<u64, Option<usize>>,
    pub(super) keys: BTreeSet<String>,
}

/// It is copied and reverted with the directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    /// The last answer that a member on this directory gave while it was ready.
    pub(super) view: Option<View>,
    /// Whether that answer lacked an acknowledged key.
    pub(super) lacks_keys: bool,
    /// Whether the member is its cluster's only one.
    pub(super) is_alone: bool,
    /// Whether the operator has removed the member, which therefore is no survivor of its cluster.
    pub(super) is_removed: bool,
    pub(super) origin: Origin,
    /// The origin that the directory has if a forced start turns out to have rescued it.
    pub(super) rescue: Option<Origin>,
    pub(super) facts: BTreeSet<Fact>,
}

impl Directory {
    pub(super) fn cluster(&self) -> Option<u64> {
        self.view.as_ref().map(|view| view.cluster)
    }

    pub(super) fn holds(&self, key: &str) -> bool {
        self.view.as_ref().is_some_and(|view| view.keys.contains(key))
    }

    /// Whether it has data of the cluster that the operator wants.
    pub(super) fn has_data(&self) -> bool {
        !self.lacks_keys && (self.view.is_some() || self.origin.event == Event::Restore)
    }

    /// The machines of its members.
    pub(super) fn listed(&self) -> Vec<usize> {
        self.view.iter().flat_map(|view| view.members.values().flatten().copied()).collect()
    }

    /// Whether it lists the member of `other`, under its id and on the machine `at`.
    pub(super) fn lists(&self, at: usize, other: &Self) -> bool {
        let views = self.view.as_ref().zip(other.view.as_ref());
        views.is_some_and(|(own, other)| own.members.get(&other.id) == Some(&Some(at)))
    }

    /// Whether `other` is another member of its cluster, at whatever address.
    pub(super) fn is_fellow_of(&self, other: &Self) -> bool {
        self.view.as_ref().zip(other.view.as_ref()).is_some_and(|(own, other)| {
            own.cluster == other.cluster
                && own.id != other.id
                && own.members.contains_key(&other.id)
        })
    }

    /// A directory without the cluster's data keeps the origin that is the cause of that.
    pub(super) fn set_origin(&mut self, origin: Origin) {
        if self.has_data() {
            self.origin = origin;
        }
    }
}
