//! The text form of a transaction:
//!
//! ```text
//! txn        = [ "if" condition { "&&" condition } "then" ] ops [ "else" ops ] [ "end" ]
//! condition  = operand relation WORD | "exists" KEY | "absent" KEY
//! relation   = "=" | "!=" | "<" | ">" | "<=" | ">="
//! operand    = KEY | ( "number" | "bytes" | "rev" | "version" | "create" | "lease" ) "(" KEY ")"
//! ops        = [ op { ( ";" | NEWLINE ) op } ]
//! op         = "put" KEY VALUE [ "--lease" ID ] [ "--previous" ] | "get" KEY | "list" [ PREFIX ]
//!            | "delete" ( KEY [ "--previous" ] | "--prefix" PREFIX | "--all" )
//!            | "incr" KEY [ DELTA ]
//! ```
//!
//! [`nested`] adds ranges and nesting. A word in quotes is never a keyword. An operation may
//! continue on the next line, unless that line begins with a keyword. etcdctl's names for operands
//! and flags are accepted, too.

#[path = "nested.rs"] // The fuzzer includes this file by its path.
mod nested;

use std::str::FromStr;

use distdb_protocol::client::prefix::is_accidental;
use distdb_protocol::client::txn;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::{Key, check_prefix};
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Incr;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, Transaction};
use distdb_protocol::value::Value;

use super::excerpt::hides_values;
use super::lexer::{TxnDiagnostic, TxnDialect, TxnLexer, TxnWord};

/// The keywords that begin a new part of a transaction if they start a line. There, they are never
/// read as an argument of the operation on the previous line.
const KEYWORDS: [&str; 10] =
    ["put", "get", "delete", "del", "list", "ls", "incr", "then", "else", "end"];

const RELATIONS: [(&str, Relation); 7] = [
    ("=", Relation::Equal),
    ("==", Relation::Equal),
    ("!=", Relation::NotEqual),
    ("<", Relation::Less),
    (">", Relation::Greater),
    ("<=", Relation::AtMost),
    (">=", Relation::AtLeast),
];

/// Parses the text form of a transaction, and holds the part that has been read so far.
#[derive(Debug)]
pub(super) struct TxnParser<'a> {
    pub(super) words: TxnLexer<'a>,
    /// The transaction being built. While a nested transaction is parsed, this is the nested one.
    transaction: Transaction,
    /// Whether the transaction contains a key range with an explicit start or end. The protocol's
    /// `txn` request can't express that, so the more general `transact` request must be sent.
    has_bounds: bool,
    /// How many transactions enclose the one that is being parsed.
    depth: usize,
    separators: TxnOpSeparators,
    deleted_prefixes: Vec<String>,
    /// Whether the name of the operation being parsed has upper-case letters. If so, upper-case
    /// keywords are recognized after it: `END` is a keyword in `LIST END`, but a prefix in
    /// `list END`.
    is_verb_uppercase: bool,
}

/// Records which separators (line breaks, `;`) the parser saw between a transaction's operations.
/// They help to detect a text that was written for etcdctl, and means something else in distdb.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TxnOpSeparators {
    /// The most line breaks seen between two consecutive operations; 2 or more means an empty line.
    /// Line breaks next to a `;` are not counted.
    pub(super) line_ends: usize,
    pub(super) has_semicolon: bool,
}

/// The branch of a transaction to which an operation is added.
#[derive(Debug, Clone, Copy)]
pub(super) enum TxnBranch {
    Then,
    Else,
}

impl<'a> TxnParser<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            words: TxnLexer::new(text),
            transaction: Transaction::default(),
            has_bounds: false,
            depth: 0,
            separators: TxnOpSeparators::default(),
            deleted_prefixes: Vec::new(),
            is_verb_uppercase: false,
        }
    }

    /// Returns the request for the parsed transaction, and the operand of each `delete --prefix`.
    pub(super) fn finish(self) -> (Request, Vec<String>) {
        (self.request().expect("it was checked after each part"), self.deleted_prefixes)
    }

    /// Whether the transaction has neither conditions nor an else branch.
    pub(super) fn is_plain(&self) -> bool {
        self.transaction.compares.is_empty() && self.transaction.otherwise.is_empty()
    }

    pub(super) fn separators(&self) -> TxnOpSeparators {
        self.separators
    }

    /// Parses the whole text as one transaction. Call `finish` to get the resulting request.
    pub(super) fn txn(&mut self) -> Result<(), TxnDiagnostic> {
        self.branches()?;
        if self.words.take("end") {
            self.words.take(";");
        }
        if self.words.is_at_end() { Ok(()) } else { Err(self.words.expected("the end")) }
    }

    /// Reads the conditions and both branches.
    fn branches(&mut self) -> Result<(), TxnDiagnostic> {
        if self.words.take("if") {
            self.add_condition()?;
            while self.words.take("&&") {
                self.add_condition()?;
            }
            self.words.take(";");
            self.require("then")?;
        }
        self.ops(TxnBranch::Then)?;
        if self.words.take("else") {
            self.ops(TxnBranch::Else)?;
        }
        Ok(())
    }

    pub(super) fn add_condition(&mut self) -> Result<(), TxnDiagnostic> {
        self.words.skip_gap();
        let start = self.words.next();
        let comparison = self.condition()?;
        self.transaction.compares.push(comparison);
        self.check(start)
    }

    pub(super) fn add_op(&mut self, branch: TxnBranch) -> Result<(), TxnDiagnostic> {
        let start = self.words.next();
        let step = self.general_op()?.map_or_else(|| self.op(), Ok)?;
        match branch {
            TxnBranch::Then => self.transaction.then.push(step),
            TxnBranch::Else => self.transaction.otherwise.push(step),
        }
        self.check(start)
    }

    /// Fails if the condition or operation that was just added has made the transaction invalid.
    /// The error points at `start`, the offset of that part.
    fn check(&self, start: usize) -> Result<(), TxnDiagnostic> {
        self.request().map(drop).map_err(|failure| self.words.diagnostic_at(start, failure.message))
    }

    fn request(&self) -> Result<Request, Failure> {
        // Inside a nested `if`, build the general `transact` request rather than the simpler `txn`.
        // The whole transaction will be sent as `transact`, so that request's limits must apply
        // here.
        txn::request(&self.transaction, self.has_bounds || self.depth > 0, None)
    }

    fn condition(&mut self) -> Result<Comparison, TxnDiagnostic> {
        let start = self.words.next();
        let (name, after) = self.words.look_ahead();
        for (keyword, relation) in [("exists", Relation::NotEqual), ("absent", Relation::Equal)] {
            if !matches!(after, Some('=' | '!' | '<' | '>')) && self.words.take(keyword) {
                let (span, _) = self.operand()?;
                return Ok(Comparison::new(span, relation, Target::Create(0)));
            }
        }
        let is_called = after == Some('(') && self.words.take(name);
        let function = if is_called { name.to_ascii_lowercase() } else { "value".to_owned() };
        let (span, typed) = self.operand()?;
        let (sign, relation) = self.relation()?;
        let target = match &*function {
            "value" | "val" => {
                let value = self.value()?;
                self.check_order(start, typed, (sign, relation), &value)?;
                Target::Value(value)
            }
            "bytes" => Target::Value(self.value()?),
            "number" => Target::Number(self.number("a number such as 10, -2.5 or 1e9")?),
            "rev" | "mod" | "m" => Target::Mod(self.number("a revision")?),
            "version" | "ver" => Target::Version(self.number("a number")?),
            "create" | "c" => Target::Create(self.number("a revision")?),
            "lease" => {
                let word = self.argument(LEASE)?;
                Target::Lease(if word.bytes.is_empty() { None } else { self.lease(&word)? })
            }
            _ => {
                let known = "number, bytes, rev, version, create or lease";
                return Err(self.words.expected_at(start, known));
            }
        };
        Ok(Comparison::new(span, relation, target))
    }

    /// Parses a condition's operand: a key, with or without parentheses, or a range in parentheses.
    /// Also returns its text for messages.
    fn operand(&mut self) -> Result<(Span, &'a str), TxnDiagnostic> {
        let has_parentheses = self.words.take("(");
        if has_parentheses && let Some(span) = self.range_operand()? {
            self.require(")")?;
            return Ok((span, "RANGE"));
        }
        let word = self.words.word("a key")?;
        if has_parentheses {
            self.require(")")?;
        }
        Ok((self.key_of(&word)?.into(), word.typed))
    }

    fn relation(&mut self) -> Result<(&'static str, Relation), TxnDiagnostic> {
        let found = RELATIONS.into_iter().find(|(sign, _)| self.words.take(sign));
        found.ok_or_else(|| self.words.expected("'=', '!=', '<', '>', '<=' or '>='"))
    }

    /// Refuses a condition such as `count >= 10`, where the user probably expects a numeric
    /// comparison. It really compares bytes, so "10" is less than "9".
    fn check_order(
        &self,
        start: usize,
        key: &str,
        (sign, relation): (&str, Relation),
        value: &Value,
    ) -> Result<(), TxnDiagnostic> {
        if !txn::orders_number_as_bytes(relation, value) {
            return Ok(());
        }
        let number = if hides_values() { b"N" } else { value.as_bytes().trim_ascii() };
        let number = String::from_utf8_lossy(number);
        let what = format!(
            "'{sign}' compares bytes, so 10 is less than 9; to compare numbers, write \
             number({key}) {sign} {number}; if you mean bytes, bytes({key})"
        );
        Err(self.words.diagnostic_at(start, what))
    }

    fn ops(&mut self, branch: TxnBranch) -> Result<(), TxnDiagnostic> {
        loop {
            while self.words.take(";") {
                self.separators.has_semicolon = true;
            }
            if self.words.is_at_end() || self.words.is_at(&["else", "end"]) {
                return Ok(());
            }
            self.add_op(branch)?;
            let is_over = self.words.is_at_end() || self.words.is_at(&[";", "else", "end"]);
            if !is_over && !self.words.begins_line(self.words.next()) {
                return Err(self.words.expected("';', a new line, 'else' or 'end'"));
            }
            let gap = self.words.gap();
            if !is_over {
                let blank = gap.lines().skip(1).filter(|line| line.trim().is_empty()).count();
                let is_indented = !gap.ends_with('\n');
                let line_ends = 1 + blank.saturating_sub(usize::from(is_indented));
                self.separators.line_ends = self.separators.line_ends.max(line_ends);
            }
            self.check_comment(gap)?;
        }
    }

    /// Fails if the comment after an operation seems to contain further operations.
    fn check_comment(&self, gap: &str) -> Result<(), TxnDiagnostic> {
        let comment = gap.lines().next().unwrap_or_default();
        let mut verbs =
            comment.split(';').skip(1).filter_map(|part| part.split_whitespace().next());
        if verbs.any(|verb| verb != "then" && KEYWORDS.contains(&verb)) {
            let what = "# begins a comment that hides an operation; quote a word that contains #, or \
                give the comment a line of its own";
            return Err(self.words.diagnostic_at(self.words.next() - gap.trim_start().len(), what));
        }
        Ok(())
    }

    fn op(&mut self) -> Result<Step, TxnDiagnostic> {
        if self.words.take("put") {
            return self.put();
        }
        if self.words.take("delete") || self.words.take("del") {
            return self.delete();
        }
        if self.words.take("get") {
            let has_flag =
                self.words.dialect() == TxnDialect::EtcdOperation && self.words.take("--prefix");
            let word = self.argument("a key")?;
            if has_flag || self.words.take("--prefix") {
                return self.prefix_of(&word).map(list);
            }
            return match self.etcd_range(&word)? {
                Some(span) => Ok(scan(span)),
                None => Ok(scan(self.key_of(&word)?.into())),
            };
        }
        if self.words.take("list") || self.words.take("ls") {
            if let Some(span) = self.bounds()? {
                return Ok(scan(span));
            }
            if !self.has_argument() {
                return Ok(list(String::new()));
            }
            let word = self.argument("a prefix")?;
            return self.prefix_of(&word).map(list);
        }
        if self.words.take("incr") {
            let key = self.key()?;
            let delta = if self.has_argument() { self.number("a number")? } else { 1 };
            return Ok(Step::Incr(Incr { delta, ..Incr::new(key) }));
        }
        Err(self.words.expected("put, get, delete, list, incr, touch or if"))
    }

    fn put(&mut self) -> Result<Step, TxnDiagnostic> {
        let mut put = Assign::new(self.key()?);
        let is_etcd = self.words.dialect() == TxnDialect::EtcdOperation;
        put.keep_value = is_etcd && self.words.take("--ignore-value");
        put.value = (!put.keep_value).then(|| self.value()).transpose()?;
        self.put_flags(put).map(Step::Put)
    }

    fn put_flags(&mut self, mut put: Assign) -> Result<Assign, TxnDiagnostic> {
        put.previous = self.previous();
        put.keep_lease = self.words.take("--keep-lease") || self.words.take("--ignore-lease");
        if !put.keep_lease && self.words.take("--lease") {
            self.words.take("=");
            let word = self.argument(LEASE)?;
            put.lease = self.lease(&word)?;
        }
        put.previous = put.previous || self.previous();
        Ok(put)
    }

    fn delete(&mut self) -> Result<Step, TxnDiagnostic> {
        if self.words.take("--all") {
            return Ok(self.delete_range(Span::prefix("")));
        }
        if let Some(span) = self.bounds()? {
            return Ok(self.delete_range(span));
        }
        let has_flag = self.words.take("--prefix");
        let word = self.argument(if has_flag { "a prefix" } else { "a key" })?;
        if !has_flag && !self.words.take("--prefix") {
            if let Some(span) = self.etcd_range(&word)? {
                return Ok(self.delete_range(span));
            }
            let key = self.key_of(&word)?;
            return Ok(self.delete_range(key.into()));
        }
        // As in the `delete` command, an empty shell variable must not select all keys.
        let prefix = self.prefix_of(&word)?;
        if !is_accidental(&prefix) {
            let span = Span::prefix(&prefix);
            self.deleted_prefixes.push(prefix);
            return Ok(self.delete_range(span));
        }
        let what = if prefix.is_empty() {
            "the prefix is empty; to delete all keys, write delete --all"
        } else {
            "the prefix is only a slash; to delete those keys, write delete --start / --end 0"
        };
        Err(self.words.diagnostic_at(word.start, what))
    }

    fn delete_range(&mut self, span: Span) -> Step {
        let mut delete = DeleteRange::new(span);
        delete.previous = self.previous();
        Step::DeleteRange(delete)
    }

    fn previous(&mut self) -> bool {
        self.words.take("--previous") || self.words.take("--prev-kv")
    }

    /// Whether the next word is the optional argument of the current operation.
    fn has_argument(&self) -> bool {
        let (next, after) = self.words.look_ahead();
        if next == "if"
            && after.is_some_and(|character| character != ';')
            && self.words.begins_line(self.words.next())
        {
            return false;
        }
        // `END` and `ELSE` may be keywords or arguments. Treat them as keywords only after an
        // operation written with capitals, such as `LIST`. After `list`, `END` is the prefix to
        // list.
        let is_uppercase_keyword = self.is_verb_uppercase && self.words.is_at(&["else", "end"]);
        let is_over =
            self.words.is_at_end() || [";", "else", "end"].contains(&next) || is_uppercase_keyword;
        !is_over && !self.begins_next_part(self.words.next())
    }

    fn begins_next_part(&self, offset: usize) -> bool {
        let word = self.words.bare(offset);
        self.words.begins_line(offset)
            && KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(word))
    }

    /// Parses a required argument of an operation, such as the value of `put`. Fails if it is
    /// missing. `what` describes the argument in the error message.
    fn argument(&mut self, what: &str) -> Result<TxnWord<'a>, TxnDiagnostic> {
        let start = self.words.next_required();
        // Detect a forgotten argument: in `put KEY`, followed by the line `get KEY`, `get` is not
        // the value. An upper-case `GET` counts as a keyword here only if `PUT` has capitals too.
        let word = self.words.bare(start);
        if (self.is_verb_uppercase || KEYWORDS.contains(&word)) && self.begins_next_part(start) {
            return Err(self.words.missing(what));
        }
        let is_etcd = self.words.dialect() == TxnDialect::EtcdOperation;
        if is_etcd && !self.words.take("--") && self.words.bare(start).starts_with("--") {
            return Err(self.words.expected_at(start, &format!("{what} before any flag")));
        }
        self.words.word(what)
    }

    fn require(&mut self, keyword: &str) -> Result<(), TxnDiagnostic> {
        let is_there = self.words.take(keyword);
        if is_there { Ok(()) } else { Err(self.words.expected(&format!("'{keyword}'"))) }
    }

    fn key(&mut self) -> Result<Key, TxnDiagnostic> {
        let word = self.argument("a key")?;
        self.key_of(&word)
    }

    fn key_of(&self, word: &TxnWord<'_>) -> Result<Key, TxnDiagnostic> {
        Key::try_from(self.text_of(word)?)
            .map_err(|error| self.words.diagnostic_at(word.start, error))
    }

    fn prefix_of(&self, word: &TxnWord<'_>) -> Result<String, TxnDiagnostic> {
        let prefix = self.text_of(word)?;
        check_prefix(prefix).map_err(|error| self.words.diagnostic_at(word.start, error))?;
        Ok(prefix.to_owned())
    }

    fn text_of<'w>(&self, word: &'w TxnWord<'_>) -> Result<&'w str, TxnDiagnostic> {
        let text = std::str::from_utf8(&word.bytes);
        text.map_err(|_| {
            self.words
                .diagnostic_at(word.start, "this word is not UTF-8; only values may be binary")
        })
    }

    fn value(&mut self) -> Result<Value, TxnDiagnostic> {
        let TxnWord { start, bytes, .. } = self.argument("a value")?;
        Value::try_from(bytes).map_err(|error| self.words.diagnostic_at(start, error))
    }

    fn number<T: FromStr>(&mut self, what: &str) -> Result<T, TxnDiagnostic> {
        let word = self.argument(what)?;
        self.number_of(&word, what)
    }

    fn number_of<T: FromStr>(&self, word: &TxnWord<'_>, what: &str) -> Result<T, TxnDiagnostic> {
        self.text_of(word)?.parse().map_err(|_| self.words.expected_at(word.start, what))
    }

    fn lease(&self, word: &TxnWord<'_>) -> Result<Option<LeaseId>, TxnDiagnostic> {
        self.number_of(word, LEASE).map(LeaseId::or_none)
    }
}

const LEASE: &str = "a lease: up to 16 hexadecimal digits";

fn list(prefix: String) -> Step {
    scan(Span::prefix(&prefix))
}

fn scan(span: Span) -> Step {
    Step::Scan(Scan::new(span))
}
