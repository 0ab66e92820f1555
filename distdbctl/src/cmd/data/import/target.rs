//! The request that stores an entry, which depends on the mode of its key.

use std::collections::BTreeSet;

use common::client::pipeline::Asked;
use common::client::retry::{Awaits, modes_of};
use common::key::Key;
use common::modes::{Mode, ModeTable, Resolver};
use common::ops::compare::Conditions;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Element, Range};
use common::ops::reply;
use common::ops::request::{Call, Request};
use common::ops::status::Status;
use common::value::Value;

use crate::cmd::data::import::existing_keys::ExistingKeyLookup;
use crate::cmd::data::import::flags::ImportConflictPolicy;
use crate::cmd::data::import::skipped_sets::SkippedSets;
use crate::formats::entries::ImportEntry;
use crate::term::client::{CliNodeClient, decode};
use crate::term::error::{CliError, CliErrorCode};

/// The cluster that takes the keys.
pub(super) struct ImportTarget {
    client: CliNodeClient,
    on_conflict: ImportConflictPolicy,
    modes: ModeTable,
    /// The keys in causal and broadcast mode that existed at the start. A put in these modes can't
    /// have a condition, so conflicts are looked up here.
    existing_at_start: BTreeSet<Key>,
    existing: ExistingKeyLookup,
    skipped: u64,
    pub(super) skipped_sets: SkippedSets,
    /// Whether the cluster can store binary keys.
    pub(super) takes_binary: bool,
    /// Whether the cluster was created in broadcast mode, so that its modes can't be changed.
    pub(super) has_fixed_mode: bool,
}

/// What a request is about.
pub(super) struct InFlightImportKey {
    pub(super) line: u64,
    pub(super) key: Key,
    /// The mode in which it was exported, and the mode here, if they differ.
    pub(super) moved: Option<(Mode, Mode)>,
}

impl ImportTarget {
    pub(super) fn new(
        mut client: CliNodeClient,
        on_conflict: ImportConflictPolicy,
        prefix: String,
    ) -> Result<Self, CliError> {
        client.connect(Awaits::Known, client.deadline())?;
        let status: Status = client.call(&Request::Status)?;
        let modes = modes_of(&status).ok_or_else(decode::contradictory)?;
        let mut existing_at_start = BTreeSet::new();
        let has_fixed_mode = status.raft.is_none();
        let takes_binary = status.raft.is_some_and(|raft| raft.cluster_version >= 3);
        let rows = modes.rows().iter().filter(|(_, rule)| rule.mode() != Mode::Raft);
        for (prefix, _) in rows.filter(|_| on_conflict != ImportConflictPolicy::Overwrite) {
            let range = Range { prefix: prefix.clone(), keys_only: true, ..Range::new() };
            let listed = client.pages(Request::List(range), |_, page: reply::List| {
                existing_at_start.extend(page.items.into_iter().map(|item| item.key));
                Ok(())
            });
            listed.or_else(|it| {
                if it.code == CliErrorCode::Node(ErrorCode::Denied) { Ok(()) } else { Err(it) }
            })?;
        }
        Ok(Self {
            client,
            on_conflict,
            modes,
            existing_at_start,
            existing: ExistingKeyLookup::new(prefix),
            skipped: 0,
            skipped_sets: SkippedSets::default(),
            takes_binary,
            has_fixed_mode,
        })
    }

    /// The number of entries that took no request.
    pub(super) fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Whether a conflict is known before the request is sent.
    fn is_conflict(&mut self, key: &Key, mode: Mode) -> Result<bool, CliError> {
        if mode != Mode::Raft {
            return Ok(self.existing_at_start.contains(key));
        }
        Ok(self.on_conflict == ImportConflictPolicy::Fail
            && !self.existing.insert(&mut self.client, key)?)
    }

    /// `None` if the entry is skipped.
    pub(super) fn request(
        &mut self,
        entry: ImportEntry,
    ) -> Result<Option<(Asked, InFlightImportKey)>, CliError> {
        let ImportEntry { line, key, value, mode, element, ttl_ms } = entry;
        let rule = self.modes.rule_of(key.as_str());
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
            // `list` shows a set as lines. The pipeline takes one request for each key.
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
            Request::Put(keys::Put { conditions, ttl_ms, ..keys::Put::new(key.clone(), value) })
        } else if self.on_conflict == ImportConflictPolicy::Skip {
            self.skipped += 1;
            return Ok(None);
        } else {
            let message = format!("line {line}, key {key}: it already exists");
            let failure = Failure::new(ErrorCode::ConditionFailed, message);
            return Err(failure
                .with_hint("import again with --on-conflict skip or overwrite")
                .into());
        };
        let moved = mode.map(|from| (from, rule.mode())).filter(|(from, to)| from != to);
        Ok(Some((
            Asked::Command(Box::new(Call::new(request))),
            InFlightImportKey { line, key, moved },
        )))
    }
}
