//! The ids of *brief* clients, which promise to stop retrying each write within some seconds.
//!
//! From cluster version 7, a node drops the stored replies of a brief client once it has been idle
//! for that long. The promise is a part of the client's id, instead of a field of the request, so
//! that nodes and agents of release 0.8.0 accept it, and log entries keep their form.
//!
//! | hexadecimal digits | content |
//! |---|---|
//! | 8 | the mark `d157db07` |
//! | 2 | the seconds |
//! | 22 | random |
//!
//! If a random id has the mark by chance, a late retry may get an unknown outcome instead of the
//! stored reply. It is never executed again.

const MARK: u128 = 0xd157_db07;
const MARK_SHIFT: u32 = 96;
const SECONDS_SHIFT: u32 = 88;

/// Returns the id of a client that retries each write for at most `seconds`, made from `random`.
pub fn id(random: u128, seconds: u8) -> u128 {
    let random = random % (1 << SECONDS_SHIFT);
    (MARK << MARK_SHIFT) | (u128::from(seconds) << SECONDS_SHIFT) | random
}

/// Returns for how many seconds `client` retries a write; `None` if it is not a brief client.
pub fn retry_seconds(client: u128) -> Option<u8> {
    (client >> MARK_SHIFT == MARK).then_some((client >> SECONDS_SHIFT).to_le_bytes()[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_the_documented_digits() {
        let client = id(u128::MAX, 5);
        assert_eq!(format!("{client:032x}"), format!("d157db0705{}", "f".repeat(22)));
        assert_eq!([client, u128::MAX, 5].map(retry_seconds), [Some(5), None, None]);
    }
}
