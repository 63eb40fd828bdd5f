//! Carries the messages of all groups over one transport. This module knows neither the log nor the threads.
//!
//! A node sends through its [`Endpoint`], which makes a `row` of each message. The [`Links`] put rows into bundles, and
//! the [`Router`] of the other host passes them to the endpoint there.

mod backlog;
mod beats;
pub(crate) use beats::{Health, Timing};

mod bundles;
mod catalog;
mod descriptor;
pub(crate) use descriptor::Descriptor;

mod endpoint;
pub(crate) use endpoint::{Endpoint, Owner};

mod links;
pub(crate) use links::Links;

mod notes;
pub(crate) use notes::{Attachments, Note, Subject};

mod router;
pub(crate) use router::{HostGuard, Invitation, Router};

mod row;
mod send_budget;
mod session;
mod snapshots;
mod support;
mod transfers;
mod warm_up;
