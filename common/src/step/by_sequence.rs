//! The open requests of one connection, in the order in which the client sent them.

use std::collections::BTreeMap;
use std::mem::replace;

/// A sorted map from the sequence numbers of a connection's requests to values.
///
/// Most connections have one open request, so the oldest one is kept outside the search tree. The
/// values are boxed, because the tree moves them when it inserts and removes.
///
/// Invariant: `oldest` precedes all of `later`, which is empty if `oldest` is `None`.
#[derive(Debug)]
pub struct BySequence<T> {
    oldest: Option<(u64, Box<T>)>,
    later: BTreeMap<u64, Box<T>>,
}

impl<T> Default for BySequence<T> {
    fn default() -> Self {
        Self { oldest: None, later: BTreeMap::new() }
    }
}

impl<T> BySequence<T> {
    /// Adds a request, and returns the value that it has replaced, if any.
    pub fn insert(&mut self, sequence: u64, value: Box<T>) -> Option<Box<T>> {
        match &mut self.oldest {
            Some((oldest, _)) if *oldest < sequence => self.later.insert(sequence, value),
            Some((oldest, before)) if *oldest == sequence => Some(replace(before, value)),
            oldest => {
                let (next, value) = oldest.replace((sequence, value))?;
                self.later.insert(next, value)
            }
        }
    }

    /// Removes a request, and returns its value.
    pub fn remove(&mut self, sequence: u64) -> Option<Box<T>> {
        if self.oldest.as_ref()?.0 != sequence {
            return self.later.remove(&sequence);
        }
        replace(&mut self.oldest, self.later.pop_first()).map(|(_, value)| value)
    }

    /// Returns the value of a request.
    pub fn get(&self, sequence: u64) -> Option<&T> {
        let (oldest, value) = self.oldest.as_ref()?;
        Some(if *oldest == sequence { value } else { self.later.get(&sequence)? })
    }

    /// Returns the value of a request, for modification.
    pub fn get_mut(&mut self, sequence: u64) -> Option<&mut T> {
        let (oldest, value) = self.oldest.as_mut()?;
        Some(if *oldest == sequence { value } else { self.later.get_mut(&sequence)? })
    }

    /// Returns all requests, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let later = self.later.iter().map(|(sequence, value)| (*sequence, &**value));
        self.oldest().into_iter().chain(later)
    }

    /// Returns the requests that were sent before `end`, oldest first.
    pub fn before(&self, end: u64) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let later = self.later.range(..end).map(|(sequence, value)| (*sequence, &**value));
        self.oldest().filter(|(oldest, _)| *oldest < end).into_iter().chain(later)
    }

    /// Returns all requests with their values, oldest first.
    pub fn into_all(self) -> impl Iterator<Item = (u64, Box<T>)> {
        self.oldest.into_iter().chain(self.later)
    }

    /// Whether there is no request.
    pub fn is_empty(&self) -> bool {
        self.oldest.is_none()
    }

    fn oldest(&self) -> Option<(u64, &T)> {
        self.oldest.as_ref().map(|(sequence, value)| (*sequence, &**value))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_acts_like_a_sorted_map(
            steps in prop::collection::vec((0..6_u64, any::<Option<Box<u8>>>()), 0..200),
        ) {
            let mut requests = BySequence::default();
            let mut map = BTreeMap::<u64, Box<u8>>::new();
            for (sequence, value) in steps {
                prop_assert_eq!(requests.is_empty(), map.is_empty());
                prop_assert_eq!(requests.get(sequence), map.get(&sequence).map(Box::as_ref));
                let open = map.get_mut(&sequence).map(Box::as_mut);
                prop_assert_eq!(requests.get_mut(sequence), open);
                let all = map.iter().map(|(sequence, value)| (*sequence, &**value));
                prop_assert!(requests.iter().eq(all.clone()));
                prop_assert!(requests.before(sequence).eq(all.filter(|(at, _)| *at < sequence)));
                let (actual, expected) = match value {
                    Some(new) => {
                        (requests.insert(sequence, new.clone()), map.insert(sequence, new))
                    }
                    None => (requests.remove(sequence), map.remove(&sequence)),
                };
                prop_assert_eq!(actual, expected);
            }
            prop_assert!(requests.into_all().eq(map));
        }
    }
}
