//! Builds the request that stores an imported entry, which depends on the mode of the entry's key.

use std::collections::BTreeSet;

use distdb_protocol::client::pipeline::Asked;
use distdb_protocol::client::retry::modes_of;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable, Resolver, Rule};
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Element, Range};
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;

use crate::cmd::data::import::existing_keys::ExistingKeyLookup;
use crate::cmd::data::import::flags::ImportConflictPolicy;
use crate::cmd::data::import::skipped_sets::SkippedSets;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::{CliError, CliErrorCode};
use crate::formats::entries::ImportEntry;
use crate::formats::import_warnings::shown;

/// The cluster into which keys are imported: its modes, and the keys that it already has.
pub(super) struct ImportTarget {
    client: CliNodeClient,
    on_conflict: ImportConflictPolicy,
    modes: ModeTable,
    /// The keys in causal and broadcast mode that existed at the start. A put in these modes can't
    /// have a condition, so conflicts are looked up here.
    existing_at_start: BTreeSet<Key>,
    existing: ExistingKeyLookup,
    /// The keys of which a sibling has been sent. Further siblings must not replace that one.
    with_sibling: BTreeSet<Key>,
    skipped: u64,
    pub(super) skipped_sets: SkippedSets,
    /// Whether the cluster can store binary keys.
    pub(super) takes_binary: bool,
}

/// The entry that a pipelined request stores, kept for the messages about its reply.
pub(super) struct InFlightImportKey {
    pub(super) line: u64,
    pub(super) key: Key,
    /// The key's mode in the export and its mode in this cluster, if the two differ.
    pub(super) mode_change: Option<(Mode, Mode)>,
}

impl ImportTarget {
    pub(super) fn new(
        mut client: CliNodeClient,
        on_conflict: ImportConflictPolicy,
        prefix: String,
    ) -> Result<Self, CliError> {
        let status = client.await_status()?;
        let modes = modes_of(&status).ok_or_else(decode::contradictory)?;
        let mut existing_at_start = BTreeSet::new();
        let takes_binary = status.raft.is_some();
        let rows = modes.rows().iter().filter(|(_, rule)| rule.mode() != Mode::Raft);
        for (prefix, _) in rows.filter(|_| on_conflict != ImportConflictPolicy::Overwrite) {
            let range = Range { prefix: prefix.clone(), keys_only: true, ..Range::new() };
            let listed = client.pages(Request::List(range), |_, page: reply::List| {
                existing_at_start.extend(page.items.into_iter().map(|item| item.key));
                Ok(())
            });
            listed.or_else(|error| {
                if error.code == CliErrorCode::Node(ErrorCode::Denied) {
                    Ok(())
                } else {
                    Err(error)
                }
            })?;
        }
        Ok(Self {
            client,
            on_conflict,
            modes,
            existing_at_start,
            existing: ExistingKeyLookup::new(prefix),
            with_sibling: BTreeSet::new(),
            skipped: 0,
            skipped_sets: SkippedSets::default(),
            takes_binary,
        })
    }

    /// Returns the number of entries that were skipped without sending a request.
    pub(super) fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Whether `key` is known to exist before its request is sent. In raft mode this is checked
    /// only for `--on-conflict fail`; for `skip`, the request's condition is enough.
    fn is_conflict(&mut self, key: &Key, mode: Mode) -> Result<bool, CliError> {
        if mode != Mode::Raft {
            return Ok(self.existing_at_start.contains(key));
        }
        Ok(self.on_conflict == ImportConflictPolicy::Fail
            && !self.existing.insert(&mut self.client, key)?)
    }

    /// Builds the request that stores `entry`, or returns `None` if the entry is skipped.
    pub(super) fn request(
        &mut self,
        entry: ImportEntry,
    ) -> Result<Option<(Asked, InFlightImportKey)>, CliError> {
        self.check_mode(&entry)?;
        let rule = self.modes.rule_of(entry.key.as_str());
        let ImportEntry { line, key, value, mode, element, sibling, ttl_ms } = entry;
        let is_set = rule.resolver() == Some(Resolver::Set);
        if is_set
            && self.on_conflict == ImportConflictPolicy::Skip
            && self.existing_at_start.contains(&key)
        {
            self.skipped += 1;
            let lines = value.as_bytes().split(|byte| *byte == b'\n');
            let elements = if element { vec![value.as_bytes()] } else { lines.collect() };
            self.skipped_sets.compare(&mut self.client, key, &elements)?;
            return Ok(None);
        }
        let request = if element {
            Request::Add(Element::new(key.clone(), value))
        } else if is_set {
            // `list` prints a set as one element per line. The pipeline takes one request for each
            // entry, so all elements but the last are added directly.
            let part = |line: &[u8]| Value::try_from(line.to_vec()).expect("it is a part of one");
            let add = |line| Request::Add(Element::new(key.clone(), part(line)));
            let mut lines = value.as_bytes().split(|byte| *byte == b'\n');
            let last = lines.next_back().unwrap_or_default();
            for line in lines {
                self.client.call::<reply::Written>(&add(line)).map(drop)?;
            }
            add(last)
        } else if !self.is_conflict(&key, rule.mode())? {
            let if_absent =
                rule.mode() == Mode::Raft && self.on_conflict != ImportConflictPolicy::Overwrite;
            let conditions = Conditions { if_absent, ..Conditions::default() };
            // A put whose context is empty has seen no value, and so replaces none.
            let context =
                (sibling && !self.with_sibling.insert(key.clone())).then(Context::default);
            Request::Put(keys::Put {
                conditions,
                context,
                ttl_ms,
                ..keys::Put::new(key.clone(), value)
            })
        } else if self.on_conflict == ImportConflictPolicy::Skip {
            self.skipped += 1;
            return Ok(None);
        } else {
            let message = format!("line {line}, key {}: it already exists", shown(key.as_str()));
            let failure = Failure::new(ErrorCode::ConditionFailed, message);
            return Err(failure
                .with_hint("import again with --on-conflict skip or overwrite")
                .into());
        };
        let mode_change = mode.map(|from| (from, rule.mode())).filter(|(from, to)| from != to);
        Ok(Some((
            Asked::Command(Box::new(Call::new(request))),
            InFlightImportKey { line, key, mode_change },
        )))
    }

    /// Fails if an exported key would lose data in the mode that its prefix has in this cluster.
    pub(super) fn check_mode(&self, entry: &ImportEntry) -> Result<(), CliError> {
        let rule = self.modes.rule_of(entry.key.as_str());
        let (why, hint) = if rule == Rule::Broadcast && entry.mode.is_some_and(Mode::has_log) {
            (
                "it is in broadcast mode here, and would vanish at a restart of the cluster",
                "change the mode, or accept that by removing the field `mode`: jq -c 'del(.mode)'",
            )
        } else if entry.sibling && rule != Rule::Causal(Resolver::Siblings) {
            (
                "it has siblings, and its mode here would keep only one",
                "run distdbctl mode set PREFIX causal, or keep one line and remove its field `sibling`",
            )
        } else {
            return Ok(());
        };
        let message = format!("line {}, key {}: {why}", entry.line, shown(entry.key.as_str()));
        Err(Failure::new(ErrorCode::ModeMismatch, message).with_hint(hint).into())
    }
}
