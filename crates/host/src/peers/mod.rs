//! Carries the messages of all groups over one transport. This module knows neither the log nor the threads.
//!
//! A node sends through its [`Endpoint`], which wraps each of the node's envelopes in a `HostMessage`. The [`Links`]
//! put those into bundles, and the [`Router`] of the other host passes them to the endpoint there.

mod backlog;
mod heartbeats;
pub(crate) use heartbeats::{Health, Timing};

mod bundles;
mod catalog;
mod descriptor;
pub(crate) use descriptor::Descriptor;

mod endpoint;
pub(crate) use endpoint::{Endpoint, Owner};

mod links;
pub(crate) use links::Links;

mod lifecycle_messages;
pub(crate) use lifecycle_messages::{Attachments, LifecycleKind, LifecycleMessage};

mod router;
pub(crate) use router::{HostGuard, Invitation, Router};

mod message;
mod send_budget;
mod session;
mod snapshots;
mod support;
mod transfers;
mod warm_up;
