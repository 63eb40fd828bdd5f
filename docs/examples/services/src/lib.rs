//! What the services in `src/bin` share. Knows nothing of jobs or locks.

mod answers;
pub use answers::{Answer, Answers, Refusal, Request};

mod expiry;
pub use expiry::{Lease, Leases};

mod http;
pub use http::{Caller, Failure, Reply, Terms};

mod member;
pub use member::run;
