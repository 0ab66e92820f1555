//! General transactions, which support key ranges and nesting, and return previous keys with their
//! metadata. [`super::txn`] has the simpler transactions.

mod log_encoding;

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::codec::{
    FieldGroup, JsonField as _, JsonFieldReader, JsonObjectWriter, request_struct,
};
use crate::ops::compare::{Compare, Relation, Target, read_target, write_target};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Incr, one_of};
use crate::ops::scan::{DeleteRange, Page, Scan};
use crate::ops::span::Span;
use crate::value::Value;

/// The maximum number of steps in all branches of a transaction together. The same limit applies to
/// its conditions.
pub const STEPS_MAX: usize = 512;

/// The most steps in a transaction whose steps are all plain. A step is
/// plain if it returns no keys and doesn't use `keep_value`.
///
/// Such a step can't cause much work or a long reply unless the step itself is long. So this limit
/// can be far above [`STEPS_MAX`]. It is enough to delete 10,000 keys and put 10,000 others.
#[doc(hidden)]
pub const PLAIN_STEPS_MAX: usize = crate::sizes::TRANSACTION_STEPS_MAX;

/// The maximum JSON length of the result of a transaction step that returns no keys.
const PLAIN_RESULT_BYTES_MAX: usize = 64;

const _: () = assert!(PLAIN_STEPS_MAX * PLAIN_RESULT_BYTES_MAX < crate::sizes::CONTENTS_BYTES_MAX);

/// The maximum nesting depth of a transaction, counting the outermost level.
pub const DEPTH_MAX: usize = 7;

request_struct! {
    /// A transaction, whose steps run atomically at one revision. All conditions, including nested
    /// ones, see the state before the transaction. Each step sees the effects of the steps before
    /// it.
    #[derive(Default)]
    #[non_exhaustive]
    Transaction() {
        /// The conditions.
        compares as "if": Vec<Comparison> = Vec::new(),
        /// The steps to run if all conditions hold.
        #[serde(with = "log_encoding")]
        then: Vec<Step> = Vec::new(),
        /// The steps to run if a condition is false.
        #[serde(with = "log_encoding")]
        otherwise as "else": Vec<Step> = Vec::new(),
    }
}

/// A condition of a transaction, which must hold for each key of a range. If the range has no keys,
/// the condition is tested once, as for a key that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Comparison {
    pub span: Span,
    pub relation: Relation,
    pub target: Target,
}

/// An operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Put(Assign),
    DeleteRange(DeleteRange),
    Scan(Scan),
    Incr(Incr),
    Transact(Transaction),
}

request_struct! {
    /// A step of a transaction that stores a value.
    #[non_exhaustive]
    Assign(key: Key) {
        /// The value to store. Either this or `keep_value` is required.
        value: Option<Value> = None,
        /// Keeps the value of the key, which must exist.
        keep_value: bool = false,
        /// The key is deleted when this lease ends.
        lease: Option<LeaseId> = None,
        /// Keeps the lease of the key, which must exist.
        keep_lease: bool = false,
        /// Returns the key's previous value and metadata.
        previous: bool = false,
    }
}

/// The result of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transacted {
    /// Whether all conditions of the transaction held.
    pub succeeded: bool,
    /// The results of the steps that ran, in order.
    pub results: Vec<StepDone>,
    /// The revision of all the transaction's writes. If it wrote nothing, the latest revision.
    pub revision: u64,
    /// Whether this request was a retry of an earlier one, recognized by the same id in its
    /// `request` or `once` field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The result of one operation inside a transaction, such as a put or a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum StepDone {
    Put {
        /// The key as it was before the put, if the step asked for it with `previous`. The page is
        /// empty if the key did not exist.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<Page>,
    },
    DeleteRange {
        deleted: u64,
        /// The deleted keys with their values, if the step has `previous`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<Page>,
    },
    Scan(Page),
    /// The new value of a counter.
    Incr {
        value: i64,
    },
    Transact {
        succeeded: bool,
        results: Vec<Self>,
    },
}

impl Transaction {
    /// Creates a transaction that runs `steps` unconditionally.
    pub fn of(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { then: steps.into_iter().collect(), ..Self::new() }
    }

    /// Iterates over the steps of all branches, including nested ones.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        let mut branch = self.then.iter().chain(&self.otherwise);
        let mut later = Vec::new();
        std::iter::from_fn(move || {
            loop {
                let Some(step) = branch.next() else {
                    branch = later.pop()?;
                    continue;
                };
                if let Step::Transact(inner) = step {
                    later.push(inner.then.iter().chain(&inner.otherwise));
                }
                return Some(step);
            }
        })
    }

    /// Iterates over all conditions, including those of nested transactions.
    pub fn comparisons(&self) -> impl Iterator<Item = &Comparison> {
        let inner = self.steps().filter_map(Step::nested);
        self.compares.iter().chain(inner.flat_map(|inner| &inner.compares))
    }

    /// Returns whether any branch writes. A transaction without writes runs as a linearizable read,
    /// without a log entry.
    pub fn writes(&self) -> bool {
        self.steps().any(Step::writes)
    }

    /// Checks the transaction's size and depth, and each of its steps. A node closes the connection
    /// after a line that is nested too deeply, so call this before sending a transaction that came
    /// from elsewhere, such as user input.
    ///
    /// # Errors
    ///
    /// `too_large` if a limit is exceeded, and `bad_request` if a step is invalid.
    pub fn check(&self) -> Result<(), Failure> {
        let too_large = |message| Err(Failure::new(ErrorCode::TooLarge, message));
        let is_plain = self.steps().all(|step| match step {
            Step::Put(put) => !put.previous && !put.keep_value,
            Step::DeleteRange(delete) => !delete.previous,
            Step::Scan(_) => false,
            Step::Incr(_) | Step::Transact(_) => true,
        });
        let steps_max = if is_plain { PLAIN_STEPS_MAX } else { STEPS_MAX };
        if self.steps().count() > steps_max || self.comparisons().count() > STEPS_MAX {
            return too_large(format!(
                "a transaction is limited to {STEPS_MAX} conditions and as many steps, or to \
                 {PLAIN_STEPS_MAX} steps without scan, `previous` and `keep_value`"
            ));
        }
        if self.depth() > DEPTH_MAX {
            return too_large(format!("a transaction is limited to {DEPTH_MAX} levels"));
        }
        self.steps().try_for_each(Step::check)
    }

    /// Returns the steps that run: `then` if the conditions `succeeded`, and `else` otherwise.
    pub fn branch(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    fn depth(&self) -> usize {
        let inner = self.then.iter().chain(&self.otherwise).filter_map(Step::nested);
        1 + inner.map(Self::depth).max().unwrap_or(0)
    }
}

impl Comparison {
    /// Creates a condition on each key in `span`. `target` names a property of the key and the
    /// value to compare it with. `relation` is the comparison operator.
    pub fn new(span: Span, relation: Relation, target: Target) -> Self {
        Self { span, relation, target }
    }
}

impl From<Compare> for Comparison {
    fn from(Compare { key, relation, target }: Compare) -> Self {
        Self::new(Span::Key(key), relation, target)
    }
}

impl Step {
    /// Creates a put step without options.
    pub fn put(key: Key, value: Value) -> Self {
        Self::Put(Assign { value: Some(value), ..Assign::new(key) })
    }

    /// Returns the step's name in the protocol, which is its `op` field.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::DeleteRange(_) => "delete_range",
            Self::Scan(_) => "scan",
            Self::Incr(_) => "incr",
            Self::Transact(_) => "transact",
        }
    }

    /// Returns the keys that the step accesses, or `None` for a nested transaction.
    pub fn span(&self) -> Option<Span> {
        match self {
            Self::Put(Assign { key, .. }) | Self::Incr(Incr { key, .. }) => {
                Some(Span::Key(key.clone()))
            }
            Self::DeleteRange(DeleteRange { span, .. }) | Self::Scan(Scan { span, .. }) => {
                Some(span.clone())
            }
            Self::Transact(_) => None,
        }
    }

    /// Returns whether the step itself writes. For a nested transaction, this is always `false`.
    #[doc(hidden)]
    pub fn writes(&self) -> bool {
        match self {
            Self::Put(_) | Self::Incr(_) | Self::DeleteRange(_) => true,
            Self::Scan(_) | Self::Transact(_) => false,
        }
    }

    fn nested(&self) -> Option<&Transaction> {
        if let Self::Transact(inner) = self { Some(inner) } else { None }
    }

    fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Put(put) => put.check(),
            Self::Scan(scan) if scan.read.is_some() || scan.min_revision.is_some() => Err(
                Failure::bad_request("in a transaction, scan accepts no `read` or `min_revision`"),
            ),
            Self::Scan(scan) if scan.at_ms.is_some() => {
                Err(Failure::bad_request("in a transaction, scan accepts no `at_ms`"))
            }
            Self::Scan(scan) if scan.checksum.is_some() => {
                Err(Failure::bad_request("in a transaction, scan accepts no `checksum`"))
            }
            Self::Incr(incr)
                if *incr != (Incr { delta: incr.delta, ..Incr::new(incr.key.clone()) }) =>
            {
                Err(Failure::bad_request("in a transaction, incr accepts only `key` and `delta`"))
            }
            Self::DeleteRange(_) | Self::Scan(_) | Self::Incr(_) | Self::Transact(_) => Ok(()),
        }
    }
}

impl Assign {
    fn check(&self) -> Result<(), Failure> {
        match (&self.value, self.keep_value) {
            (Some(_), true) => Err(one_of("value", "keep_value")),
            (None, false) => Err(Failure::bad_request("put needs `value` or `keep_value`")),
            _ if self.lease.is_some() && self.keep_lease => Err(one_of("lease", "keep_lease")),
            _ => Ok(()),
        }
    }
}

/// - `key` (string): The key to look at; or a range with `prefix`, `start` and `end`, as in `scan`. The condition must hold for each of its keys; an empty range counts as one missing key.
/// - `target` (string): As in **Compare**.
/// - `is` (string): As in **Compare**.
/// - `to` (bytes or number): As in **Compare**.
impl FieldGroup for Comparison {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let span = from.require("key")?;
        let relation = from.require("is")?;
        Ok(Self { span, relation, target: read_target(from)? })
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        self.span.put("key", to);
        write_target(&self.target, to);
        self.relation.put("is", to);
    }
}

impl FieldGroup for Step {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let op: String = from.require("op")?;
        match &*op {
            "put" => Assign::read(from).map(Self::Put),
            "delete_range" => DeleteRange::read(from).map(Self::DeleteRange),
            "scan" => Scan::read(from).map(Self::Scan),
            "incr" => Incr::read(from).map(Self::Incr),
            "transact" => Transaction::read(from).map(Self::Transact),
            other => {
                let why =
                    format!("{other:?} is not one of: put, delete_range, scan, incr, transact");
                Err(from.invalid("op", &why))
            }
        }
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        to.json("op", "", self.name());
        match self {
            Self::Put(put) => put.write(to),
            Self::DeleteRange(delete) => delete.write(to),
            Self::Scan(scan) => scan.write(to),
            Self::Incr(incr) => incr.write(to),
            Self::Transact(inner) => inner.write(to),
        }
    }
}
