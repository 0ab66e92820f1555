//! The log encoding of a transaction's branch. It is a flat list, so decoding needs no recursion,
//! even for malformed input.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ops::keys::Incr;
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::transaction::{Assign, Comparison, DEPTH_MAX, PLAIN_STEPS_MAX, Step, Transaction};

/// One element of the flat list in which the Raft log stores a transaction's `then` or `else`
/// branch. The log stores each variant by its index, so add variants only at the end.
#[derive(Serialize, Deserialize)]
enum TxnEncodingToken<'a> {
    Put(Cow<'a, Assign>),
    DeleteRange(Cow<'a, DeleteRange>),
    Scan(Cow<'a, Scan>),
    Incr(Cow<'a, Incr>),
    /// Begins a nested transaction, and holds its conditions. The tokens of its `then` branch
    /// follow, then those of its `else` branch. An `End` token closes each branch.
    If(Cow<'a, [Comparison]>),
    End,
}

/// The maximum number of tokens that encode one branch of a transaction in the Raft log. A step
/// takes at most three tokens: a nested transaction has an `If` and two `End`s.
const TOKENS_MAX: usize = 3 * PLAIN_STEPS_MAX;

pub(super) fn serialize<S: Serializer>(steps: &[Step], to: S) -> Result<S::Ok, S::Error> {
    let mut tokens = Vec::with_capacity(steps.len());
    flatten(steps, &mut tokens);
    tokens.serialize(to)
}

fn flatten<'a>(steps: &'a [Step], tokens: &mut Vec<TxnEncodingToken<'a>>) {
    for step in steps {
        match step {
            Step::Put(put) => tokens.push(TxnEncodingToken::Put(Cow::Borrowed(put))),
            Step::DeleteRange(delete) => {
                tokens.push(TxnEncodingToken::DeleteRange(Cow::Borrowed(delete)));
            }
            Step::Scan(scan) => tokens.push(TxnEncodingToken::Scan(Cow::Borrowed(scan))),
            Step::Incr(incr) => tokens.push(TxnEncodingToken::Incr(Cow::Borrowed(incr))),
            Step::Transact(inner) => {
                tokens.push(TxnEncodingToken::If(Cow::Borrowed(&inner.compares)));
                for branch in [&inner.then, &inner.otherwise] {
                    flatten(branch, tokens);
                    tokens.push(TxnEncodingToken::End);
                }
            }
        }
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Step>, D::Error> {
    from.deserialize_seq(TxnStepsVisitor::default())
}

/// Decodes a transaction's `then` or `else` branch: rebuilds the nested steps from the flat list of
/// tokens in the Raft log.
#[derive(Default)]
struct TxnStepsVisitor {
    /// The transaction steps decoded so far in the innermost branch that has not ended yet.
    steps: Vec<Step>,
    open: Vec<UnclosedNestedTxn>,
}

/// A nested transaction that is still being decoded: the `End` token that closes its `else` branch
/// has not been read yet.
struct UnclosedNestedTxn {
    /// The steps of the enclosing branch that were decoded before this nested transaction began.
    outer: Vec<Step>,
    compares: Vec<Comparison>,
    then: Option<Vec<Step>>,
}

impl TxnStepsVisitor {
    /// Adds the next token to the transaction branch that is being decoded. Returns `None` for an
    /// `End` without an `If`, or if transactions are nested too deeply.
    fn add(&mut self, token: TxnEncodingToken<'_>) -> Option<()> {
        let step = match token {
            TxnEncodingToken::Put(put) => Step::Put(put.into_owned()),
            TxnEncodingToken::DeleteRange(delete) => Step::DeleteRange(delete.into_owned()),
            TxnEncodingToken::Scan(scan) => Step::Scan(scan.into_owned()),
            TxnEncodingToken::Incr(incr) => Step::Incr(incr.into_owned()),
            TxnEncodingToken::If(compares) => {
                let outer = std::mem::take(&mut self.steps);
                self.open.push(UnclosedNestedTxn {
                    outer,
                    compares: compares.into_owned(),
                    then: None,
                });
                return (self.open.len() < DEPTH_MAX).then_some(());
            }
            TxnEncodingToken::End => {
                let open = self.open.pop()?;
                let branch = std::mem::take(&mut self.steps);
                let Some(then) = open.then else {
                    self.open.push(UnclosedNestedTxn { then: Some(branch), ..open });
                    return Some(());
                };
                self.steps = open.outer;
                Step::Transact(Transaction { compares: open.compares, then, otherwise: branch })
            }
        };
        self.steps.push(step);
        Some(())
    }
}

impl<'de> Visitor<'de> for TxnStepsVisitor {
    type Value = Vec<Step>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the steps of a transaction")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut tokens: A) -> Result<Vec<Step>, A::Error> {
        let wrong = || {
            A::Error::custom("the transaction has too many steps, or they are nested incorrectly")
        };
        for _ in 0..=TOKENS_MAX {
            let Some(token) = tokens.next_element()? else {
                return self.open.is_empty().then_some(self.steps).ok_or_else(wrong);
            };
            self.add(token).ok_or_else(wrong)?;
        }
        Err(wrong())
    }
}
