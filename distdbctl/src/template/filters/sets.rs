//! Ansible's set filters. For items whose order in a Python set is the same in each run, such as
//! numbers, the result has that order. Other items keep the order of the input.

use std::collections::BTreeSet;

use minijinja::{Error, Value};

use crate::template::arguments::bind;
use crate::template::filters::NamedJinjaFilter;
use crate::template::filters::lists::identity;
use crate::template::python;

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("difference", |arguments| {
        combine(arguments, PythonSetTable::difference, |left, right| left && !right)
    }),
    ("intersect", |arguments| {
        combine(arguments, PythonSetTable::intersection, |left, right| left && right)
    }),
    ("symmetric_difference", |arguments| {
        combine(arguments, PythonSetTable::symmetric_difference, |left, right| left != right)
    }),
    ("union", |arguments| combine(arguments, |left, right| left.copy().merged(right), |_, _| true)),
];

fn combine(
    arguments: &[Value],
    of_tables: fn(&PythonSetTable, &PythonSetTable) -> PythonSetTable,
    keeps: fn(bool, bool) -> bool,
) -> Result<Value, Error> {
    let [left, right] = bind(arguments, "a b")?;
    let lists = [left.items()?, right.items()?];
    let hashed = |item: &Value| Some((hash(item)?, item.clone()));
    let entries = lists.each_ref().map(|list| list.iter().map(hashed).collect::<Option<Vec<_>>>());
    if let [Some(left), Some(right)] = entries {
        let table = of_tables(&PythonSetTable::of(0, &left), &PythonSetTable::of(0, &right));
        return Ok(table.entries().map(|(_, item)| item.clone()).collect());
    }
    let [left, right] = lists.each_ref().map(|list| BTreeSet::from_iter(list.iter().map(identity)));
    let mut seen = BTreeSet::new();
    let is_kept = |item: &Value| {
        let normalized = identity(item);
        keeps(left.contains(&normalized), right.contains(&normalized)) && seen.insert(normalized)
    };
    Ok(lists.into_iter().flatten().filter(is_kept).collect())
}

/// Computes Python's hash of a number (its remainder by a prime), or of a tuple of numbers (based
/// on xxHash). Returns `None` for other values.
fn hash(value: &Value) -> Option<u64> {
    const PRIME: i128 = (1 << 61) - 1;
    const MIX: [u64; 3] = [0x27d4_eb2f_1656_67c5, 0xc2b2_ae3d_27d4_eb4f, 0x9e37_79b1_85eb_ca87];
    if value.is_tuple() {
        let mixed = value.try_iter().ok()?.try_fold(MIX[0], |sum, item| {
            let sum = sum.wrapping_add(hash(&item)?.wrapping_mul(MIX[1]));
            Some(sum.rotate_left(31).wrapping_mul(MIX[2]))
        })?;
        return Some(mixed.wrapping_add(value.len()? as u64 ^ MIX[0] ^ 3_527_539));
    }
    let whole = match python::as_float(value) {
        Some(float) if float.is_normal() => {
            let bits = i128::from(float.abs().to_bits());
            let size = (bits % (1 << 52) + (1 << 52)) << ((bits >> 52) - 1075).rem_euclid(61);
            if float < 0.0 { -size } else { size }
        }
        Some(_) | None => i128::try_from(python::number(value)?).ok()?,
    };
    let rest = i64::try_from(whole % PRIME).ok()?;
    Some(u64::from_ne_bytes(if rest == -1 { -2 } else { rest }.to_ne_bytes()))
}

/// An item of a set: its hash, and its value.
type PythonSetEntry = (u64, Value);

/// A hash table that imitates CPython's `set`, so that Ansible's set filters return items in the
/// same order as in Python. Its size is a power of two.
#[derive(Clone)]
struct PythonSetTable {
    slots: Vec<Option<PythonSetEntry>>,
    /// The empty slots whose entry was removed. Probing continues past them.
    vacated: BTreeSet<usize>,
    count: usize,
}

impl PythonSetTable {
    /// Builds a hash table that holds `entries`. Its initial number of slots is the next power of
    /// two above `size`, and at least 8.
    fn of<'a>(size: usize, entries: impl IntoIterator<Item = &'a PythonSetEntry>) -> Self {
        let slots = vec![None; (size + 1).next_power_of_two().max(8)];
        let mut table = Self { slots, vacated: BTreeSet::new(), count: 0 };
        for entry in entries {
            table.insert(entry);
        }
        table
    }

    fn entries(&self) -> impl Iterator<Item = &PythonSetEntry> {
        self.slots.iter().flatten()
    }

    /// Returns `Ok` with the slot that holds `entry`, or `Err` with the slot where it would be
    /// inserted.
    fn find(&self, entry: &PythonSetEntry) -> Result<usize, usize> {
        let mut next = entry.0;
        let mut rest = entry.0;
        let mut vacated = None;
        loop {
            let first = usize::try_from(next % self.slots.len() as u64).expect("it is an index");
            let run = if first + 10 <= self.slots.len() { 10 } else { 1 };
            for at in first..first + run {
                match &self.slots[at] {
                    Some(stored) if stored == entry => return Ok(at),
                    Some(_) => {}
                    None if self.vacated.contains(&at) => vacated = Some(at),
                    None => return Err(vacated.unwrap_or(at)),
                }
            }
            rest >>= 5;
            next = 5 * first as u64 + 1 + rest;
        }
    }

    fn insert(&mut self, entry: &PythonSetEntry) {
        let Err(at) = self.find(entry) else { return };
        self.slots[at] = Some(entry.clone());
        self.count += 1;
        if !self.vacated.remove(&at) && self.is_full_with(0) {
            *self = self.rebuilt();
        }
    }

    /// Removes `entry`, and returns whether it was present.
    fn remove(&mut self, entry: &PythonSetEntry) -> bool {
        let Ok(at) = self.find(entry) else { return false };
        self.slots[at] = None;
        self.count -= 1;
        self.vacated.insert(at)
    }

    fn is_full_with(&self, more: usize) -> bool {
        5 * (self.count + self.vacated.len() + more) >= 3 * (self.slots.len() - 1)
    }

    fn rebuilt(&self) -> Self {
        Self::of(self.count * if self.count > 50_000 { 2 } else { 4 }, self.entries())
    }

    fn merged(mut self, other: &Self) -> Self {
        if self.is_full_with(other.count) {
            self = Self::of(2 * (self.count + other.count), self.entries());
        }
        if self.count == 0 && self.slots.len() == other.slots.len() {
            return other.clone();
        }
        for entry in other.entries() {
            self.insert(entry);
        }
        self
    }

    /// Copies the set as CPython does, by inserting its items into a new table. That table may have
    /// another size, so the copy may iterate in another order.
    fn copy(&self) -> Self {
        Self::of(0, None).merged(self)
    }

    fn intersection(&self, other: &Self) -> Self {
        let (small, large) = if other.count > self.count { (self, other) } else { (other, self) };
        Self::of(0, small.entries().filter(|entry| large.find(entry).is_ok()))
    }

    fn difference(&self, other: &Self) -> Self {
        if self.count / 4 <= other.count {
            return Self::of(0, self.entries().filter(|entry| other.find(entry).is_err()));
        }
        let mut rest = self.copy();
        for entry in other.entries() {
            rest.remove(entry);
        }
        rest
    }

    fn symmetric_difference(&self, other: &Self) -> Self {
        let mut result = other.copy();
        for entry in self.entries() {
            if !result.remove(entry) {
                result.insert(entry);
            }
        }
        result
    }
}
