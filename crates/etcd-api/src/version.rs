//! The version of etcd that this API stands for.

/// The version of etcd that clients see. Patroni parses it as three numbers, and kubeadm refuses the
/// early patches of 3.5. The version of this program is in `--version` and in the metrics.
pub const API_VERSION: &str = "3.5.30";

/// The version on which a cluster of etcd members agrees: that of the oldest member, without the patch number.
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";
