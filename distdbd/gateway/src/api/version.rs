//! The version of etcd that the gateway reports.

use serde::Serialize;

/// In the form of `/version`.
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
    /// Kubernetes trusts progress requests from 3.5.13 on.
    const V3_5: Self = Self { server: "3.5.30", cluster: "3.5.0", storage: None };
    pub(crate) const V3_6: Self =
        Self { server: "3.6.14", cluster: "3.6.0", storage: Some("3.6.0") };

    /// Before cluster version 3, other members may have a gateway that only knows 3.5.
    pub(crate) fn of(cluster_version: u32) -> Self {
        if cluster_version >= 3 { Self::V3_6 } else { Self::V3_5 }
    }
}
