//! The reasons why a node has no cluster yet, as messages for the operator.

use distdb_protocol::identity::{ClusterId, NodeName};

/// Why a node is still waiting, instead of joining or creating a cluster.
///
/// An `Option<String>` field adds a detail to the message, such as "10.0.0.2:7101 has a different
/// secret".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapWaitReason {
    #[error(
        "waiting for a cluster at the addresses of --join{}; to create a new one, run distdbctl \
         init on one machine; to bring back a lost one, see distdbctl help restore",
        aside(.0)
    )]
    Init(Option<String>),
    #[error("waiting for a cluster, or for the initial members {}{}", .0, aside(.1))]
    Missing(String, Option<String>),
    #[error("waiting for {0}, the first of the initial members, to create the cluster")]
    First(NodeName),
    #[error("all initial members run with --observer; remove it from one, which then votes")]
    OnlyObservers,
    #[error("this node runs with --observer; run distdbctl init on a node that may vote")]
    Observer,
    #[error(
        "{0}. Otherwise it waits for a cluster at the addresses of --join; to create an empty one, \
         rename that directory to NAME.old and run distdbctl init, or run init --force"
    )]
    OtherData(String),
    #[error("the machine of {0} has the data of another node; run distdbctl explain there")]
    OtherDataAt(NodeName),
    #[error("{0} has a different --initial-members; give all machines the same list")]
    OtherList(NodeName),
    #[error(
        "{0}; start or repair that node, or run distdbctl init --force if you are sure that no \
         cluster exists"
    )]
    Unreachable(String),
    #[error("waiting for {0}, which has found an existing cluster; run distdbctl explain there")]
    Joining(NodeName),
    #[error(
        "the addresses of --join lead to two or more different clusters ({0}); stop the wrong \
         one, or correct --join or its DNS name"
    )]
    Clusters(String),
    #[error(
        "the cluster at {0} does not accept this node's secret; restart with the right \
         --secret-file, or run distdbctl secret add on a member"
    )]
    WrongSecret(String),
    #[error(
        "waiting for the cluster {0} to accept this node's secret; if this persists, run \
         distdbctl secret add on a member"
    )]
    UnknownSecret(ClusterId),
    #[error(
        "this node's secret was removed from the cluster; restart with the current one in \
         --secret-file"
    )]
    RemovedSecret,
}

impl BootstrapWaitReason {
    /// Returns whether this reason for waiting is normal while correctly configured machines form a
    /// cluster.
    pub fn is_expected(&self) -> bool {
        use BootstrapWaitReason::{First, Init, Joining, Missing, UnknownSecret};
        matches!(self, Init(_) | Missing(..) | First(_) | Joining(_) | UnknownSecret(_))
    }
}

fn aside(text: &Option<String>) -> String {
    text.as_ref().map(|text| format!(" ({text})")).unwrap_or_default()
}
