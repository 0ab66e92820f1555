//! The rules for adding and removing cluster secrets. They apply with or without a Raft log.

use distdb_protocol::invitation::secret::SECRETS_MAX;
use distdb_protocol::invitation::{Invitation, Invitations};
use distdb_protocol::ops::forming::Secrets;

use crate::kv::outcome::Distrust;

/// Validates a request to add or remove a cluster secret, with which nodes can join. Each secret is
/// stored as a row of the invitations table, `all`. Returns the row to store, or `None` if the
/// request changes nothing.
pub fn change(all: &Invitations, update: &Secrets) -> Result<Option<Invitation>, Distrust> {
    if let Some(id) = update.remove {
        let known = all.get(id).filter(|known| known.is_secret()).ok_or(Distrust::NoSecret)?;
        let removed = || Invitation { is_withdrawn: true, ..known.clone() };
        return Ok((!known.is_withdrawn).then(removed));
    }
    let Some(verifier) = update.added() else { return Ok(None) };
    match all.get(verifier.id()) {
        Some(known) if known.is_withdrawn || !known.is_secret() => Err(Distrust::RemovedSecret),
        Some(_) => Ok(None),
        None if all.secrets().len() >= SECRETS_MAX => Err(Distrust::TooManySecrets),
        None => Ok(Some(Invitation::of_secret(verifier))),
    }
}
