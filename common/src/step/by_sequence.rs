//! The open requests of one connection, in the order in which the client sent them.

use std::collections::VecDeque;

/// A map from the sequence numbers of a connection's requests to values.
///
/// It is a sorted queue, because most connections have one open request, and the others mostly get
/// their answers in order. Both cases then need no search tree, and no allocation for each value.
#[derive(Debug)]
pub struct BySequence<T>(VecDeque<(u64, T)>);

impl<T> Default for BySequence<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> BySequence<T> {
    /// Adds a request, and returns the value that it has replaced, if any.
    pub fn insert(&mut self, sequence: u64, value: T) -> Option<T> {
        match self.position(sequence) {
            Ok(at) => return Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(_) if self.0.capacity() == 0 => self.0 = VecDeque::from([(sequence, value)]),
            Err(at) => self.0.insert(at, (sequence, value)),
        }
        None
    }

    /// Removes a request. Memory is freed once most of it is unused.
    pub fn remove(&mut self, sequence: u64) -> Option<T> {
        let (_, value) = self.0.remove(self.position(sequence).ok()?)?;
        if self.0.len() <= self.0.capacity() / 8 {
            self.0.shrink_to(2 * self.0.len());
        }
        Some(value)
    }

    /// Returns the value of a request.
    pub fn get(&self, sequence: u64) -> Option<&T> {
        Some(&self.0[self.position(sequence).ok()?].1)
    }

    /// Returns the value of a request, for modification.
    pub fn get_mut(&mut self, sequence: u64) -> Option<&mut T> {
        let at = self.position(sequence).ok()?;
        Some(&mut self.0[at].1)
    }

    /// Returns all requests, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        self.0.iter().map(|(sequence, value)| (*sequence, value))
    }

    /// Returns the requests that were sent before `sequence`, oldest first.
    pub fn before(&self, sequence: u64) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let (Ok(end) | Err(end)) = self.position(sequence);
        self.0.range(..end).map(|(sequence, value)| (*sequence, value))
    }

    /// Whether there is no request.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the position of a request, or else the position at which it belongs.
    fn position(&self, sequence: u64) -> Result<usize, usize> {
        // The values may be large, so each step of a search is a cache miss. Try the ends first.
        match (self.0.front(), self.0.back()) {
            (Some((first, _)), _) if *first == sequence => Ok(0),
            (_, Some((last, _))) if *last == sequence => Ok(self.0.len() - 1),
            (_, Some((last, _))) if *last < sequence => Err(self.0.len()),
            _ => self.0.binary_search_by_key(&sequence, |(sequence, _)| *sequence),
        }
    }
}

impl<T> IntoIterator for BySequence<T> {
    type Item = (u64, T);
    type IntoIter = std::collections::vec_deque::IntoIter<(u64, T)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_acts_like_a_sorted_map(
            steps in prop::collection::vec((0..24_u64, any::<Option<u8>>()), 0..200),
        ) {
            let mut queue = BySequence::default();
            let mut map = BTreeMap::new();
            for (sequence, value) in steps {
                prop_assert_eq!(queue.get(sequence), map.get(&sequence));
                prop_assert_eq!(queue.get_mut(sequence), map.get_mut(&sequence));
                let before = map.range(..sequence).map(|(sequence, value)| (*sequence, value));
                prop_assert!(queue.before(sequence).eq(before));
                match value {
                    Some(value) => {
                        prop_assert_eq!(queue.insert(sequence, value), map.insert(sequence, value));
                    }
                    None => prop_assert_eq!(queue.remove(sequence), map.remove(&sequence)),
                }
            }
            prop_assert!(queue.into_iter().eq(map));
        }
    }

    #[test]
    fn a_burst_of_requests_leaves_no_memory_behind() {
        let mut queue = BySequence::default();
        for sequence in 0..1_000 {
            queue.insert(sequence, ());
        }
        for sequence in 1..1_000 {
            queue.remove(sequence);
        }
        assert!(queue.0.capacity() < 8);
        queue.remove(0);
        assert_eq!(queue.0.capacity(), 0);
    }
}
