//! Tokens: an invitation encoded as a single string that an operator can paste.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::identity::{ClusterId, InvitationId};

/// The prefix of every token. It names the format, and lets scanners for leaked secrets find
/// tokens.
const PREFIX: &str = "distdb1_";

/// Everything that a new node needs to join a cluster. It does not implement `Debug`, so that it
/// can't be logged by accident.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub secret: [u8; 32],
    pub cluster: ClusterId,
    pub invitation: InvitationId,
    /// The index of the Raft log entry that created the invitation; 0 in a cluster without a Raft
    /// log.
    pub index: u64,
    /// The addresses of members at the time when the token was created.
    pub addresses: Vec<String>,
    /// Whether the token admits agents instead of members. Tokens of release 0.7.0 don't say. It is
    /// encoded last, where that release ignores it.
    #[serde(skip)]
    pub is_for_agents: Option<bool>,
}

/// The error for a text that is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the token is mistyped or incomplete; copy the whole word that distdbctl member invite \
     prints ({PREFIX}...)"
)]
pub struct TokenError;

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = self.is_for_agents.map_or_else(|| encode(self), |kind| encode(&(self, kind)));
        write!(f, "{PREFIX}{word}")
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let word = text.strip_prefix(PREFIX).ok_or(TokenError)?;
        let with_kind =
            decode(word).map(|(token, kind)| Self { is_for_agents: Some(kind), ..token });
        with_kind.or_else(|| decode(word)).ok_or(TokenError)
    }
}

/// Encodes `value` and its CRC-32 checksum as URL-safe base64.
pub(super) fn encode(value: &impl Serialize) -> String {
    let mut bytes = postcard::to_stdvec(value).expect("it has no unsized part");
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(word: &str) -> Option<T> {
    let bytes = URL_SAFE_NO_PAD.decode(word).ok()?;
    let (body, crc) = bytes.split_last_chunk()?;
    (crc32fast::hash(body).to_le_bytes() == *crc).then(|| postcard::from_bytes(body).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_typo_and_every_missing_end_is_noticed() {
        let cluster = ClusterId(1);
        let invitation = InvitationId(2);
        let addresses = vec!["a:1".into()];
        let is_for_agents = Some(true);
        let token =
            Token { secret: [7; 32], cluster, invitation, index: 3, addresses, is_for_agents };
        let text = token.to_string();
        assert!(text.parse() == Ok(token));
        for at in 0..text.len() {
            let other = if text[at..].starts_with('A') { 'B' } else { 'A' };
            let typo = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(typo.parse::<Token>().is_err() && text[..at].parse::<Token>().is_err(), "{at}");
        }
    }
}
