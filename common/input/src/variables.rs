//! The `DISTDB_*` environment variables, which are alternatives to flags.

mod typos;

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

/// The variables that a command line uses: they are set, and their flags are not given.
#[derive(Debug, Clone, Default)]
pub struct Variables {
    used: Vec<UsedEnvVariable>,
    typos: Vec<String>,
}

#[derive(Debug, Clone)]
struct UsedEnvVariable {
    name: String,
    /// With its dashes.
    flag: String,
    value: String,
    kind: EnvVariableKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EnvVariableKind {
    /// Any bytes are valid, so it is never cleaned.
    Path,
    /// A name or an address, which messages repeat.
    Name,
    /// A switch, or a setting with a default.
    Setting,
}

impl Variables {
    /// Looks at the environment for a command line. `others` are the program's variables that clap
    /// doesn't read, each with the flag that overrides it. They hold paths.
    pub fn read(command: &Command, words: &[OsString], others: &[(&str, &str)]) -> Self {
        Self::among(std::env::vars_os(), command, words, others)
    }

    fn among(
        environment: impl Iterator<Item = (OsString, OsString)>,
        command: &Command,
        words: &[OsString],
        others: &[(&str, &str)],
    ) -> Self {
        // One that is empty is not set: scripts and unit files have many of these.
        let ours = environment.filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|it| typos::is_for_distdb(it))?;
            (!value.is_empty()).then(|| (name, value.to_string_lossy().into_owned()))
        });
        let set: Vec<_> = ours.collect();
        let of_flags = command.get_arguments().filter_map(|arg| {
            Some((
                arg.get_env()?.to_str()?,
                arg.get_long()?,
                arg.get_short(),
                EnvVariableKind::of(arg),
            ))
        });
        let others = others.iter().map(|(name, long)| (*name, *long, None, EnvVariableKind::Path));
        let mut own = Vec::new();
        let mut used = Vec::new();
        for (name, long, short, kind) in of_flags.chain(others) {
            own.push(name);
            let Some((_, value)) = set.iter().find(|(it, _)| it == name) else { continue };
            let flag = format!("--{long}");
            let is_blank = kind != EnvVariableKind::Path && cleaned(value).is_empty();
            if !is_blank && !is_given(&flag, short, words) {
                used.push(UsedEnvVariable {
                    name: name.to_owned(),
                    flag,
                    value: value.clone(),
                    kind,
                });
            }
        }
        let set: Vec<_> = set.iter().map(|(name, _)| name.as_str()).collect();
        Self { used, typos: set.iter().filter_map(|it| typos::warning(it, &own, &set)).collect() }
    }

    /// Makes a command read only the variables that are used, because clap may refuse a bad one
    /// although its flag overrides it. Values lose what a settings file leaves on them.
    pub fn apply(&self, command: Command) -> Command {
        command.mut_args(|arg| match self.of(&arg) {
            None => arg.env(None),
            Some(used)
                if used.kind == EnvVariableKind::Path || cleaned(&used.value) == used.value =>
            {
                arg
            }
            Some(used) => {
                // clap can't be told another environment, and keeps only static texts.
                let value: &'static str = cleaned(&used.value).to_owned().leak();
                arg.env(None).required(false).default_value(value)
            }
        })
    }

    /// The variable that a flag has its value from.
    pub fn name_of(&self, arg: &Arg) -> Option<&str> {
        self.of(arg).map(|used| used.name.as_str())
    }

    /// Whether this variable is used.
    pub fn has(&self, name: &str) -> bool {
        self.used.iter().any(|used| used.name == name)
    }

    /// Warnings about misspelt names, and about paths with the remains of a settings file.
    pub fn doubts(&self) -> Vec<String> {
        let odd = self.used.iter().filter(|it| it.kind == EnvVariableKind::Path);
        let odd = odd.filter(|it| cleaned(&it.value) != it.value).map(
            |UsedEnvVariable { name, value, .. }| {
                format!(
                    "{name} is the path {value:?}, including its quotes, comment or white space; \
                 write {name}={} if that is not intended",
                    cleaned(value)
                )
            },
        );
        self.typos.iter().cloned().chain(odd).collect()
    }

    /// Makes an error about a flag's value name the variable that it came from.
    pub fn blame(&self, mut error: clap::Error) -> clap::Error {
        let Some(ContextValue::String(shown)) = error.get(ContextKind::InvalidArg) else {
            return error;
        };
        let flag = shown.split(' ').next().unwrap_or_default();
        let value = error.get(ContextKind::InvalidValue).map(ToString::to_string);
        let is_it =
            |it: &&UsedEnvVariable| it.flag == flag && Some(cleaned(&it.value)) == value.as_deref();
        if let Some(UsedEnvVariable { name, flag, .. }) = self.used.iter().find(is_it) {
            error.insert(ContextKind::InvalidArg, ContextValue::String(format!("{name} ({flag})")));
        }
        error
    }

    /// Names the variables behind the flags and values that a message mentions in its first line.
    pub fn sources(&self, message: &str) -> Option<String> {
        let line = message.lines().next()?;
        let is_meant = |used: &&UsedEnvVariable| {
            let value = cleaned(&used.value);
            let is_distinctive =
                used.kind != EnvVariableKind::Setting && value.len() >= VALUE_BYTES_MIN;
            // A node's name is a directory in the path of its socket.
            let is_in_path =
                used.kind == EnvVariableKind::Name && line.contains(&format!("/{value}/"));
            mentions(line, &used.flag) || (is_distinctive && mentions(line, value)) || is_in_path
        };
        let source = |used: &UsedEnvVariable| format!("{} comes from {}", used.flag, used.name);
        let sources: Vec<_> = self.used.iter().filter(is_meant).map(source).collect();
        (!sources.is_empty()).then(|| sources.join(", "))
    }

    fn of(&self, arg: &Arg) -> Option<&UsedEnvVariable> {
        let long = arg.get_long()?;
        self.used.iter().find(|used| used.flag.strip_prefix("--") == Some(long))
    }
}

/// A shorter value would be found in a message by chance.
const VALUE_BYTES_MIN: usize = 3;

impl EnvVariableKind {
    fn of(arg: &Arg) -> Self {
        let parsed = arg.get_value_parser().type_id();
        if parsed == TypeId::of::<PathBuf>() || parsed == TypeId::of::<OsString>() {
            Self::Path
        } else if arg.get_action().takes_values() && arg.get_default_values().is_empty() {
            Self::Name
        } else {
            Self::Setting
        }
    }
}

fn is_given(flag: &str, short: Option<char>, words: &[OsString]) -> bool {
    let mut words = words.iter().take_while(|word| *word != "--").map(|it| it.to_string_lossy());
    words.any(|word| {
        let letter = word.strip_prefix('-').and_then(|letters| letters.chars().next());
        word.split('=').next() == Some(flag) || (short.is_some() && letter == short)
    })
}

/// A value without the carriage return that a shell keeps, the quotes that `docker --env-file`
/// keeps, and the comment that systemd keeps.
fn cleaned(value: &str) -> &str {
    let comment = [" #", "\t#"].iter().filter_map(|mark| value.find(mark)).min();
    let comment = comment.filter(|at| !value[*at..].trim_end().contains('\n'));
    let value = value[..comment.unwrap_or(value.len())].trim();
    let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

/// Whether a line has this text, and not only as the end of a path or a part of a word.
fn mentions(line: &str, text: &str) -> bool {
    let joins = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    line.match_indices(text).any(|(at, _)| {
        !line[..at].ends_with(|c| joins(c) || c == '/')
            && !line[at + text.len()..].starts_with(joins)
    })
}

#[cfg(test)]
mod tests;
