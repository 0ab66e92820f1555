//! Reads a directory as keys: the path of each file is a key, and its bytes are the value.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;
use distdb_protocol::value::Value;

use crate::cmd::config::apply::{check_size, in_file};
use crate::connect::pipeline::unreadable;
use crate::error::CliError;
use crate::flags::arguments;
use crate::operands;
use crate::output::CliOutputStreams;

pub(super) fn read(
    root: &Path,
    prefix: &str,
    trims: bool,
    output: &CliOutputStreams,
) -> Result<BTreeMap<Key, Value>, CliError> {
    let root = root.canonicalize().map_err(|error| in_file(root, unreadable(&error)))?;
    let mut values = BTreeMap::new();
    let mut bytes = 0;
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        let failed = |error| in_file(&folder, unreadable(&error));
        for entry in fs::read_dir(&folder).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let path = entry.path();
            if is_git_metadata(&entry.file_name()) {
                continue;
            }
            if entry.file_type().map_err(failed)?.is_dir() {
                folders.push(path);
                continue;
            }
            let (key, value) =
                read_file(&root, &path, prefix, trims).map_err(|error| in_file(&path, error))?;
            bytes += key.as_str().len() + value.as_bytes().len();
            check_size(bytes)?;
            values.insert(key, value);
        }
    }
    let mut ended =
        values.iter().filter(|(_, value)| !trims && is_one_line_with_newline(value.as_bytes()));
    if let Some((first, _)) = ended.next() {
        output.note(&format!(
            "warning: one-line values that keep the final newline of their file: {} (first: \
             {first}); --trim drops it",
            1 + ended.count()
        ));
    }
    Ok(values)
}

/// Whether `bytes` is a single line of text that ends with a newline, which is probably unintended.
/// In a file of several lines, such as a certificate, the final newline is intended.
fn is_one_line_with_newline(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| text.ends_with('\n') && !text.trim_end().contains('\n'))
}

fn read_file(
    root: &Path,
    path: &Path,
    prefix: &str,
    trims: bool,
) -> Result<(Key, Value), CliError> {
    // Follow links only within the directory. Otherwise anyone who can commit a link could copy
    // other files of this machine into the keys.
    let real = path.canonicalize().map_err(|error| unreadable(&error))?;
    if !real.is_file()
        || !real.strip_prefix(root).is_ok_and(|relative| !relative.iter().any(is_git_metadata))
    {
        let why = "it is neither a regular file nor a link to one within the directory";
        return Err(Failure::bad_request(why).into());
    }
    let mut key = OsString::from(prefix);
    let mut bytes = Vec::new();
    key.push(path.strip_prefix(root).expect("it was found below it"));
    let read = File::open(real).and_then(|file| {
        file.take((RAFT_VALUE_BYTES_MAX + "\r\n".len() + 1) as u64).read_to_end(&mut bytes)
    });
    read.map_err(|error| unreadable(&error))?;
    if trims && bytes.pop_if(|last| *last == b'\n').is_some() {
        bytes.pop_if(|last| *last == b'\r');
    }
    Ok((arguments::key(&key)?, operands::checked_value(bytes)?))
}

fn is_git_metadata(name: &OsStr) -> bool {
    [".git", ".gitattributes", ".gitignore", ".gitkeep", ".gitmodules"]
        .iter()
        .any(|git_name| name == *git_name)
}
