//! General transactions: with ranges, nested, and with complete previous keys. They need cluster
//! version 2, unless they only read. [`super::txn`] has the simpler ones of version 1.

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

/// The most steps of a transaction, in all branches together; the same for its conditions.
pub const STEPS_MAX: usize = 512;

/// The most steps from cluster version 4 on, if none returns keys or keeps a value: enough to
/// replace 10,000 keys by others. The work and the result of such a step are as small as its line.
#[doc(hidden)]
pub const PLAIN_STEPS_MAX: usize = crate::sizes::TRANSACTION_STEPS_MAX;

/// The longest result in a line, of a step that returns no keys.
const PLAIN_RESULT_BYTES_MAX: usize = 64;

const _: () = assert!(PLAIN_STEPS_MAX * PLAIN_RESULT_BYTES_MAX < crate::sizes::CONTENTS_BYTES_MAX);

/// The most levels of a transaction, including the outermost.
pub const DEPTH_MAX: usize = 7;

request_struct! {
    /// Steps that are done together, at one revision. All conditions, also the nested ones, see the
    /// state before the transaction. Each step sees the effects of those before it.
    #[derive(Default)]
    #[non_exhaustive]
    Transaction() {
        /// The conditions.
        compares as "if": Vec<Comparison> = Vec::new(),
        /// Run if all conditions hold.
        #[serde(with = "log_encoding")]
        then: Vec<Step> = Vec::new(),
        /// Run otherwise.
        #[serde(with = "log_encoding")]
        otherwise as "else": Vec<Step> = Vec::new(),
    }
}

/// A condition that must hold for each key of a range. An empty range counts as one missing key.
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
    /// Stores a value in a transaction.
    #[non_exhaustive]
    Assign(key: Key) {
        /// This or `keep_value` is required.
        value: Option<Value> = None,
        /// Keeps the value of the key, which must exist.
        keep_value: bool = false,
        /// The key is deleted when this lease ends.
        lease: Option<LeaseId> = None,
        /// Keeps the lease of the key, which must exist.
        keep_lease: bool = false,
        /// Returns the previous key.
        previous: bool = false,
    }
}

/// A transaction was done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transacted {
    /// Whether its conditions held.
    pub succeeded: bool,
    /// What its steps did, in order.
    pub results: Vec<StepDone>,
    /// The revision of all its writes; if it wrote nothing, the latest.
    pub revision: u64,
    /// Whether it repeats an earlier `request` or `once`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum StepDone {
    Put {
        /// The key as it was, if that was requested; the page is empty if it is new.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<Page>,
    },
    DeleteRange {
        deleted: u64,
        /// The keys as they were, if that was requested.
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
    /// A transaction without conditions.
    pub fn of(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { then: steps.into_iter().collect(), ..Self::new() }
    }

    /// The steps of all branches, at any depth.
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

    /// All conditions, at any depth.
    pub fn comparisons(&self) -> impl Iterator<Item = &Comparison> {
        let inner = self.steps().filter_map(Step::nested);
        self.compares.iter().chain(inner.flat_map(|inner| &inner.compares))
    }

    /// Whether any branch writes. If none does, it is a linearizable read, without a log entry.
    pub fn writes(&self) -> bool {
        self.steps().any(Step::writes)
    }

    /// Checks its size, its depth and its steps. A node closes the connection after a line that is
    /// nested too deeply, so call this before sending a transaction that came from elsewhere.
    ///
    /// # Errors
    ///
    /// `too_large`, or `bad_request`.
    pub fn check(&self) -> Result<(), Failure> {
        let too_large = |message| Err(Failure::new(ErrorCode::TooLarge, message));
        let is_plain = self.steps().all(|step| match step {
            Step::Put(it) => !it.previous && !it.keep_value,
            Step::DeleteRange(it) => !it.previous,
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

    /// The branch that was done, if the conditions have or have not `succeeded`.
    pub fn branch(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    fn depth(&self) -> usize {
        let inner = self.then.iter().chain(&self.otherwise).filter_map(Step::nested);
        1 + inner.map(Self::depth).max().unwrap_or(0)
    }
}

impl Comparison {
    /// The property in `target` of each key must relate to the value in it like this.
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
    /// A put without options.
    pub fn put(key: Key, value: Value) -> Self {
        Self::Put(Assign { value: Some(value), ..Assign::new(key) })
    }

    /// The step's name in lines.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::DeleteRange(_) => "delete_range",
            Self::Scan(_) => "scan",
            Self::Incr(_) => "incr",
            Self::Transact(_) => "transact",
        }
    }

    /// The keys that it concerns; `None` for a nested transaction.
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

    /// Whether it writes, not counting nested steps.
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
            Self::Incr(it) if *it != (Incr { delta: it.delta, ..Incr::new(it.key.clone()) }) => {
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
                Err(from.wrong("op", &why))
            }
        }
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        to.json("op", "", self.name());
        match self {
            Self::Put(it) => it.write(to),
            Self::DeleteRange(it) => it.write(to),
            Self::Scan(it) => it.write(to),
            Self::Incr(it) => it.write(to),
            Self::Transact(it) => it.write(to),
        }
    }
}
