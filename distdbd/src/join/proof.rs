//! The proofs by which a joining node and a member show each other that they know an invitation.
//!
//! As in SCRAM (RFC 5802 §3), the joining node sends the secret XORed with an HMAC that is keyed
//! with the secret's hash. A member stores only that hash, the *verifier*. With it, the member can
//! check the proof and answer it, but can't pose as a joining node.
//!
//! Both proofs cover the TLS [`binding`](crate::tls::TlsSession::binding), so they are useless on
//! another connection.

use distdb_protocol::invitation::Verifier;
use ring::{digest, hmac};
use subtle::ConstantTimeEq;

type HmacBlock = [u8; 32];

pub(crate) fn verifier(secret: &HmacBlock) -> Verifier {
    Verifier(digest::digest(&digest::SHA256, secret).as_ref().try_into().expect("256 bits"))
}

pub(crate) fn of_newcomer(secret: &HmacBlock, binding: &HmacBlock) -> HmacBlock {
    mask(secret, &verifier(secret), binding)
}

/// Checks `theirs`, a joining node's proof that it knows an invitation's secret. `known` is the
/// stored hash of that secret. If the proof is valid, returns the proof with which the member
/// authenticates itself in return.
pub(crate) fn of_member(
    known: &Verifier,
    theirs: &HmacBlock,
    binding: &HmacBlock,
) -> Option<HmacBlock> {
    let shown = verifier(&mask(theirs, known, binding));
    bool::from(shown.0.ct_eq(&known.0)).then(|| sign(known, "member", binding))
}

/// Computes a member's proof that it knows `secret`. A joining node or an agent checks this proof
/// to authenticate the member.
///
/// [`of_member`] computes the same proof from the secret's hash, after checking the other side's
/// proof.
pub(crate) fn of_holder(secret: &HmacBlock, binding: &HmacBlock) -> HmacBlock {
    sign(&verifier(secret), "member", binding)
}

pub(crate) fn is_of_member(secret: &HmacBlock, theirs: &HmacBlock, binding: &HmacBlock) -> bool {
    theirs.ct_eq(&of_holder(secret, binding)).into()
}

fn mask(block: &HmacBlock, verifier: &Verifier, binding: &HmacBlock) -> HmacBlock {
    let mask = sign(verifier, "newcomer", binding);
    std::array::from_fn(|at| block[at] ^ mask[at])
}

fn sign(verifier: &Verifier, role: &str, binding: &HmacBlock) -> HmacBlock {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &verifier.0);
    hmac::sign(&key, &[role.as_bytes(), binding].concat()).as_ref().try_into().expect("256 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_needs_the_secret_and_holds_on_one_connection() {
        let secret = [1; 32];
        let here = [2; 32];
        let elsewhere = [3; 32];
        let known = verifier(&secret);
        let proof = of_newcomer(&secret, &here);
        let answer = of_member(&known, &proof, &here).expect("it is right");
        assert!(is_of_member(&secret, &answer, &here));
        assert!(!is_of_member(&secret, &answer, &elsewhere));
        assert!(!is_of_member(&secret, &proof, &here), "an echo");
        assert_eq!(of_member(&known, &proof, &elsewhere), None);
        assert_eq!(of_member(&known, &mask(&known.0, &known, &here), &here), None, "a stolen disk");
    }
}
