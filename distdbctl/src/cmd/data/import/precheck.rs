//! Searches a regular file for keys that an import would damage, before the first key is stored. A
//! pipe can be read only once, so its keys are checked only as they are stored. After a refusal,
//! the file is searched for the keys that need a rule.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;

use distdb_input::text::Decoder;
use distdb_protocol::ops::permission::{NEEDS_MAX, Permission, rule_for_key};

use crate::cmd::data::import::documents::{DocumentSplitOutcome, ImportDocumentSplitter};
use crate::cmd::data::import::reader::ImportDocumentReader;
use crate::cmd::data::import::target::ImportTarget;
use crate::connect::pipeline;
use crate::error::CliError;

/// Fails if the JSON in the file at `path`, or on stdin, has a key that would lose its expiry, its
/// siblings or its durability.
pub(super) fn refuse_losses(
    path: Option<&Path>,
    reader: ImportDocumentReader,
    target: &ImportTarget,
) -> Result<(), CliError> {
    let Some(mut file) = regular_file(path) else { return Ok(()) };
    let unreadable = |error| pipeline::unreadable(&error);
    let start = file.stream_position().map_err(unreadable)?;
    let copy = file.try_clone().map_err(unreadable)?;
    search(ImportDocumentSplitter::new(Decoder::new(Box::new(copy)), false), reader, target)?;
    // The import reads stdin next, which shares its position with `file`.
    file.seek(SeekFrom::Start(start)).map(drop).map_err(unreadable)
}

/// A hint for more keys than this names their folders, because a cluster has few rules.
const NAMED_KEYS_MAX: usize = 32;

/// Returns the permissions for the keys in the file at `path`, or on stdin; none for a pipe.
pub(super) fn needs(
    path: Option<&Path>,
    mut reader: ImportDocumentReader,
    is_text: bool,
) -> Vec<Permission> {
    let Some(file) = regular_file(path).filter(|mut file| file.rewind().is_ok()) else {
        return Vec::new();
    };
    let mut documents = ImportDocumentSplitter::new(Decoder::new(Box::new(file)), is_text);
    let mut keys = BTreeSet::new();
    let mut folders = BTreeSet::new();
    let mut has_more = true;
    while has_more && folders.len() < NEEDS_MAX {
        has_more = match documents.next() {
            Ok(DocumentSplitOutcome::Nothing) => true,
            Ok(DocumentSplitOutcome::Document(document)) => reader.read(&document).is_ok(),
            Ok(DocumentSplitOutcome::End) | Err(_) => {
                let _ = reader.finish(true); // It fails only for an empty input.
                false
            }
        };
        for key in std::iter::from_fn(|| reader.next_entry()).flat_map(|e| rule_for_key(&e.key)) {
            folders.insert(key.rfind('/').map_or(&*key, |slash| &key[..=slash]).to_owned());
            if keys.len() <= NAMED_KEYS_MAX {
                keys.insert(key);
            }
        }
    }
    let named = if keys.len() <= NAMED_KEYS_MAX { keys } else { folders };
    named.into_iter().map(Permission::to_change).collect()
}

fn regular_file(path: Option<&Path>) -> Option<File> {
    match path.filter(|path| *path != Path::new("-")) {
        // Opening and closing a named pipe would end its writer.
        Some(path) => path.is_file().then(|| File::open(path).ok())?,
        None => {
            let file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
            file.metadata().ok()?.is_file().then_some(file)
        }
    }
}

/// Stops without an error at malformed input, so that the import can still rescue the keys before
/// the point where a file is truncated.
fn search(
    mut documents: ImportDocumentSplitter,
    mut reader: ImportDocumentReader,
    target: &ImportTarget,
) -> Result<(), CliError> {
    loop {
        let document = match documents.next() {
            Ok(DocumentSplitOutcome::Nothing) => continue,
            Ok(DocumentSplitOutcome::Document(document)) if document.is_json => document,
            Ok(DocumentSplitOutcome::Document(_) | DocumentSplitOutcome::End) | Err(_) => {
                return Ok(());
            }
        };
        if let Err(error) = reader.read(&document) {
            return if reader.has_refused_expiry() { Err(error) } else { Ok(()) };
        }
        while let Some(entry) = reader.next_entry() {
            target.check_mode(&entry)?;
        }
    }
}
