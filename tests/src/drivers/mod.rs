//! The long tests behind the binary `prove`, in which the servers meet other projects' programs, real file systems or
//! long loads. They are built on the harness in the rest of this crate, which does not depend on them.

mod disks;
pub use disks::power_cuts;

mod docker;
pub use docker::docker;

mod foreign;

mod kubernetes;
pub use kubernetes::kubernetes;

mod patroni;
pub use patroni::{Connections, PatroniPrograms, patroni};

mod procedures;
pub use procedures::{ProcedureOptions, procedures};

mod prometheus;
pub use prometheus::prometheus;

mod soak;
pub use soak::{SoakOptions, soak};
