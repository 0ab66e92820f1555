//! Translates other tools' watch and lock commands, and finds where the wrapped program begins.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::translation::keys::{self, RECURSIVE};
use crate::cli::args::translation::{CliTranslationError, CliTranslationResult, no_equivalent};

const BEHIND_DASHES: &str = "put the command to run after --, and the flags of distdbctl before it";

/// Returns a predicate that finds where the program begins in a line such as `lock NAME PROGRAM`,
/// which lacks `--`. Given the number of operands so far and the next word, the predicate returns
/// whether that word is the program's name.
pub(super) fn program_start_rule(command: &str) -> fn(usize, &OsStr) -> bool {
    match command {
        "lock" | "exec" | "exec-watch" | "once" | "queue take" => |operands, _| operands == 1,
        "elect" | "register" => |operands, _| operands == 2,
        // The second operand of `watch` is the end of a range, unless it names a program.
        "watch" => |operands, word| operands > 0 && is_program(word),
        _ => |_, _| false,
    }
}

fn is_program(word: &OsStr) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories = std::env::split_paths(&path).chain([".".into()]);
    directories.any(|directory| Path::new(&directory).join(word).is_file())
}

/// Handles a command such as `lock NAME PROGRAM` that lacks the `--` before PROGRAM: it is not run,
/// and the user is shown the command with `--` added.
pub(super) fn suggest_dashes(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.lacks_dashes {
        line.suggest(BEHIND_DASHES);
        // Correct `once NAME PROGRAM --per PERIOD` to `once NAME --per PERIOD -- PROGRAM`, because
        // `once` requires `--per`. Other flags after PROGRAM stay there, since they may be the
        // program's own.
        let at = line.program.windows(2).position(|pair| pair[0] == "--per");
        if let Some(at) = at.filter(|_| line.command == "once") {
            let period = line.program.drain(at..at + 2).next_back();
            line.add("--per", period.as_deref());
        }
    }
    Ok(())
}

/// Translates `exec --prefix PREFIX` into `exec PREFIX`. Removing the flag is enough: the scanner
/// treats `--prefix` as a flag without a value, so PREFIX is already an operand.
pub(super) fn exec(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.take_prefix_flag();
    suggest_dashes(line)
}

pub(super) fn watch(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.take_switch(&["-i", "--interactive"]) {
        return no_equivalent(
            "watch has no interactive mode",
            "run one watch for each key or prefix",
        );
    }
    let is_version_2 = line.has(RECURSIVE) || line.has(&["--after-index"]);
    if !line.take_switch(&["--forever", "-f"]) && is_version_2 && !line.has(&["--count"]) {
        // Without `--forever`, etcdctl version 2 exits after the first change.
        line.add("--count", Some("1".as_ref()));
    }
    translate_watch_flags(line)?;
    suggest_dashes(line)
}

pub(super) fn exec_watch(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.suggest("watch gives its command DISTDB_KEY and DISTDB_EVENT, and the value on stdin");
    translate_watch_flags(line)
}

/// Translates the flags that select the watched changes.
fn translate_watch_flags(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["--prev-kv"], "--previous");
    line.rename(&["--progress-notify"], "--progress");
    keys::discard_zero(line, "--rev");
    keys::discard_zero(line, "--after-index");
    line.rename_with_value(&["--rev"], "--from");
    if let Some(index) = line.take_value(&["--after-index"]) {
        let next = index.to_str().and_then(|index| index.parse::<u64>().ok()?.checked_add(1));
        line.add("--from", Some(next.ok_or(CliTranslationError::Unknown)?.to_string().as_ref()));
    }
    line.discard(&["-type"]);
    line.operands.extend(line.peek_value(&["-key"]).map(OsStr::to_owned));
    line.discard(&["-key"]);
    let mut is_prefix = line.take_prefix_flag() | keys::take_recursive_flag(line);
    if let ([start, end], false) = (line.operands.clone().as_slice(), is_prefix) {
        line.mark_translated();
        line.operands = vec![start.clone()];
        if !keys::is_folder(start, end) {
            keys::set_range(line, start, Some(end));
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

/// Translates other tools' forms of `lock`: Consul's flags, and `lock NAME PROGRAM` without the
/// `--` before PROGRAM, as etcdctl and flock(1) accept it.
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
    // `lock NAME PROGRAM --wait 5` is ambiguous: the flag could be meant for `lock` or for PROGRAM.
    // Such a command is not run, only suggested with `--` added. The three flags below are exempt:
    // `lock` doesn't accept them together with a program, so they must be PROGRAM's.
    let excludes_program = |word: &OsStr| {
        let flags = ["-c", "--command", "--lease"];
        flags.iter().any(|flag| word.as_encoded_bytes().starts_with(flag.as_bytes()))
    };
    if line
        .program
        .iter()
        .any(|word| word == "--" || line.is_known_flag(word) && !excludes_program(word))
    {
        return suggest_dashes(line);
    }
    line.mark_translated();
    Ok(())
}

fn consul_lock(line: &mut RewritableCommandLine) {
    // Detect Consul's `lock -n 3 NAME PROGRAM`, where 3 is the number of lock holders. distdbctl's
    // own `-n` takes no value, as in flock(1), so the 3 has been mistaken for the lock's name.
    let is_number = |word: &OsString| word.to_str().is_some_and(|text| text.parse::<u32>().is_ok());
    let is_counted =
        line.lacks_dashes && line.program.len() > 1 && line.operands.first().is_some_and(is_number);
    let mut slots = line.take_value(&["-n"]);
    if is_counted && line.discard(&["-n"]) {
        slots = line.operands.pop();
        let words = std::mem::take(&mut line.program);
        line.rescan_program(&words, program_start_rule("lock"));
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
    no_equivalent(
        "a lock is held while distdbctl lock NAME -- CMD runs, and is released when that ends; \
         after lock NAME --lease ID, it is released by lease revoke ID",
        format!("to see who holds it, use: {}", line.another("leader").with_operand(name)),
    )
}

pub(super) fn elect(line: &mut RewritableCommandLine) -> CliTranslationResult {
    line.rename(&["-l", "--listen"], "--observe");
    suggest_dashes(line)
}
