//! Rewrites byte ranges as text ranges, for a cluster before version 3. Such a cluster has no
//! binary keys, so the rewritten request finds the same keys.

use distdb_protocol::modes::end_of;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Step, Transaction};
use distdb_protocol::sizes::KEY_BYTES_MAX;

/// The last cluster version in which all keys must be UTF-8 text.
pub(super) const VERSION_MAX: u32 = 2;

/// Converts the bounds of a request's key ranges from bytes to UTF-8 text, for a cluster without
/// binary keys. Fails if the request would store a binary key.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have no ranges")]
pub(super) fn request(mut request: Request) -> Result<Request, Failure> {
    match &mut request {
        Request::Scan(scan) => scan.span = span(&scan.span),
        Request::DeleteRange(delete) => delete.span = span(&delete.span),
        Request::Transact(steps) => transaction(steps),
        Request::LeaseShow(show) => {
            if let Some(start) = show.start_bytes() {
                show.start = text_from(&start);
            }
        }
        _ => {}
    }
    if request.is_binary() {
        request.check_version(VERSION_MAX)?;
    }
    Ok(request)
}

fn transaction(all: &mut Transaction) {
    for comparison in &mut all.compares {
        comparison.span = span(&comparison.span);
    }
    for step in all.then.iter_mut().chain(&mut all.otherwise) {
        match step {
            Step::Scan(scan) => scan.span = span(&scan.span),
            Step::DeleteRange(delete) => delete.span = span(&delete.span),
            Step::Transact(inner) => transaction(inner),
            Step::Put(_) | Step::Incr(_) => {}
        }
    }
}

/// Converts the bounds of a key range from bytes to UTF-8 text, for a cluster without binary keys.
/// The result contains exactly the UTF-8 keys that `span` contains.
pub(super) fn span(span: &Span) -> Span {
    let (start, end) = match span.bounds() {
        Ok(bounds) => bounds,
        Err(key) if key.is_binary() => (key.as_bytes(), Some(key.as_bytes())),
        Err(_) => return span.clone(),
    };
    match text_from(start) {
        Some(start) => Span::Range { start, end: end.and_then(text_from) },
        None => Span::bounded("", None, Some("")),
    }
}

/// Converts a range bound from arbitrary bytes to UTF-8 text, without changing which UTF-8 keys lie
/// below it. Returns `None` if all UTF-8 keys lie below `bound`.
fn text_from(bound: &[u8]) -> Option<String> {
    // Truncate the bound to one byte more than the longest key. The remaining bytes can't change
    // how the bound compares with any key.
    let bound = &bound[..bound.len().min(KEY_BYTES_MAX + 1)];
    let valid = bound.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    match &bound[valid.len()..] {
        [] => Some(valid.to_owned()),
        rest => match first_letter_above(rest) {
            Some(letter) => Some(format!("{valid}{letter}")),
            None => end_of(valid),
        },
    }
}

/// Returns the smallest character whose UTF-8 encoding is greater than `bytes`. A binary search
/// works because UTF-8 preserves the order of characters.
fn first_letter_above(bytes: &[u8]) -> Option<char> {
    // Search all code points. A surrogate (U+D800 to U+DFFF) is not a valid `char`, so treat it as
    // U+E000, which keeps the order.
    let letter = |number| char::from_u32(number).unwrap_or('\u{e000}');
    let mut low = 0;
    let mut high = u32::from(char::MAX) + 1;
    while low < high {
        let middle = low.midpoint(high);
        if letter(middle).encode_utf8(&mut [0; 4]).as_bytes() > bytes {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    (low <= u32::from(char::MAX)).then(|| letter(low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_keys_that_are_between_its_bytes() {
        let letters = ["", "a", "b", "\u{80}", "é", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
        let keys: Vec<_> =
            letters.iter().flat_map(|a| letters.map(|b| format!("{a}{b}"))).collect();
        let bytes = [b'a', 0x80, 0x8f, 0xa0, 0xbf, 0xc0, 0xc3, 0xed, 0xf4, 0xff];
        let pairs = bytes.iter().flat_map(|a| bytes.map(|b| [*a, b]));
        for whole in pairs.flat_map(|[a, b]| bytes.map(|c| [a, b, c])) {
            for bound in [&whole[..1], &whole[..2], &whole] {
                let below = Span::bytes(b"", None, Some(bound));
                let from = Span::bytes(b"", Some(bound), None);
                let below = span(&below);
                let from = span(&from);
                for key in &keys[1..] {
                    let is_below = key.as_bytes() < bound;
                    let found = (below.contains(key), from.contains(key));
                    assert_eq!(found, (is_below, !is_below), "{key:?} and {bound:x?}");
                }
            }
        }
    }
}
