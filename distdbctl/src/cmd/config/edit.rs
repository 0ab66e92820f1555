//! `edit`: changes a value in the user's editor.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::reply::{self, Item, Written};
use distdb_protocol::ops::request::Request;
use tempfile::TempDir;

use crate::cmd::printing::items;
use crate::cmd::{prefix_update, ranges};
use crate::connect::client::CliNodeClient;
use crate::connect::pipeline;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::atomic_file::unwritable;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer;
use crate::process::child::{self, ChildCommandRunner};

/// How much of the key goes into the temporary file's name. A file name has at most 255 bytes, and
/// editors add to it for their swap and backup files.
const NAME_BYTES_MAX: usize = 100;

#[derive(Debug, ClapArgs)]
pub(crate) struct EditArgs {
    /// The key; it need not exist
    key: OsString,
}

impl EditArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        Some(vec![Permission::to_change(arguments::key(&self.key).ok()?.as_str())])
    }
}

pub(crate) fn edit(
    globals: &GlobalFlags,
    args: &EditArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let key = arguments::key(&args.key)?;
    let mut client = CliNodeClient::new(globals)?;
    client.declare_needs(args.needs().unwrap_or_default());
    let item = client.call::<reply::Get>(&Request::get(key.clone(), None))?.item;
    let mode = prefix_update::modes(&mut client)?.mode_of(key.as_str());
    if mode != Mode::Raft {
        return Err(prefix_update::needs_raft(key.as_str(), mode));
    }
    // Prepare a new connection for writing the edited value. The connection used for the read might
    // be closed while the editor runs.
    client = client.another();
    let old = item.as_ref().map(answer::of).transpose()?.unwrap_or_default();
    let (mut folder, path) = write_temporary_file(&key, &old)
        .map_err(|error| unwritable(&std::env::temp_dir(), &error))?;
    let editor = editor_command(&path);
    let runner = ChildCommandRunner::new(&editor, output.style())?;
    let mut exit = runner.run_interactively()?;
    // An editor that was stopped may exit with 0, and leave a draft. Ctrl-C is only a key to it.
    if let Some(signal) = runner.signals.ending_without_key().filter(|_| exit == CliExitCode::DONE)
    {
        exit = CliExitCode::of_signal(signal as i32);
    }
    let new = fs::read(&path).map(|new| without_added_newline(new, &old));
    if new.as_ref().is_ok_and(|new| *new == old) {
        output.note("the text is unchanged; nothing was stored");
        return Ok(exit);
    }
    folder.disable_cleanup(true);
    let new = new.map_err(|error| pipeline::unreadable(&error))?;
    let kept = format!("your text is in {}", path.display());
    if exit != CliExitCode::DONE {
        output.note(&format!("the editor failed, so nothing was stored; {kept}"));
        return Ok(exit);
    }
    let written = store(&mut client, &key, item.as_ref(), new).map_err(|error| {
        let is_overtaken = error.is_false_condition();
        let why =
            if is_overtaken { format!("{key} has changed meanwhile") } else { error.to_string() };
        CliError { message: format!("{why}; {kept}"), ..error }
    })?;
    folder.disable_cleanup(false);
    output.answer(&items::written(written))
}

/// Writes `value` to a temporary file for the editor.
///
/// The file is in a private folder, so that other users can't read the editor's swap and backup
/// files either. It is named after the key, so that the editor can detect the syntax.
fn write_temporary_file(key: &Key, value: &[u8]) -> io::Result<(TempDir, PathBuf)> {
    let folder = tempfile::Builder::new()
        .prefix("distdb-edit-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    let name = key
        .as_str()
        .replace(|character: char| !character.is_ascii_alphanumeric() && character != '.', "-");
    let path =
        folder.path().join(format!("key-{}", &name[name.len().saturating_sub(NAME_BYTES_MAX)..]));
    File::options().write(true).create_new(true).mode(0o600).open(&path)?.write_all(value)?;
    Ok((folder, path))
}

/// Returns the command that edits `path`. As in git, `$VISUAL` or `$EDITOR` is a shell command
/// line, such as `code --wait`.
fn editor_command(path: &Path) -> Vec<OsString> {
    let chosen = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = chosen("VISUAL").or_else(|| chosen("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    // Ctrl-C is meant for the editor, and must not kill the shell that runs it.
    let shell = child::shell(&format!("trap : INT QUIT; {editor} \"$@\""));
    shell.into_iter().chain(["sh".into(), path.into()]).collect()
}

/// Removes a final newline that the old value didn't have. Most editors add one, which would change
/// a value such as a password.
fn without_added_newline(mut new: Vec<u8>, old: &[u8]) -> Vec<u8> {
    if !old.ends_with(b"\n") && new.pop_if(|last| *last == b'\n').is_some() && !old.ends_with(b"\r")
    {
        new.pop_if(|last| *last == b'\r');
    }
    new
}

fn store(
    client: &mut CliNodeClient,
    key: &Key,
    old: Option<&Item>,
    new: Vec<u8>,
) -> Result<Written, CliError> {
    let if_revision = Some(old.map_or(0, |item| item.mod_revision));
    let conditions = Conditions { if_revision, ..Conditions::default() };
    let lease = old.and_then(|item| item.lease);
    let put = Put { conditions, lease, ..Put::new(key.clone(), operands::checked_value(new)?) };
    ranges::put_with_lease(client, put, None)
}
