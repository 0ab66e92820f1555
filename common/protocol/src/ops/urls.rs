//! The URLs at which clients reach the gateway beside each member.

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::ops::codec::request_struct;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::status::MemberStatus;

/// The maximum number of client URLs of one member.
pub const URLS_MAX: usize = 16;

/// The maximum length of a client URL. It leaves room for a host name of up to 253 bytes.
pub const URL_BYTES_MAX: usize = 512;

/// To set a member's client URLs, a user needs `write` permission on this key name.
///
/// Clients connect to those URLs, so not every writer may change them. An access rule for this name
/// lets a gateway publish its URLs without being an administrator.
pub const URLS_RIGHT: &str = "distdb/client-urls";

request_struct! {
    /// Sets the client URLs of the node that receives the request.
    #[non_exhaustive]
    MemberUrls(urls: Vec<String>) {
        #[doc(hidden)]
        member: Option<NodeId> = None,
    }
}

impl MemberUrls {
    /// Checks the number, length and syntax of the URLs.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Failure> {
        if self.urls.len() > URLS_MAX || self.urls.iter().any(|url| url.len() > URL_BYTES_MAX) {
            let message = format!("a member has at most {URLS_MAX} URLs of {URL_BYTES_MAX} bytes");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        let Some(wrong) = self.urls.iter().find(|url| !is_url(url)) else { return Ok(()) };
        Err(Failure::bad_request(format!(
            "field `urls`: {wrong:?} is not a URL such as \"https://10.0.0.1:2379\""
        )))
    }
}

/// Returns whether `text` looks like a URL. Commas are refused, because printed lists of URLs use
/// them as separators.
fn is_url(text: &str) -> bool {
    let has_parts =
        text.split_once("://").is_some_and(|(scheme, rest)| !scheme.is_empty() && !rest.is_empty());
    has_parts && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// The result of `member_urls`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UrlsSet {
    /// Whether the URLs changed.
    pub changed: bool,
}

/// The members of the cluster, in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberList {
    /// All members, including this node.
    pub members: Vec<ListedMember>,
}

/// A member of the cluster, with its client URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedMember {
    #[serde(flatten)]
    pub member: MemberStatus,
    /// The URLs at which clients reach the member's gateway, as set with `member_urls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// Whether the member is down because its link works in one direction only: it receives nothing
    /// from this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_way: bool,
    /// Whether clients should skip this member's URLs. Set for a non-voting member that has
    /// stopped, or has been absent for a long time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale_urls: bool,
    /// The member's `--zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}
