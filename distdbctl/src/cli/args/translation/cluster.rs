//! Translates other tools' commands for leases, members, backups and users.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use crate::cli::args::redaction::looks_secret;
use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::translation::{
    CliTranslationError, CliTranslationResult, TOPIC, no_equivalent,
};
use crate::cmd::cluster::backup::flags::BACKUP_VERBS;
use crate::flags::arguments::host_of;
use crate::output::quoting::quoted;

/// Refuses an unknown subcommand of another tool's command group, such as `endpoint` or `snapshot`.
pub(super) fn unknown_subcommand(_: &mut RewritableCommandLine) -> CliTranslationResult {
    no_equivalent(
        "distdbctl has no such command",
        format!("distdbctl help {TOPIC} lists what to use"),
    )
}

pub(super) fn txn(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_switch(&["-i", "--interactive"]) {
        return no_equivalent(
            "txn has no interactive mode",
            "pass the text, as in: distdbctl txn 'if absent KEY then put KEY VALUE end'",
        );
    }
    // This command line will be printed as a suggestion if there is a `reason` not to run it. Keep
    // secrets in the transaction's text out of that message.
    if line.reason().is_some()
        && let [text] = line.operands.as_mut_slice()
        && looks_secret(text)
    {
        *text = "TEXT".into();
    }
    Ok(())
}

pub(super) fn batch(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if let [file] = line.operands.clone().as_slice() {
        line.operands.clear();
        line.add("--file", Some(file));
        line.suggest("batch takes its file with --file");
    }
    Ok(())
}

pub(super) fn export(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.take_prefix_flag();
    let is_format = |word: &OsStr| !word.as_bytes().contains(&b'.');
    let named = match line.peek_value(&["-o", "--output"]) {
        Some(word) if !is_format(word) => line.take_value(&["-o", "--output"]),
        Some(_) | None => line.take_value(&["--file", "--output-file"]),
    };
    let is_last = line.take_switch(&["-f"]) || line.operands.len() == 2;
    if let Some(file) = named.or_else(|| is_last.then(|| line.operands.pop())?) {
        line.append(&format!(">{}", quoted(&file)));
        line.suggest("export takes one prefix, and writes to stdout");
    }
    Ok(())
}

pub(super) fn consul_export(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["-stale"], "--stale");
    line.suggest("export has its own format: an object per line, without base64");
    Ok(())
}

pub(super) fn consul_import(line: &mut RewritableCommandLine) -> CliTranslationResult {
    for operand in &mut line.operands {
        let file = operand.as_bytes().strip_prefix(b"@").map(OsStr::from_bytes);
        *operand = file.unwrap_or(operand).to_owned();
    }
    if let Some(prefix) = line.take_value(&["-prefix"]).filter(|prefix| !prefix.is_empty()) {
        // Consul joins the prefix and each key like parts of a path, with a slash between them.
        let prefix = format!("{}/", prefix.to_string_lossy().trim_end_matches('/'));
        line.add("--prefix", Some(prefix.as_ref()));
    }
    if !line.has(&["--on-conflict"]) {
        line.add("--on-conflict", Some("overwrite".as_ref()));
    }
    line.suggest("unlike Consul, import replaces existing keys only with --on-conflict overwrite");
    Ok(())
}

pub(super) fn mirror(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.take_prefix_flag();
    let destination = line.operands.pop().ok_or(CliTranslationError::Unknown)?;
    let host = quoted(host_of(&destination.to_string_lossy()).as_ref());
    line.append(&format!("| distdbctl --host {host} import --on-conflict overwrite"));
    line.suggest("distdb has no continuous mirror, but can copy the keys once");
    Ok(())
}

pub(super) fn migrate(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let import = line.another("import");
    no_equivalent(
        "distdb can't read etcd's files, but imports the keys of a running etcd",
        format!("use: etcdctl get '' --prefix -w json | {import}"),
    )
}

pub(super) fn time_to_live(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.take_switch(&["--keys"]);
    Ok(())
}

pub(super) fn keep_alive(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_switch(&["--once"]) {
        line.command = "lease renew".into();
    }
    Ok(())
}

pub(super) fn compact(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.take_switch(&["--physical"]);
    Ok(())
}

pub(super) fn defragment(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let compact = line.another("compact");
    no_equivalent(
        "distdb needs no defragmentation: nodes free disk space by themselves",
        format!("to compact the history earlier, use: {compact} --keep 10m"),
    )
}

pub(super) fn status(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_switch(&["--cluster"]) {
        line.command = "members".into();
    }
    Ok(())
}

pub(super) fn health(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_switch(&["--cluster"]) {
        line.command = "health".into();
    }
    Ok(())
}

pub(super) fn hash(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.discard(&["--cluster", "--rev"]);
    line.set_output("json");
    line.append("| jq -r .state_hash");
    line.suggest("members compare their hashes continuously; status shows this node's hash");
    Ok(())
}

pub(super) fn alarms(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.suggest(
        "distdb has no alarms to list or disarm: a problem clears as soon as its cause is fixed",
    );
    Ok(())
}

pub(super) fn measure(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_prefix_flag() {
        let prefix = line.operands.pop().ok_or(CliTranslationError::Unknown)?;
        line.add("--key-prefix", Some(&prefix));
    }
    line.discard(&["--load", "--auto-compact", "--auto-defrag"]);
    line.suggest("bench measures a cluster, and has different flags for the load");
    Ok(())
}

pub(super) fn add_member(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let name = line.operands.first().cloned().ok_or(CliTranslationError::Unknown)?;
    line.operands.clear();
    // Drop these two flags of etcdctl's `member add`. In distdb, a new node announces its own
    // address, and is always a learner until it has caught up.
    line.discard(&["--peer-urls", "--learner"]);
    line.add("--name", Some(&name));
    line.suggest("a new node joins by itself, with distdbd --join and the token of an invitation");
    Ok(())
}

pub(super) fn update_member(_: &mut RewritableCommandLine) -> CliTranslationResult {
    no_equivalent(
        "members announce their addresses to each other",
        "restart that member's distdbd with another --listen or --advertise",
    )
}

pub(super) fn save(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["-stale"], "--stale");
    let [file] = line.operands.as_mut_slice() else { return Err(CliTranslationError::Unknown) };
    if ["show", "verify", "export"]
        .into_iter()
        .chain(BACKUP_VERBS.split(' '))
        .any(|verb| file == verb)
    {
        *file = [OsStr::new("."), file].join(OsStr::new("/"));
    }
    Ok(())
}

/// Translates two forms of `backup` that distdbctl does not have:
///
/// - `backup --backup-dir DIR`, from version 2 of etcdctl;
/// - `backup VERB FILE` with a verb such as `save`, where distdbctl takes just `backup FILE`.
pub(super) fn backup(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if let Some(directory) = line.take_value(&["--backup-dir"]) {
        line.discard(&["--data-dir", "--wal-dir", "--backup-wal-dir", "--with-v3"]);
        let name = directory.to_string_lossy();
        line.operands.push(format!("{}.backup", name.trim_end_matches('/')).into());
        line.suggest("a backup is one file, and comes from the running node");
        return Ok(());
    }
    let [verb, _] = line.operands.as_slice() else { return Ok(()) };
    let verb = verb.to_string_lossy().into_owned();
    if verb == "show" || verb == "verify" {
        return Ok(());
    }
    line.operands.remove(0);
    line.suggest(format!("backup has no command {verb}"));
    match &*verb {
        "save" | "create" => save(line),
        "restore" => restore(line),
        "status" | "inspect" | "list" | "ls" => {
            line.command = "backup show".into();
            Ok(())
        }
        _ => Err(CliTranslationError::Unknown),
    }
}

pub(super) fn restore(line: &mut RewritableCommandLine) -> CliTranslationResult {
    // Don't fail if the file operand is missing or ambiguous; write `FILE` in the hint below.
    // `snapshot restore` is registered as a form of `backup`, so the generic error would suggest
    // `distdbctl backup`. That command overwrites the very file that the user wants to restore.
    let file = if let [file] = line.operands.as_slice() { file.clone() } else { "FILE".into() };
    let node =
        line.take_value(&["--name", "--node"]).map_or("NAME".to_owned(), |name| quoted(&name));
    let address =
        line.take_value(&["--initial-advertise-peer-urls"]).map_or("HOST:PORT".into(), |urls| {
            let first = urls.to_string_lossy().split(',').next().unwrap_or_default().to_owned();
            quoted(first.rsplit("://").next().unwrap_or_default().as_ref())
        });
    let directory =
        line.take_value(&["--data-dir"]).map(|path| format!(" --data-dir {}", quoted(&path)));
    let directory = directory.unwrap_or_default();
    let file = quoted(&file);
    no_equivalent(
        "distdbd restores a backup into a new cluster; distdbctl help restore has all steps",
        format!("use: distdbd --node {node} --listen {address}{directory} --restore {file}"),
    )
}

pub(super) fn auth(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let verb = std::mem::take(&mut line.operands).into_iter().next();
    line.suggest("access control is enabled whenever at least one rule exists");
    if verb.is_some_and(|verb| verb == "enable") {
        line.command = "access allow".into();
        line.operands = vec!["root".into(), "admin".into()];
    }
    Ok(())
}

pub(super) fn user(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.discard(&["--interactive", "--new-user-password", "--no-password", "--detail"]);
    let words = to_strings(&std::mem::take(&mut line.operands));
    let users = "distdb has no users or passwords of its own: it uses Unix users and groups";
    match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["delete" | "remove", name] => set_command(line, "access remove", &[name]),
        ["add", name] => {
            // etcdctl accepts `NAME:PASSWORD`. Keep the password out of the error message.
            return refuse_with_example(line, users, name.split(':').next().unwrap_or_default());
        }
        ["grant-role" | "revoke-role", name, role] => {
            let flag = if words[0] == "grant-role" { "--add" } else { "--delete" };
            let name = quoted(name.as_ref());
            let role = quoted(role.as_ref());
            return no_equivalent(
                users,
                format!("on each machine, use: gpasswd {flag} {name} {role}"),
            );
        }
        _ => {}
    }
    line.suggest(users);
    Ok(())
}

pub(super) fn role(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let is_prefix = line.take_switch(&["--prefix"]);
    let words = to_strings(&std::mem::take(&mut line.operands));
    let roles = "distdb's roles are Unix groups, and its rules are for prefixes";
    let group = format!("@{}", words.get(1).map_or("", String::as_str));
    match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["add", _] => return refuse_with_example(line, roles, &group),
        ["delete" | "remove", _] => set_command(line, "access remove", &[&group]),
        ["grant-permission", _, rights, key] if is_prefix || !key.is_empty() => {
            let rights = if *rights == "readwrite" { "read,write" } else { rights };
            set_command(line, "access allow", &[&group, rights]);
            line.operands.extend((!key.is_empty()).then(|| key.into()));
        }
        ["revoke-permission", _, key] => {
            set_command(line, "access remove", &[&group, "read,write", key]);
        }
        ["grant-permission" | "revoke-permission" | "grant" | "revoke", _, ..] => {
            return refuse_with_example(line, roles, &group);
        }
        _ => {}
    }
    line.suggest(roles);
    Ok(())
}

fn to_strings(words: &[OsString]) -> Vec<String> {
    words.iter().map(|word| word.to_string_lossy().into_owned()).collect()
}

fn set_command(line: &mut RewritableCommandLine, command: &str, operands: &[&str]) {
    line.command = command.to_owned();
    line.operands = operands.iter().map(OsString::from).collect();
}

fn refuse_with_example(
    line: &RewritableCommandLine,
    message: &str,
    who: &str,
) -> CliTranslationResult {
    let allow = line.another("access allow").with_operand(who).with_operand("read,write");
    no_equivalent(message, format!("to give permissions, use: {allow} PREFIX"))
}
