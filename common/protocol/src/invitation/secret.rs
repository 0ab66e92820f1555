//! Cluster secrets, which let any number of nodes join. A secret is generated offline, and a
//! cluster stores it as an [`Invitation`] that never expires and has no limit on uses.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::identity::InvitationId;
use crate::invitation::token::{decode, encode};
use crate::invitation::{Invitation, Invitations, Verifier};
use crate::term::Stamp;

/// The text at the start of every cluster secret. Join tokens also start with `distdb1_`, so a
/// scanner for leaked credentials finds both with one pattern.
pub const PREFIX: &str = "distdb1_secret_";

/// The most secrets that a cluster accepts at a time. A rotation needs two.
pub const SECRETS_MAX: usize = 8;

/// The size limit for a file with a cluster secret. It is far more than a secret with comments
/// needs.
pub const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The value of `Invitation::uses` that marks a cluster secret, with which any number of nodes can
/// join. An ordinary invitation always has a lower value.
const UNLIMITED_USES: u32 = u32::MAX;

/// The length of a secret after its prefix: 32 bytes and a checksum, in base64.
const ENCODED_CHARS: usize = 48;

/// A cluster secret. It does not implement `Debug`, so that it can't be logged by accident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterSecret(pub [u8; 32]);

/// The reason why a text is not a valid cluster secret. The error messages never include the text,
/// so that they can't leak a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("it is empty; distdbctl secret prints a new secret")]
    Empty,
    #[error("the secret is too short; copy the whole line that distdbctl secret prints")]
    Short,
    #[error("the secret is mistyped or damaged; copy the line that distdbctl secret has printed")]
    Damaged,
    #[error("it has several lines; a file holds one secret")]
    Several,
    #[error("that is not a cluster secret ({PREFIX}...); distdbctl secret prints one")]
    Other,
}

impl fmt::Display for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", encode(&self.0))
    }
}

/// Parses the contents of a secret file, ignoring blank lines, comments and quotes.
impl FromStr for ClusterSecret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let lines = text.lines().filter_map(|line| line.split('#').next());
        let lines = lines.map(|line| line.trim().trim_matches(['"', '\'']));
        let mut lines = lines.filter(|line| !line.is_empty());
        let word = lines.next().ok_or(SecretError::Empty)?;
        match word.strip_prefix(PREFIX) {
            _ if lines.next().is_some() => Err(SecretError::Several),
            Some(rest) if rest.len() < ENCODED_CHARS => Err(SecretError::Short),
            Some(rest) => decode(rest).map(Self).ok_or(SecretError::Damaged),
            None if word.len() < size_of::<Self>() => Err(SecretError::Short),
            None => Err(SecretError::Other),
        }
    }
}

impl Invitation {
    /// Creates the invitation that represents a cluster secret, with which any number of nodes can
    /// join.
    ///
    /// It gets the highest `number`, because a full table of invitations drops the lowest. Suppose
    /// an operator withdraws the secret. The table must keep that entry, or the cluster could
    /// accept the secret again.
    #[doc(hidden)]
    pub fn of_secret(verifier: Verifier) -> Self {
        Self {
            verifier,
            number: u64::MAX,
            name: None,
            expires: Stamp { log_ms: u64::MAX, unix_ms: u64::MAX },
            uses: UNLIMITED_USES,
            used_by: Vec::new(),
            is_withdrawn: false,
            is_observer: false,
        }
    }

    /// Returns whether this invitation is a cluster secret, with which any number of nodes can
    /// join, rather than a token with a limited number of uses.
    #[doc(hidden)]
    pub fn is_secret(&self) -> bool {
        self.uses == UNLIMITED_USES
    }
}

impl Invitations {
    /// Returns the ids of the secrets that the cluster accepts.
    #[doc(hidden)]
    pub fn secrets(&self) -> Vec<InvitationId> {
        let accepted = self.iter().filter(|entry| entry.is_secret() && !entry.is_withdrawn);
        accepted.map(|entry| entry.verifier.id()).collect()
    }

    /// Returns whether the cluster should start to accept `secret`, a shared join secret from a
    /// member's configuration. Two things must hold: the cluster accepts no secret at present, and
    /// this one was never withdrawn.
    #[doc(hidden)]
    pub fn would_adopt(&self, secret: InvitationId) -> bool {
        self.get(secret).is_none() && self.secrets().is_empty()
    }

    /// Forgets which node last joined with each cluster secret (a reusable invitation).
    ///
    /// That record is needed only while a membership change is applied, to recognize a node that
    /// replaces a voter of the same name. Call this afterwards.
    #[doc(hidden)]
    pub fn forget_users_of_secrets(&mut self) {
        let is_used = |entry: &Invitation| entry.is_secret() && !entry.used_by.is_empty();
        if self.iter().any(is_used) {
            let all = Arc::make_mut(&mut self.0).values_mut();
            for entry in all.filter(|entry| is_used(entry)) {
                entry.used_by.clear();
            }
        }
    }

    /// Drops all invitations except withdrawn cluster secrets. A withdrawn secret may still be in a
    /// member's configuration, and without this record the cluster would accept it again.
    #[doc(hidden)]
    pub fn keep_only_removed_secrets(&mut self) {
        Arc::make_mut(&mut self.0).retain(|_, entry| entry.is_secret() && entry.is_withdrawn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::trust::Invite;

    #[test]
    fn every_typo_and_every_missing_end_is_noticed() {
        let text = ClusterSecret([7; 32]).to_string();
        assert!(format!("# ours\r\n\r\n '{text}' \r\n").parse() == Ok(ClusterSecret([7; 32])));
        for at in 1..text.len() {
            let other = if text[at..].starts_with('A') { 'B' } else { 'A' };
            assert!(
                format!("{}{other}{}", &text[..at], &text[at + 1..])
                    .parse::<ClusterSecret>()
                    .is_err()
            );
            assert_eq!(text[..at].parse::<ClusterSecret>().err(), Some(SecretError::Short));
        }
    }

    #[test]
    fn a_removed_secret_outlasts_any_number_of_tokens() {
        let mut table = Invitations::default();
        let secret = Verifier([255; 32]);
        assert!(table.merge(Invitation::of_secret(secret)) && table.withdraw(secret.id()));
        for number in 0..1_000_u64 {
            let mut verifier = Verifier::default();
            verifier.0[..8].copy_from_slice(&number.to_be_bytes());
            let expired = Invite { verifier, ttl_ms: 0, ..Invite::new() };
            assert!(table.free_slot(Stamp::default()));
            assert!(table.merge(expired.made(number, Stamp::default())));
        }
        assert!(!table.would_adopt(secret.id()));
    }
}
