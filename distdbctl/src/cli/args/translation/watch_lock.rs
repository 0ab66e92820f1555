//! Translates other tools' watch and lock commands, and finds where the wrapped program begins.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::translation::keys::{self, RECURSIVE};
use crate::cli::args::translation::{CliTranslationError, CliTranslationResult, lacking};

const BEHIND_DASHES: &str = "put the command to run after --, and the flags of distdbctl before it";

/// Where the program of a command begins, if no `--` says so.
pub(super) fn begins(command: &str) -> fn(usize, &OsStr) -> bool {
    match command {
        "lock" | "exec" | "exec-watch" | "once" | "queue take" => |operands, _| operands == 1,
        "elect" | "register" => |operands, _| operands == 2,
        // The second operand may also be the end of a range.
        "watch" => |operands, word| operands > 0 && is_program(word),
        _ => |_, _| false,
    }
}

fn is_program(word: &OsStr) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories = std::env::split_paths(&path).chain([".".into()]);
    directories.any(|directory| Path::new(&directory).join(word).is_file())
}

/// Suggests the `--` that is missing.
pub(super) fn separate(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.lacks_dashes {
        line.suggest(BEHIND_DASHES);
        // Other flags may be the program's, but `once` can't do without this one.
        let at = line.program.windows(2).position(|pair| pair[0] == "--per");
        if let Some(at) = at.filter(|_| line.command == "once") {
            let period = line.program.drain(at..at + 2).next_back();
            line.add("--per", period.as_deref());
        }
    }
    Ok(())
}

/// The scanner has taken the value of `--prefix` for the first operand, which means the same.
pub(super) fn exec(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.prefix();
    separate(line)
}

pub(super) fn watch(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.switch(&["-i", "--interactive"]) {
        return lacking("watch has no interactive mode", "run one watch for each key or prefix");
    }
    let is_version_2 = line.has(RECURSIVE) || line.has(&["--after-index"]);
    if !line.switch(&["--forever", "-f"]) && is_version_2 && !line.has(&["--count"]) {
        // Version 2 ends after the first change.
        line.add("--count", Some("1".as_ref()));
    }
    changes(line)?;
    separate(line)
}

pub(super) fn exec_watch(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.suggest("watch gives its command DISTDB_KEY and DISTDB_EVENT, and the value on stdin");
    changes(line)
}

/// Translates the flags that select the watched changes.
fn changes(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["--prev-kv"], "--previous");
    line.rename(&["--progress-notify"], "--progress");
    keys::discard_zero(line, "--rev");
    keys::discard_zero(line, "--after-index");
    line.rename_with_value(&["--rev"], "--from");
    if let Some(index) = line.value(&["--after-index"]) {
        let next = index.to_str().and_then(|index| index.parse::<u64>().ok()?.checked_add(1));
        line.add("--from", Some(next.ok_or(CliTranslationError::Unknown)?.to_string().as_ref()));
    }
    line.discard(&["-type"]);
    line.operands.extend(line.peek(&["-key"]).map(OsStr::to_owned));
    line.discard(&["-key"]);
    let mut is_prefix = line.prefix() | keys::directory(line);
    if let ([start, end], false) = (line.operands.clone().as_slice(), is_prefix) {
        line.accept();
        line.operands = vec![start.clone()];
        if !keys::is_folder(start, end) {
            keys::range(line, start, Some(end));
            line.suggest("watch takes one key; etcdctl treats two keys as a range");
            return Ok(());
        }
        is_prefix = true;
    }
    if is_prefix {
        line.add("--prefix", None);
    }
    Ok(())
}

/// As in etcdctl and flock(1), the program may follow the name.
pub(super) fn lock(line: &mut RewritableCommandLine) -> CliTranslationResult {
    consul_lock(line);
    if !line.lacks_dashes {
        return Ok(());
    }
    let verbs = ["acquire", "release", "unlock", "get", "show", "status", "list", "ls"];
    if line.operands.first().is_some_and(|name| verbs.iter().any(|verb| name == verb)) {
        line.operands = line.program.first().cloned().into_iter().collect();
        return unlock(line);
    }
    if let [word] = line.program.as_slice()
        && verbs.iter().any(|verb| word == verb)
        && !is_program(word)
    {
        return unlock(line);
    }
    if let [script] = line.program.as_slice()
        && script.as_encoded_bytes().contains(&b' ')
        && !is_program(script)
    {
        line.program.splice(..0, ["sh".into(), "-c".into()]);
        line.suggest("lock runs its command without a shell");
    }
    // A flag of ours behind the program may be meant for either, unless it rules out a program.
    let excludes_program = |word: &OsStr| {
        let flags = ["-c", "--command", "--lease"];
        flags.iter().any(|flag| word.as_encoded_bytes().starts_with(flag.as_bytes()))
    };
    if line.program.iter().any(|word| word == "--" || line.knows(word) && !excludes_program(word)) {
        return separate(line);
    }
    line.accept();
    Ok(())
}

fn consul_lock(line: &mut RewritableCommandLine) {
    // Our `-n` is that of flock(1), and takes no number.
    let is_number = |word: &OsString| word.to_str().is_some_and(|it| it.parse::<u32>().is_ok());
    let is_counted =
        line.lacks_dashes && line.program.len() > 1 && line.operands.first().is_some_and(is_number);
    let mut slots = line.value(&["-n"]);
    if is_counted && line.discard(&["-n"]) {
        slots = line.operands.pop();
        let words = std::mem::take(&mut line.program);
        line.read_on(&words, begins("lock"));
    }
    if let Some(slots) = slots {
        line.add("--slots", Some(&slots));
        line.suggest("-n takes no number: it makes lock fail instead of waiting");
    }
    line.rename_with_value(&["-timeout", "-try"], "--wait");
    line.rename_with_value(&["-name"], "--value");
    line.rename(&["-verbose"], "--verbose");
    line.discard(&["-monitor-retry", "-pass-stdin", "-child-exit-code", "-shell"]);
}

pub(super) fn unlock(line: &mut RewritableCommandLine) -> CliTranslationResult {
    let name = line.operands.first().cloned().unwrap_or_else(|| "NAME".into());
    lacking(
        "a lock is held while distdbctl lock NAME -- CMD runs, and is released when that ends; \
         after lock NAME --lease ID, it is released by lease revoke ID",
        format!("to see who holds it, use: {}", line.another("leader").with_operand(name)),
    )
}

pub(super) fn elect(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["-l", "--listen"], "--observe");
    separate(line)
}
