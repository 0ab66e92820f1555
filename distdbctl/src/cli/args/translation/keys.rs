//! Translates other tools' commands that read, write and delete keys.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use crate::cli::args::redaction::looks_secret;
use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::translation::{
    CliTranslationError, CliTranslationResult, check, no_equivalent,
};
use crate::output::quoting::quoted;

/// The flags that select all keys in a directory, in version 2 of etcdctl.
pub(super) const RECURSIVE: &[&str] = &["--recursive", "-r", "-R"];

/// Flags that only make sense when several keys are read. If `get A B` has one of them, the user
/// certainly means etcdctl's key range from A to B.
const LIST_FLAGS: &[&str] =
    &["--keys-only", "--count-only", "--print-value-only", "--limit", "--order", "--sort-by"];

pub(super) fn get(line: &mut RewritableCommandLine) -> CliTranslationResult {
    translate_read_flags(line);
    let is_prefix =
        line.take_prefix_flag() | take_consul_keys_flag(line) | take_recursive_flag(line);
    let is_open = line.take_switch(&["--from-key"]);
    match (line.operands.clone().as_slice(), is_prefix, is_open) {
        ([] | [_], true, false) => {}
        ([start], false, true) => set_range(line, start, None),
        ([start, end], false, false) if !end.is_empty() => {
            let has_foreign_flag = line.is_foreign() || line.has(LIST_FLAGS);
            if !has_foreign_flag && !is_folder(start, end) {
                line.suggest("get takes one key; etcdctl treats two keys as a range");
            }
            set_range(line, start, Some(end));
        }
        ([key], false, false) if line.has(&["--keys-only", "--count-only"]) => {
            // distdbctl's `get` has no `--keys-only` or `--count-only`, so use `list` on a range
            // that holds only this key: from `"KEY"` up to `"KEY "`. No other key lies in between,
            // because the space is the lowest character allowed in keys.
            set_range(line, key, Some(&[key, OsStr::new(" ")].join(OsStr::new(""))));
        }
        ([_], false, false) => {
            line.discard(&["--print-value-only", "--limit", "--order", "--sort-by"]);
            if line.take_switch(&["-base64"]) {
                line.set_output("raw");
                line.append("| base64");
                line.suggest("get has no -base64");
            }
            return Ok(());
        }
        _ => return Err(CliTranslationError::Unknown),
    }
    line.command = "list".into();
    translate_list_flags(line)
}

pub(super) fn list(line: &mut RewritableCommandLine) -> CliTranslationResult {
    translate_read_flags(line);
    line.take_prefix_flag();
    // The `ls` of etcdctl version 2 prints only keys.
    if (take_recursive_flag(line) | line.take_switch(&["-p"]))
        && !line.has(&["--keys", "--keys-only"])
    {
        line.add("--keys", None);
    }
    translate_list_flags(line)
}

fn translate_read_flags(line: &mut RewritableCommandLine) {
    line.take_switch(&["--quorum"]);
    line.take_switch(&["--sort"]);
    line.rename(&["-stale"], "--stale");
    let read = match line.peek_value(&["--consistency"]).and_then(OsStr::to_str) {
        Some("s") => Some("stale"),
        Some("l") => Some("linearizable"),
        Some(_) | None => None,
    };
    if let Some(read) = read {
        line.discard(&["--consistency"]);
        line.add("--read", Some(read.as_ref()));
    }
    discard_zero(line, "--rev");
    if line.take_switch(&["-detailed"]) {
        line.set_output("json");
        line.suggest("revisions and leases are in the JSON output");
    }
}

/// Removes the flag `name` if its value is 0, which etcdctl treats as if the flag were absent.
pub(super) fn discard_zero(line: &mut RewritableCommandLine, name: &str) {
    if line.peek_value(&[name]).is_some_and(|value| value == "0") {
        line.discard(&[name]);
    }
}

/// Translates Consul's `-keys` into `--keys`, and returns whether it was given. Unless `-separator`
/// is empty, Consul lists only one level of the key hierarchy. distdbctl's `list` can't do that, so
/// the translation is then suggested rather than run.
fn take_consul_keys_flag(line: &mut RewritableCommandLine) -> bool {
    let has_keys = line.take_switch(&["-keys"]);
    if has_keys {
        line.add("--keys", None);
        if line.take_value(&["-separator"]).is_none_or(|separator| !separator.is_empty()) {
            line.suggest("list prints the keys of all levels");
        }
    }
    has_keys
}

/// Removes etcdctl's `--recursive`, and returns whether it was given. If it was, this also turns
/// the directory operand into a key prefix: `app` becomes `app/`.
pub(super) fn take_recursive_flag(line: &mut RewritableCommandLine) -> bool {
    let is_recursive = line.take_switch(RECURSIVE);
    let lacks_slash = |name: &&mut OsString| !name.is_empty() && !name.as_bytes().ends_with(b"/");
    if let Some(name) = line.operands.first_mut().filter(lacks_slash).filter(|_| is_recursive) {
        name.push("/");
    }
    is_recursive
}

/// Whether the range is `NAME/` to `NAME0`, which holds exactly the keys with the prefix `NAME/`:
/// `0` is the character after the slash.
pub(super) fn is_folder(start: &OsStr, end: &OsStr) -> bool {
    let name = start.as_bytes().strip_suffix(b"/");
    name.is_some() && name == end.as_bytes().strip_suffix(b"0")
}

pub(super) fn set_range(line: &mut RewritableCommandLine, start: &OsStr, end: Option<&OsStr>) {
    line.mark_translated();
    line.operands.clear();
    for (name, key) in [("--start", Some(start)), ("--end", end)] {
        if let Some(key) = key.filter(|key| !key.is_empty()) {
            line.add(name, Some(key));
        }
    }
}

fn translate_list_flags(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["--keys-only"], "--keys");
    line.rename(&["--count-only"], "--count");
    line.rename(&["--print-value-only"], "--values");
    let mut upper =
        |name| line.take_value(&[name]).map(|value| value.to_string_lossy().to_uppercase());
    let target = upper("--sort-by");
    let order = upper("--order");
    let field = match target.as_deref() {
        None | Some("" | "KEY") => None,
        Some("CREATE") => Some("create"),
        Some("MODIFY" | "MOD") => Some("mod"),
        Some("VALUE") => Some("value"),
        Some("VERSION") => Some("version"),
        Some(_) => return Err(CliTranslationError::Unknown),
    };
    let is_reversed = match order.as_deref() {
        None | Some("" | "ASCEND") => false,
        Some("DESCEND") => true,
        Some(_) => return Err(CliTranslationError::Unknown),
    };
    if !line.has(&["--count"]) {
        if let Some(field) = field {
            line.add("--sort-by", Some(field.as_ref()));
        }
        if is_reversed {
            line.add("--reverse", None);
        }
    }
    Ok(())
}

pub(super) fn put(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["--prev-kv"], "--previous");
    line.rename(&["--ignore-lease"], "--keep-lease");
    line.rename(&["--ignore-value"], "--keep-value");
    translate_conditions(line);
    let Some(key) = line.operands.first().cloned() else { return Ok(()) };
    if line.has(&["-acquire", "-release", "-session"]) {
        let lock = line.another("lock").with_operand(key);
        return no_equivalent(
            "locks are not keys in distdb, and need no session",
            format!("to hold one until stdin ends, use: {lock}"),
        );
    }
    if let Some(file) = line.take_value(&["--file"]).or_else(|| file_operand(line)) {
        line.append(&format!("<{}", quoted(&file)));
        line.suggest("put reads a file from stdin");
    }
    join_value_words(line);
    Ok(())
}

/// Removes `-f FILE` from the command line, and returns FILE. The generic flag scanner treats `-f`
/// as a flag without a value, so FILE is found among the operands, in second place.
fn file_operand(line: &mut RewritableCommandLine) -> Option<OsString> {
    (line.operands.len() == 2 && line.take_switch(&["-f"])).then(|| line.operands.remove(1))
}

/// Handles a `put` with too many operands by suggesting a corrected command: `put KEY 'a b'` for
/// `put KEY a b`, and `put KEY VALUE` for `put KEY = VALUE`.
fn join_value_words(line: &mut RewritableCommandLine) {
    if line.operands.len() > 2 {
        let words = line.operands.split_off(1);
        let words = words.strip_prefix(&["=".into()]).unwrap_or(&words);
        line.operands.push(words.join(OsStr::new(" ")));
        line.suggest("put takes one key and one value");
    }
}

fn translate_conditions(line: &mut RewritableCommandLine) {
    line.rename_with_value(&["--swap-with-value"], "--if-value");
    discard_zero(line, "--swap-with-index");
    discard_zero(line, "--with-index");
    if line.has(&["-modify-index"]) {
        line.take_switch(&["-cas"]);
    }
    line.rename_with_value(
        &["--swap-with-index", "--with-index", "-modify-index"],
        "--if-revision",
    );
}

pub(super) fn consul_put(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let file =
        |value: &OsString| Some(OsStr::from_bytes(value.as_bytes().strip_prefix(b"@")?).into());
    if let Some(file) = line.operands.get(1).and_then::<OsString, _>(file) {
        line.operands.remove(1);
        line.add("--file", Some(&file));
    } else if line.operands.len() == 1 {
        // Without a value, Consul stores an empty one; it reads stdin only for `-`.
        line.operands.push(OsString::new());
    }
    if line.has(&["-base64", "-flags"]) {
        return no_equivalent(
            "put stores bytes as they are, without -base64 or -flags",
            "to decode a value, pipe it through base64 -d into distdbctl put KEY",
        );
    }
    put(line)
}

pub(super) fn set(line: &mut RewritableCommandLine) -> CliTranslationResult {
    discard_zero(line, "--ttl");
    put(line)
}

pub(super) fn make(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if !line.take_switch(&["--in-order"]) {
        line.add("--if-absent", None);
        return set(line);
    }
    let name = line.operands.first_mut().ok_or(CliTranslationError::Unknown)?;
    *name = name.to_string_lossy().trim_matches('/').replace('/', "-").into();
    line.command = "queue push".into();
    line.suggest("distdb uses a queue to keep values in creation order");
    Ok(())
}

pub(super) fn update(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.add("--if-exists", None);
    set(line)
}

pub(super) fn make_directory(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let name = line.operands.first().ok_or(CliTranslationError::Unknown)?.to_string_lossy();
    let put = line.another("put").with_operand(format!("{}/KEY", name.trim_end_matches('/')));
    no_equivalent(
        "distdb has no directories: a slash is part of a key like any other character",
        format!("store the key directly, as in: {put} VALUE"),
    )
}

/// For `delete A B`, distdbctl suggests `delete A; delete B`. It does so only up to this many keys,
/// because nobody would read a longer suggestion.
const KEYS_MAX: usize = 8;

pub(super) fn delete(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["--prev-kv"], "--previous");
    line.take_switch(&["--dir"]);
    translate_conditions(line);
    let is_directory = take_recursive_flag(line);
    let is_forced = line.take_switch(&["-f"]);
    if is_directory {
        line.suggest("distdb has no directories; it deletes the keys with a prefix");
    } else if is_forced {
        line.suggest("delete has no -f, and exits with 1 if the key is missing");
    }
    let is_prefix = line.take_prefix_flag() | is_directory;
    let is_open = line.take_switch(&["--from-key"]);
    let value = line.take_value(&["--with-value"]);
    // Check that distdbctl's `delete` accepts the remaining flags, by parsing a copy of the command
    // with a dummy key. Do it before the rewriting below, which may turn `delete A B` into
    // `delete A; delete B`. Of such a suggestion, only the first command is ever parsed.
    let mut one = line.clone();
    one.operands = Vec::from_iter((!line.has(&["--all"])).then(|| "KEY".into()));
    if line.is_foreign() || line.operands.len() > 1 {
        check(&one).map_err(CliTranslationError::NoEquivalent)?;
    }
    match (line.operands.clone().as_slice(), is_prefix, is_open) {
        ([key], false, false) => {
            return value.map_or(Ok(()), |value| delete_if_value(line, key, &value));
        }
        _ if value.is_some() => return Err(CliTranslationError::Unknown),
        ([all], true, false) | ([all], false, true) if all.is_empty() => {
            line.operands.clear();
            line.add("--all", None);
            line.suggest("an empty prefix would delete every key");
        }
        ([prefix], true, false) => delete_prefix(line, prefix),
        ([start, end], false, false) if is_folder(start, end) => {
            line.suggest("delete takes one key; etcdctl treats two keys as a range");
            delete_prefix(line, start);
        }
        ([start], false, true) => set_range(line, start, None),
        ([first, others @ ..], false, false) if others.len() < KEYS_MAX => {
            delete_each(line, first, others);
        }
        ([], false, false) if line.has(&["--all"]) => {}
        _ => return Err(CliTranslationError::Unknown),
    }
    Ok(())
}

fn delete_prefix(line: &mut RewritableCommandLine, prefix: &OsStr) {
    line.operands.clear();
    line.add("--prefix", Some(prefix));
}

/// For `delete A B ...`, suggests one command per key: `delete A; delete B; ...`. If the user may
/// have meant etcdctl's range from A to B, the message also shows how to delete that range.
fn delete_each(line: &mut RewritableCommandLine, first: &OsStr, others: &[OsString]) {
    line.operands.clear();
    let each = others.iter().map(|key| format!("; {}", line.clone().with_operand(key)));
    line.append(&each.collect::<String>());
    line.operands.push(first.into());
    line.suggest("delete takes one key, or a prefix with --prefix");
    if let [end] = others
        && first < end.as_os_str()
        && !line.is_renamed()
    {
        let mut whole = line.another("delete");
        set_range(&mut whole, first, Some(end));
        line.suggest(format!("etcdctl treats two keys as a range, as in {whole}"));
    }
}

fn delete_if_value(
    line: &mut RewritableCommandLine,
    key: &OsStr,
    value: &OsStr,
) -> CliTranslationResult {
    let (key, value) = key.to_str().zip(value.to_str()).ok_or(CliTranslationError::Unknown)?;
    let value = if looks_secret(value.as_ref()) { "VALUE" } else { value };
    let [key, value] = [key, value].map(|text| text.replace('\\', r"\\").replace('"', r#"\""#));
    line.become_another("txn");
    line.operands.push(format!(r#"if "{key}" = "{value}" then delete "{key}" end"#).into());
    line.suggest("delete can't compare a value, but a transaction can");
    Ok(())
}

/// Suggests `delete` for `remove KEY`, because distdbctl's `remove` takes elements out of a set.
pub(super) fn remove(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.operands.len() != 1 {
        return Ok(());
    }
    line.command = "delete".into();
    line.suggest("remove takes an ELEMENT of a set; to remove a whole key, use delete");
    delete(line)
}

pub(super) fn remove_directory(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.suggest(
        "distdb has no directories; delete removes a key, or with --prefix all keys below it",
    );
    Ok(())
}
