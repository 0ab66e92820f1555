//! Searches a regular file for keys that an import would damage, before the first key is stored. A
//! pipe can be read only once, so its keys are checked only as they are stored.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;

use distdb_input::text::Decoder;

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
