//! The version of etcd that the gateway reports.

use serde::Serialize;

/// The etcd versions that the gateway reports. They serialize to the JSON of `/version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct EtcdVersion {
    #[serde(rename = "etcdserver")]
    pub(crate) server: &'static str,
    #[serde(rename = "etcdcluster")]
    pub(crate) cluster: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage: Option<&'static str>,
}

impl EtcdVersion {
    /// The gateway's versions when it presents itself as etcd 3.5. The patch number must be at
    /// least 13, or Kubernetes does not trust watch progress requests.
    const V3_5: Self = Self { server: "3.5.30", cluster: "3.5.0", storage: None };
    pub(crate) const V3_6: Self =
        Self { server: "3.6.14", cluster: "3.6.0", storage: Some("3.6.0") };

    /// Returns the etcd version that the gateway claims to be, given distdb's cluster version.
    /// Below cluster version 3, other members may run older gateways that support only etcd 3.5, so
    /// this one reports 3.5, too.
    pub(crate) fn of(cluster_version: u32) -> Self {
        if cluster_version >= 3 { Self::V3_6 } else { Self::V3_5 }
    }
}
