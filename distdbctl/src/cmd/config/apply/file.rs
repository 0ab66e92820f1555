//! Reads a file of settings as keys. Nested names are joined with `/`, and a list is one JSON
//! value.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::value::Value;

use crate::cmd::config::apply::{SOURCE_BYTES_MAX, check_size, in_file};
use crate::connect::pipeline;
use crate::error::CliError;
use crate::formats::entries::{ImportDocument, ImportEntries, ImportEntry, encrypted, wrong};
use crate::formats::file_format::{self, ConfigFileFormat};
use crate::formats::tree::{self, ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue};
use crate::formats::{commented_json, dotenv, properties};

pub(super) fn read(
    path: &Path,
    format: Option<ConfigFileFormat>,
    prefix: &str,
) -> Result<BTreeMap<Key, Value>, CliError> {
    let input = pipeline::open(Some(path))?;
    let format = format.or_else(|| ConfigFileFormat::of(path)).ok_or_else(|| {
        CliError::usage(format!("the name {} does not tell the format", path.display()))
            .with_hint("add --from yaml, toml, json or env")
    })?;
    let mut entries = ImportEntries::new(prefix.to_owned(), false);
    entries.takes_double_slash = true;
    let mut values = BTreeMap::new();
    let may_be_empty = format != ConfigFileFormat::Json && file_format::is_regular_file(path);
    read_text(input, may_be_empty)
        .and_then(|text| parse(text, format, &mut entries))
        .map_err(|error| in_file(path, error))?;
    while let Some(ImportEntry { line, key, value, .. }) = entries.pop() {
        if values.insert(key.clone(), value).is_some() {
            return Err(in_file(path, wrong(line, &format!("the key {key} is set twice"))));
        }
    }
    Ok(values)
}

fn read_text(input: impl Read, may_be_empty: bool) -> Result<Vec<u8>, CliError> {
    let mut text = Vec::new();
    let read = input.take(SOURCE_BYTES_MAX as u64 + 1).read_to_end(&mut text);
    check_size(read.map_err(|error| pipeline::unreadable(&error))?)?;
    if text.is_empty() && !may_be_empty {
        let failure = Failure::bad_request("it is empty");
        return Err(failure.with_hint("check the command that should have written it").into());
    }
    Ok(text)
}

fn parse(
    mut text: Vec<u8>,
    format: ConfigFileFormat,
    entries: &mut ImportEntries,
) -> Result<(), CliError> {
    let document = |text| ImportDocument { line: 1, text, is_json: false };
    let read = match format {
        ConfigFileFormat::Env => return dotenv::read(&document(text), entries),
        ConfigFileFormat::Properties => return properties::read(&document(text), entries),
        ConfigFileFormat::Json => {
            commented_json::blank_out_additions(&mut text);
            tree::json::read
        }
        ConfigFileFormat::Toml => tree::toml::read,
        ConfigFileFormat::Yaml => tree::yaml::read,
    };
    let text = String::from_utf8_lossy(&text);
    let text = text.trim_start_matches(distdb_input::text::MARK).replace("\r\n", "\n");
    let tree = read(&text).map_err(|error| syntax_error(&error))?;
    match &tree.shape {
        ConfigTreeValue::Map(fields) if fields.iter().any(is_sops_metadata) => Err(encrypted()),
        ConfigTreeValue::Map(fields) => flatten(fields, "", entries, &mut 0),
        ConfigTreeValue::Bare(text) if text.is_empty() => Ok(()),
        ConfigTreeValue::Bare(_) | ConfigTreeValue::Text(_) | ConfigTreeValue::List(_) => {
            Err(wrong(tree.line, "expected names with values, not a list or a single value"))
        }
    }
}

fn syntax_error(error: &ConfigTreeParseError) -> CliError {
    let refusal = CliError::from(Failure::bad_request(error.to_string()));
    let Some(last) = error.first_document_end else { return refusal };
    refusal.with_hint(format!(
        "pass one document: sed -n 1,{last}p FILE | distdbctl apply - PREFIX --from yaml"
    ))
}

/// Whether a field is `sops: {mac: ...}`, which sops adds to a file that it encrypts.
fn is_sops_metadata((name, value): &(ConfigTreeNode, ConfigTreeNode)) -> bool {
    let ConfigTreeValue::Map(fields) = &value.shape else { return false };
    name.as_scalar() == Some("sops")
        && fields.iter().any(|(name, _)| name.as_scalar() == Some("mac"))
}

/// The most bytes in all keys of a file. Each key repeats the names of the maps around it, so the
/// keys can be far larger than the file.
const KEY_BYTES_MAX: usize = 2 * SOURCE_BYTES_MAX;

/// Adds `fields` to `entries`, with `above` before each name. `key_bytes` sums the keys' lengths.
fn flatten(
    fields: &[(ConfigTreeNode, ConfigTreeNode)],
    above: &str,
    entries: &mut ImportEntries,
    key_bytes: &mut usize,
) -> Result<(), CliError> {
    for (name, value) in fields {
        let own = name.as_scalar().filter(|text| !text.is_empty());
        let key = format!("{above}{}", own.ok_or_else(|| wrong(name.line, "a name is empty"))?);
        *key_bytes += key.len();
        if *key_bytes > KEY_BYTES_MAX {
            let why = format!("the keys are larger than the limit of {KEY_BYTES_MAX} bytes");
            return Err(wrong(name.line, &why));
        }
        // Refuse a name that starts with unusual white space, such as a no-break space. YAML
        // doesn't count that as indentation, so the setting would be nested under the wrong parent.
        if matches!(&name.shape, ConfigTreeValue::Bare(text) if text.starts_with(char::is_whitespace))
        {
            let why = "it is indented with a no-break space or the like; use plain spaces";
            return Err(wrong(name.line, why));
        }
        match &value.shape {
            ConfigTreeValue::Map(inner) => flatten(inner, &format!("{key}/"), entries, key_bytes)?,
            ConfigTreeValue::List(_) => {
                _ = entries.add(name.line, &key, json(value).into_bytes())?;
            }
            ConfigTreeValue::Bare(text) if tree::json::is_null(text) => {
                _ = entries.add(name.line, &key, Vec::new())?;
            }
            ConfigTreeValue::Text(text) | ConfigTreeValue::Bare(text) => {
                _ = entries.add(name.line, &key, text.clone().into_bytes())?;
            }
        }
    }
    Ok(())
}

fn json(tree: &ConfigTreeNode) -> String {
    let string = |node: &ConfigTreeNode| {
        serde_json::to_string(&node.as_scalar()).expect("any string is JSON")
    };
    match &tree.shape {
        ConfigTreeValue::Bare(text) => tree::json::literal(text).unwrap_or_else(|| string(tree)),
        ConfigTreeValue::Text(_) => string(tree),
        ConfigTreeValue::List(items) => {
            format!("[{}]", comma_separated(items.iter().map(json)))
        }
        ConfigTreeValue::Map(fields) => {
            let fields =
                fields.iter().map(|(name, value)| format!("{}:{}", string(name), json(value)));
            format!("{{{}}}", comma_separated(fields))
        }
    }
}

/// Joins `parts` with commas. Unlike `join`, it does not hold all parts in memory at once.
fn comma_separated(parts: impl Iterator<Item = String>) -> String {
    parts.reduce(|all, part| all + "," + &part).unwrap_or_default()
}
