//! The version of etcd that the gateway reports.

/// The version of the server.
pub(crate) const SERVER: &str = "3.6.14";

/// The version of the cluster, and of its storage.
pub(crate) const CLUSTER: &str = "3.6.0";

/// Returns the JSON of `/version`.
pub(crate) fn json() -> String {
    format!(r#"{{"etcdserver":"{SERVER}","etcdcluster":"{CLUSTER}","storage":"{CLUSTER}"}}"#)
}
