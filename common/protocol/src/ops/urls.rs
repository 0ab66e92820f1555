//! The URLs at which clients reach the gateway beside each member.

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::ops::codec::request_struct;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::status::MemberStatus;

/// The most URLs of a member.
pub const URLS_MAX: usize = 16;

/// The longest URL: a host name has up to 253 bytes.
pub const URL_BYTES_MAX: usize = 512;

/// Setting URLs takes the right to write this name. Clients go where the URLs lead, so not every
/// writer may set them; yet a gateway need not be an administrator.
pub const URLS_RIGHT: &str = "distdb/client-urls";

request_struct! {
    /// Sets the client URLs of the node that is asked.
    #[non_exhaustive]
    MemberUrls(urls: Vec<String>) {
        #[doc(hidden)]
        member: Option<NodeId> = None,
    }
}

impl MemberUrls {
    /// Checks their number and their form.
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

/// Lists of URLs are printed with commas between them.
fn is_url(text: &str) -> bool {
    let has_parts = text.split_once("://").is_some_and(|it| !it.0.is_empty() && !it.1.is_empty());
    has_parts && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// The client URLs of a member were set.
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
    /// This node included.
    pub members: Vec<ListedMember>,
}

/// A member of the cluster, with its client URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedMember {
    #[serde(flatten)]
    pub member: MemberStatus,
    /// Where clients reach its gateway, as set with `member_urls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// Whether it is down because its link works in one direction only: it does not hear this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_way: bool,
    /// Whether clients should skip its URLs: it does not vote, and has stopped or is long absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale_urls: bool,
    /// Its `--zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}
