//! The user's side of a run: the state machine with its data, and the clients, subscribers and services that use it.

pub(crate) mod clock;
pub use clock::clock;

mod data_file;
pub use data_file::DataFile;

pub(crate) mod history;
pub use history::{Clients, Turn};

mod map;
pub use map::{Map, MapClients};

mod services;
pub use services::{Moment, Request, Response, Services};

mod subscribers;
pub use subscribers::{Running, Subscribers};

/// Makes a part of one run from its seed.
type FromSeed<T> = Box<dyn Fn(u64) -> Box<T>>;

/// What the user has chosen, beside the case.
pub(crate) struct Setup<M> {
    pub(crate) sync: bool,
    pub(crate) has_all_features: bool,
    pub(crate) open_data: Option<Box<dyn Fn(DataFile) -> M>>,
    pub(crate) machine: Box<dyn Fn() -> M>,
    pub(crate) clients: Box<dyn Fn() -> Box<dyn history::CallRecorder<M>>>,
    pub(crate) subscribers: Option<FromSeed<dyn Subscribers<M>>>,
    pub(crate) services: Option<FromSeed<dyn Services<M>>>,
}

impl<M> Setup<M> {
    pub(crate) fn new(
        machine: impl Fn() -> M + 'static,
        clients: impl Fn() -> Box<dyn history::CallRecorder<M>> + 'static,
    ) -> Self {
        Self {
            sync: true,
            has_all_features: false,
            open_data: None,
            machine: Box::new(machine),
            clients: Box::new(clients),
            subscribers: None,
            services: None,
        }
    }
}
