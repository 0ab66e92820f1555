//! Converts keys to environment variables, for `exec` and `export --format env`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args as ClapArgs;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};

use crate::error::CliError;
use crate::formats::excerpt;

/// The variables that a key may set only with `--allow`, because they would let the key's writer
/// choose what code a program loads, even if it is not interactive. A trailing `*` matches any
/// suffix. The variables of ld.so(8) are listed by name, since applications use `LD_` too.
const PROTECTED: &str = "PATH HOME SHELL IFS CDPATH SHELLOPTS BASHOPTS BASH_* PS4 ZDOTDIR \
    LESSOPEN LD_ASSUME_KERNEL LD_AUDIT* LD_BIND_* LD_DEBUG* LD_DYNAMIC_WEAK LD_HWCAP_MASK \
    LD_LIBRARY_* LD_ORIGIN_PATH LD_PRELOAD* LD_PROFILE* LD_RUN_PATH LD_TRACE_* GCONV_PATH \
    GLIBC_TUNABLES LOCPATH NLSPATH OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES XDG_CONFIG_* \
    PYTHONPATH PYTHONHOME PYTHONUSERBASE PYTHONWARNINGS PERL5* PERLLIB RUBYLIB RUBYOPT LUA_INIT* \
    LUA_PATH* LUA_CPATH* PHPRC NODE_OPTIONS NODE_PATH CLASSPATH JAVA_TOOL_OPTIONS \
    JDK_JAVA_OPTIONS _JAVA_OPTIONS DOTNET_STARTUP_HOOKS GIT_SSH GIT_SSH_COMMAND GIT_CONFIG* \
    GIT_EXEC_PATH GIT_ASKPASS SSH_ASKPASS DISTDB_*";

/// The further variables that need `--allow` in a .env file. An interactive shell may read that
/// file, and pass its variables on to any program.
const PROTECTED_IN_FILE: &str =
    "ENV PS0 PS1 PS2 PROMPT_COMMAND EDITOR VISUAL PAGER PYTHONSTARTUP LD_* LUA_* GIT_SSH*";

/// Variables whose values bash, dash or zsh evaluate as arithmetic, even if they are quoted. That
/// can run a command: `RANDOM='a[$(cmd)]'` runs `cmd`. So does `RANDOM=x` if the variable `x` holds
/// that text.
const ARITHMETIC: &str = "COLUMNS EGID ERRNO EUID FUNCNEST GID HISTCMD HISTSIZE KEYTIMEOUT LINES \
    LISTMAX LOGCHECK MAILCHECK OPTIND RANDOM SAVEHIST SECONDS SHLVL SRANDOM TRY_BLOCK_ERROR \
    TRY_BLOCK_INTERRUPT UID ZLE_RPROMPT_INDENT";

/// Variables that zsh evaluates as arithmetic when it uses them, rather than when it reads the .env
/// file. That evaluation can run a command.
///
/// Ordinary programs use these names too, so a harmless value such as `PERIOD=daily` is exported.
/// But if the file also defines a variable `daily`, zsh would evaluate that as well. `PERIOD` is
/// then refused.
const ARITHMETIC_LATER: &str = "BAUD DIRSTACKSIZE MENUSCROLL PERIOD REPORTMEMORY REPORTTIME TMOUT";

/// Variables that an interactive shell expands when it shows a prompt or message. A value such as
/// `$(cmd)` could run a command, so it is refused for a .env file.
const EXPANDED: &str = "MAILPATH mailpath PROMPT PROMPT2 PROMPT3 PROMPT4 PROMPT_EOL_MARK prompt \
    PS3 RPROMPT RPROMPT2 RPS1 RPS2 SPROMPT";

/// The longest `NAME=VALUE` that Linux allows in a process's environment.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, ClapArgs)]
pub(crate) struct EnvNamingFlags {
    /// Write the names of variables in upper case
    #[arg(long)]
    upper: bool,
    /// Let a key set this protected variable, such as PATH; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow: Vec<String>,
}

impl EnvNamingFlags {
    /// Converts keys, which must all begin with `prefix`, to variables. Fails if any key can't be a
    /// variable, or if a prefix has no keys, so that no program runs with settings missing.
    pub(crate) fn variables(
        &self,
        prefix: &str,
        values: &BTreeMap<Key, Vec<u8>>,
    ) -> Result<BTreeMap<String, OsString>, CliError> {
        self.variables_except(&[PROTECTED], prefix, values)
    }

    /// Like [`Self::variables`], with the given lists of `protected` names.
    fn variables_except(
        &self,
        protected: &[&str],
        prefix: &str,
        values: &BTreeMap<Key, Vec<u8>>,
    ) -> Result<BTreeMap<String, OsString>, CliError> {
        // An empty key such as `app/` only marks a folder, as in Consul and etcd's version 2.
        let is_marker = |key: &Key, value: &[u8]| key.as_str() == prefix && value.is_empty();
        let mut keys = BTreeMap::new();
        for (key, value) in values.iter().filter(|(key, value)| !is_marker(key, value)) {
            let name = self.name(key, prefix, protected)?;
            check_value(key, &name, value)?;
            if let Some(other) = keys.insert(name.clone(), key) {
                let message = format!("{other} and {key} would both set {name}");
                return Err(Failure::bad_request(message).with_hint("rename one").into());
            }
        }
        if keys.is_empty() && !prefix.is_empty() {
            let message = format!("no key has the prefix {prefix:?}");
            return Err(Failure::new(ErrorCode::NotFound, message).into());
        }
        Ok(keys
            .into_iter()
            .map(|(name, key)| (name, OsString::from_vec(values[key].clone())))
            .collect())
    }

    /// Formats keys as a .env file. Fails as [`Self::variables`] does, and also if a shell could
    /// not read a name, or if a variable could make it run a command and `--allow` omits it.
    pub(crate) fn to_file(
        &self,
        prefix: &str,
        values: &BTreeMap<Key, Vec<u8>>,
    ) -> Result<String, CliError> {
        let variables = &self.variables_except(&[PROTECTED, PROTECTED_IN_FILE], prefix, values)?;
        let names = BTreeSet::from_iter(variables.keys().cloned());
        for (name, value) in variables {
            if name.starts_with(|c: char| c.is_ascii_digit()) {
                let failure =
                    Failure::bad_request(format!("a shell can't set the variable {name}"));
                return Err(failure.with_hint("rename its key, or use distdbctl exec").into());
            }
            if !self.allow.contains(name) && may_run(name, &value.to_string_lossy(), &names) {
                let failure =
                    Failure::bad_request(format!("a shell would evaluate the value of {name}"));
                return Err(failure
                    .with_hint(format!("if you trust it, add --allow {name}"))
                    .into());
            }
        }
        quoted_lines(variables)
    }

    fn name(&self, key: &Key, prefix: &str, protected: &[&str]) -> Result<String, Failure> {
        let rest = key.as_str().strip_prefix(prefix).unwrap_or_default();
        let name = rest.replace(['/', '-', '.'], "_");
        let name = if self.upper { name.to_ascii_uppercase() } else { name };
        let is_valid =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let matches = |pattern: &str| {
            pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
        };
        let is_protected = protected.iter().flat_map(|list| list.split(' ')).any(matches);
        let key = excerpt::key(key.as_str());
        let (why, hint) = if rest.starts_with('/') {
            ("has a slash right after the prefix".to_owned(), "add it to the prefix".to_owned())
        } else if !is_valid {
            ("gives no valid name for a variable".to_owned(), "rename or move it".to_owned())
        } else if is_protected && !self.allow.contains(&name) {
            (
                format!("would set {name}, which is protected"),
                format!("move it, or add --allow {name}"),
            )
        } else {
            return Ok(name);
        };
        Err(Failure::bad_request(format!("{key} {why}")).with_hint(hint))
    }
}

fn check_value(key: &Key, name: &str, value: &[u8]) -> Result<(), Failure> {
    if value.contains(&0) {
        return Err(Failure::bad_request(format!(
            "{key} has a NUL byte, which no variable can hold"
        )));
    }
    if name.len() + 1 + value.len() > VARIABLE_BYTES_MAX {
        let message =
            format!("{key} exceeds the limit of {VARIABLE_BYTES_MAX} bytes for a variable");
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    Ok(())
}

fn may_run(name: &str, value: &str, variables: &BTreeSet<String>) -> bool {
    let is_among = |names: &str| names.split(' ').any(|listed| listed == name);
    let is_number = value.chars().all(|c| c.is_ascii_digit() || "+-. ".contains(c));
    let substitutes = ["$(", "${", "$[", "`"].iter().any(|mark| value.contains(mark));
    let mut words = value.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    is_among(ARITHMETIC) && !is_number
        || is_among(ARITHMETIC_LATER) && (substitutes || words.any(|word| variables.contains(word)))
        || is_among(EXPANDED) && substitutes
}

/// Formats variables as `NAME=VALUE` lines, quoted so that a shell and `import` read the same
/// values.
fn quoted_lines(variables: &BTreeMap<String, OsString>) -> Result<String, CliError> {
    let line = |(name, value): (&String, &OsString)| {
        let text = value.to_str().filter(|text| !text.contains('\r')).ok_or_else(|| {
            Failure::bad_request(format!(
                "the value of {name} has a carriage return, or is not UTF-8"
            ))
            .with_hint("a .env file can't hold it; use distdbctl exec")
        })?;
        Ok(if text.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+:,./-".contains(c)) {
            format!("{name}={text}\n")
        } else if !text.contains(['\'', '\\']) {
            format!("{name}='{text}'\n")
        } else {
            let escape = |text: String, c| text.replace(c, &format!("\\{c}"));
            format!("{name}=\"{}\"\n", "\\\"$`".chars().fold(text.to_owned(), escape))
        })
    };
    variables.iter().map(line).collect()
}
