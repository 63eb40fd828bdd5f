//! Background tasks that no request starts.

pub(crate) mod catch_up;
pub(crate) mod compaction;
pub(crate) mod corruption;
pub(crate) mod quota_warning;
pub(crate) mod readiness;
pub(crate) mod shedding;
