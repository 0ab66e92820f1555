//! The `DISTDB_*` environment variables, which are alternatives to flags.

mod typos;

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

/// The `DISTDB_*` environment variables that are in effect: those that are set, and that no flag on
/// the command line overrides.
#[derive(Debug, Clone, Default)]
pub struct Variables {
    used: Vec<UsedEnvVariable>,
    typos: Vec<typos::Typo>,
}

#[derive(Debug, Clone)]
struct UsedEnvVariable {
    name: String,
    /// The flag that the variable stands for, with its leading dashes.
    flag: String,
    value: String,
    kind: EnvVariableKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EnvVariableKind {
    /// The environment variable holds a file path. Its value is used verbatim, because what looks
    /// like quotes or a `#` comment may be part of the path.
    Path,
    /// The environment variable sets a flag that is not a path and has no default, such as
    /// `--node`. If an error message quotes the variable's value, a note names the variable.
    Name,
    /// The environment variable sets a boolean flag, or a flag that has a default value.
    Setting,
}

impl Variables {
    /// Finds the environment variables that are set, and that no flag on the command line `words`
    /// overrides.
    ///
    /// Most variables are declared in `command`. `others` adds those that the program reads without
    /// clap, each as `(variable name, long flag that overrides it)`. Their values are treated as
    /// paths.
    pub fn read(command: &Command, words: &[OsString], others: &[(&str, &str)]) -> Self {
        Self::among(std::env::vars_os(), command, words, others)
    }

    fn among(
        environment: impl Iterator<Item = (OsString, OsString)>,
        command: &Command,
        words: &[OsString],
        others: &[(&str, &str)],
    ) -> Self {
        // Treat an empty variable as unset: scripts and unit files often define empty ones.
        let ours = environment.filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| typos::is_for_distdb(name))?;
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
            let Some((_, value)) = set.iter().find(|(other, _)| other == name) else { continue };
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
        Self {
            used,
            typos: set.iter().filter_map(|name| typos::warning(name, &own, &set)).collect(),
        }
    }

    /// Adjusts how clap reads environment variables for `command`:
    /// - It ignores a variable that is empty or overridden by a flag, so that an unused value can't
    ///   cause an error.
    /// - It gets values without the quotes, trailing comment and white space that an env file can
    ///   leave on them. Paths stay unchanged.
    pub fn apply(&self, command: Command) -> Command {
        command.mut_args(|arg| match self.of(&arg) {
            None => arg.env(None),
            Some(used)
                if used.kind == EnvVariableKind::Path || cleaned(&used.value) == used.value =>
            {
                arg
            }
            Some(used) => {
                // clap would read the raw value from the environment, so give it the cleaned value
                // as the flag's default instead. Leak the string, because clap needs a `'static`
                // one.
                let value: &'static str = cleaned(&used.value).to_owned().leak();
                arg.env(None).required(false).default_value(value)
            }
        })
    }

    /// If the flag `arg` takes its value from an environment variable, returns that variable's
    /// name.
    pub fn name_of(&self, arg: &Arg) -> Option<&str> {
        self.of(arg).map(|used| used.name.as_str())
    }

    /// Returns whether the environment variable `name` takes effect: it is set, and no flag on the
    /// command line overrides it.
    pub fn has(&self, name: &str) -> bool {
        self.used.iter().any(|used| used.name == name)
    }

    /// Returns warnings about likely mistakes in environment variables: a misspelled name, or a
    /// path that includes quotes, a trailing `# comment` or surrounding white space.
    pub fn doubts(&self) -> Vec<String> {
        let odd = self.used.iter().filter(|used| used.kind == EnvVariableKind::Path);
        let odd = odd.filter(|used| cleaned(&used.value) != used.value).map(
            |UsedEnvVariable { name, value, .. }| {
                format!(
                    "{name} is the path {value:?}, including its quotes, comment or white space; \
                 write {name}={} if that is not intended",
                    cleaned(value)
                )
            },
        );
        self.typos.iter().map(|typo| typo.message.clone()).chain(odd).collect()
    }

    /// Describes the first variable whose whole name is a misspelling of a known one.
    pub fn misspelled(&self) -> Option<String> {
        self.typos.iter().find(|typo| typo.is_close).map(|typo| typo.message.clone())
    }

    /// Rewrites clap's error about an invalid value to name the variable, if the value came from
    /// one.
    pub fn blame(&self, mut error: clap::Error) -> clap::Error {
        let Some(ContextValue::String(shown)) = error.get(ContextKind::InvalidArg) else {
            return error;
        };
        let flag = shown.split(' ').next().unwrap_or_default();
        let value = error.get(ContextKind::InvalidValue).map(ToString::to_string);
        let is_source = |used: &&UsedEnvVariable| {
            used.flag == flag && Some(cleaned(&used.value)) == value.as_deref()
        };
        if let Some(UsedEnvVariable { name, flag, .. }) = self.used.iter().find(is_source) {
            error.insert(ContextKind::InvalidArg, ContextValue::String(format!("{name} ({flag})")));
        }
        error
    }

    /// Explains which variables supplied the flags and values that the first line of `message`
    /// mentions, as in "--node comes from DISTDB_NODE". Returns `None` if there are none.
    pub fn sources(&self, message: &str) -> Option<String> {
        let line = message.lines().next()?;
        let is_meant = |used: &&UsedEnvVariable| {
            let value = cleaned(&used.value);
            let is_distinctive =
                used.kind != EnvVariableKind::Setting && value.len() >= VALUE_BYTES_MIN;
            // Also look for the variable's value as a directory in a path. For example, an error
            // about `.../node1/control.sock` concerns `DISTDB_NODE=node1`.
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

/// The minimum length of an environment variable's value for it to be searched for in an error
/// message. A match adds a note such as "--node comes from DISTDB_NODE". Shorter values would match
/// by chance.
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
    let mut words =
        words.iter().take_while(|word| *word != "--").map(|word| word.to_string_lossy());
    words.any(|word| {
        let letter = word.strip_prefix('-').and_then(|letters| letters.chars().next());
        word.split('=').next() == Some(flag) || (short.is_some() && letter == short)
    })
}

/// Strips what different readers of a settings file leave on a value: a shell keeps a carriage
/// return, `docker --env-file` keeps quotes, and systemd keeps a trailing comment.
fn cleaned(value: &str) -> &str {
    let comment = [" #", "\t#"].iter().filter_map(|mark| value.find(mark)).min();
    let comment = comment.filter(|at| !value[*at..].trim_end().contains('\n'));
    let value = value[..comment.unwrap_or(value.len())].trim();
    let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

/// Whether `line` contains `text` as a separate word: not inside another word, and not after a `/`
/// in a path.
fn mentions(line: &str, text: &str) -> bool {
    let joins = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    line.match_indices(text).any(|(at, _)| {
        !line[..at].ends_with(|c| joins(c) || c == '/')
            && !line[at + text.len()..].starts_with(joins)
    })
}

#[cfg(test)]
mod tests;
