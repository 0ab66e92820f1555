//! The output file of `render`, and the `--check` and `--reload` commands that run when it changes.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::cmd::jobs::render::flags::RenderArgs;
use crate::cmd::jobs::render::hooks::{NewerContentProbe, RenderHooks};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::atomic_file::destination::WriteDestinationKind;
use crate::files::atomic_file::permissions::{FileOwner, FilePermissions};
use crate::files::atomic_file::{AtomicFile, sync_name, unwritable};
use crate::files::inherited;
use crate::output::CliOutputStreams;

/// The mode of a new file without `--mode`. Only its owner may read it, as it may hold passwords.
const NEW_FILE_MODE: u32 = 0o600;

/// The destination of `render`: its FILE argument.
#[derive(Debug)]
pub(super) struct RenderOutputFile<'a> {
    args: &'a RenderArgs,
    kind: RenderOutputFileKind,
    /// The last rendered text that passed the user's `--check` command and was written to the
    /// output.
    written: Option<Vec<u8>>,
    /// The last known owner and mode of the output file. If someone deletes the file, `render`
    /// recreates it with these.
    seen: FilePermissions,
    /// Whether the user's `--reload` command has to start again: it has failed, or new text was
    /// written since it last started. For a regular file, [`reload_marker`] also says that.
    is_reload_due: bool,
    /// Whether the last run of the user's `--reload` command removed the output file, for example
    /// by moving it elsewhere.
    was_removed_by_reload: bool,
    /// Whether the last attempt to recreate the deleted file failed, so that its error is printed
    /// only once.
    has_restore_failed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RenderOutputFileKind {
    File,
    Stdout,
    /// Another open descriptor, such as `/dev/fd/3`.
    Stream,
}

impl<'a> RenderOutputFile<'a> {
    /// Prepares the output of `render`. Also closes the extra file descriptors that distdbctl has
    /// inherited, unless the output is a stream such as `/dev/fd/3`.
    pub(super) fn new(args: &'a RenderArgs) -> Result<Self, CliError> {
        let path = &args.file;
        let destination = if path == Path::new("-") {
            Ok(WriteDestinationKind::Stdout)
        } else {
            WriteDestinationKind::of(path)
        };
        let kind = match destination.map_err(|error| unwritable(path, &error))? {
            WriteDestinationKind::File(_) => RenderOutputFileKind::File,
            WriteDestinationKind::Stdout => RenderOutputFileKind::Stdout,
            WriteDestinationKind::Stderr | WriteDestinationKind::Descriptor => {
                RenderOutputFileKind::Stream
            }
            WriteDestinationKind::Special => {
                return Err(unwritable(path, &"it is not a regular file"));
            }
        };
        if kind != RenderOutputFileKind::File && args.rights() != FilePermissions::default() {
            return Err(CliError::usage("--mode and --owner need a regular file as FILE"));
        }
        if kind != RenderOutputFileKind::Stream {
            inherited::close_all();
        }
        Ok(Self {
            args,
            kind,
            written: None,
            seen: args.rights(),
            is_reload_due: false,
            was_removed_by_reload: false,
            has_restore_failed: false,
        })
    }

    /// Returns the name of the output for use in messages.
    pub(super) fn name(&self) -> String {
        match self.kind {
            RenderOutputFileKind::Stdout => "the output".to_owned(),
            RenderOutputFileKind::File | RenderOutputFileKind::Stream => {
                self.args.file.display().to_string()
            }
        }
    }

    /// Writes the rendered `text` to the output, unless that is up to date or the user's `--check`
    /// command rejects the text. Returns the exit code of that command, or success if it did not
    /// run.
    pub(super) fn update(
        &mut self,
        text: &[u8],
        hooks: &mut RenderHooks<'_>,
        is_newer_waiting: NewerContentProbe<'_>,
        output: &mut CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        let verdict = match self.kind {
            RenderOutputFileKind::File => self.replace(text, hooks, is_newer_waiting)?,
            RenderOutputFileKind::Stdout | RenderOutputFileKind::Stream => {
                self.print(text, hooks, is_newer_waiting, output)?
            }
        };
        if verdict == CliExitCode::DONE {
            self.written = Some(text.to_vec());
            self.is_missing();
        }
        Ok(verdict)
    }

    /// Recreates a deleted output file with its last text, without contacting a node. Returns
    /// whether the user's `--reload` command has to run.
    ///
    /// If that command itself moved the file away, this returns `false`, so that recreating and
    /// reloading don't repeat for ever.
    pub(super) fn restore(&mut self, output: &CliOutputStreams) -> bool {
        let (true, Some(text)) = (self.is_missing(), &self.written) else { return false };
        let needs_reload = !self.was_removed_by_reload;
        let prepared = self.prepare(text);
        let outcome =
            prepared.and_then(|file| if needs_reload { self.install(file) } else { file.finish() });
        match &outcome {
            Ok(()) if needs_reload => {
                output.note(&format!("{} was deleted; writing it again", self.name()));
            }
            Ok(()) => self.was_removed_by_reload = false,
            Err(_) if self.has_restore_failed => {}
            Err(error) => output.note(&error.message),
        }
        self.has_restore_failed = outcome.is_err();
        outcome.is_ok() && needs_reload
    }

    /// Whether the output file was deleted. If it exists, this also remembers its owner and mode.
    fn is_missing(&mut self) -> bool {
        match (self.kind, self.args.file.metadata()) {
            (RenderOutputFileKind::File, Ok(metadata)) => {
                let owner = FileOwner { uid: Some(metadata.uid()), gid: Some(metadata.gid()) };
                self.seen = FilePermissions { mode: Some(metadata.mode() & 0o7777), owner };
                false
            }
            (RenderOutputFileKind::File, Err(error)) => error.kind() == ErrorKind::NotFound,
            (RenderOutputFileKind::Stdout | RenderOutputFileKind::Stream, _) => false,
        }
    }

    /// Runs the `--reload` command until the text that was written last has had its reload. Returns
    /// the last exit code; success also if none ran, or if it still runs once
    /// `is_newer_waiting`.
    pub(super) fn reload_if_due(
        &mut self,
        hooks: &mut RenderHooks<'_>,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        let Some(line) = &self.args.reload else { return Ok(CliExitCode::DONE) };
        let mark =
            (self.kind == RenderOutputFileKind::File).then(|| reload_marker(&self.args.file));
        let exit = loop {
            if !hooks.is_reloading() {
                if !self.is_reload_due && !mark.as_deref().is_some_and(Path::exists) {
                    return Ok(CliExitCode::DONE);
                }
                hooks.start_reload(line, &self.args.file)?;
                self.is_reload_due = false;
            }
            let Some(exit) = hooks.await_reload(is_newer_waiting) else {
                return Ok(CliExitCode::DONE);
            };
            if !self.is_reload_due || hooks.runner.signals.ending().is_some() {
                break exit;
            }
            // The reload may have moved the newer file away.
            if let (true, Some(text)) = (self.is_missing(), &self.written) {
                self.prepare(text)?.finish()?;
            }
        };
        self.is_reload_due = exit != CliExitCode::DONE || hooks.runner.signals.ending().is_some();
        self.was_removed_by_reload = self.is_missing();
        // After a successful reload, delete the marker file that says "a reload is pending". It may
        // be gone already, for example if the reload command has emptied the directory.
        if let Some(mark) = mark.filter(|_| !self.is_reload_due)
            && let Err(error) = fs::remove_file(&mark)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(unwritable(&mark, &error));
        }
        Ok(exit)
    }

    /// Replaces the output file with `text` if the user's `--check` command accepts it. Does
    /// nothing if the file already has this text and the requested permissions. Returns the exit
    /// code of `--check`, or success if it did not run.
    fn replace(
        &mut self,
        text: &[u8],
        hooks: &mut RenderHooks<'_>,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        let path = &self.args.file;
        let fits = path
            .metadata()
            .is_ok_and(|metadata| metadata.is_file() && self.args.rights().hold(&metadata));
        if fits && fs::read(path).is_ok_and(|old| old == text) {
            return Ok(CliExitCode::DONE);
        }
        let mut file = self.prepare(text)?;
        let verdict = self.check(&mut file, hooks, is_newer_waiting)?;
        if verdict == CliExitCode::DONE {
            self.install(file)?;
        }
        Ok(verdict)
    }

    /// Writes `text` to the stream if it is new and `--check` accepts it. Returns the check's exit
    /// code.
    fn print(
        &mut self,
        text: &[u8],
        hooks: &mut RenderHooks<'_>,
        is_newer_waiting: NewerContentProbe<'_>,
        output: &mut CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        if self.written.as_deref() == Some(text) {
            return Ok(CliExitCode::DONE);
        }
        if self.args.check.is_some() {
            let name = format!("distdbctl-{:016x}", rand::random::<u64>());
            let mut copy = AtomicFile::begin(&std::env::temp_dir().join(name))?;
            copy.write(text)?;
            let verdict = self.check(&mut copy, hooks, is_newer_waiting)?;
            if verdict != CliExitCode::DONE {
                return Ok(verdict);
            }
        }
        if self.kind == RenderOutputFileKind::Stdout {
            output.bytes(text).and_then(|()| output.flush())?;
        } else {
            AtomicFile::begin(&self.args.file)?.write(text)?;
        }
        self.is_reload_due = true;
        Ok(CliExitCode::DONE)
    }

    /// Writes `text` to a temporary file in the output file's directory, with its final
    /// permissions.
    fn prepare(&self, text: &[u8]) -> Result<AtomicFile, CliError> {
        // Start the temporary file's name with a dot. The program that uses the output may load
        // every visible file in the directory.
        let mut file = AtomicFile::begin_as(".", &self.args.file)?;
        // Write before setting the permissions, because a write may clear the setuid bit.
        file.write(text)?;
        let is_there = self.args.file.exists();
        file.keep_rights(if is_there { self.args.rights() } else { self.seen }, NEW_FILE_MODE)?;
        Ok(file)
    }

    fn check(
        &self,
        new: &mut AtomicFile,
        hooks: &mut RenderHooks<'_>,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        let Some(line) = &self.args.check else { return Ok(CliExitCode::DONE) };
        let RenderArgs { template, file, .. } = self.args;
        let endings = ["j2", "jinja", "jinja2", "tmpl", "tpl", "template", "hbs", "in"];
        let has_ending =
            template.extension().is_some_and(|its| endings.iter().any(|ending| its == *ending));
        let name = match self.kind {
            RenderOutputFileKind::File => file.file_name(),
            RenderOutputFileKind::Stdout | RenderOutputFileKind::Stream if has_ending => {
                template.file_stem()
            }
            RenderOutputFileKind::Stdout | RenderOutputFileKind::Stream => template.file_name(),
        };
        let path = new.end_name_in(name.unwrap_or_default())?;
        hooks.check(line, path, is_newer_waiting)
    }

    fn install(&mut self, file: AtomicFile) -> Result<(), CliError> {
        let mark = &reload_marker(&self.args.file);
        if self.args.reload.is_some() && !mark.exists() {
            let made = File::create_new(mark).and_then(|_| sync_name(mark));
            made.map_err(|error| unwritable(mark, &error))?;
        }
        self.is_reload_due = true;
        file.finish_or_overwrite(self.args.rights())
    }
}

/// Returns the path of the marker file `.NAME.reload` next to the output file. It exists while the
/// `--reload` command has yet to succeed, so that the reload still happens if `render` is killed
/// and restarted.
fn reload_marker(path: &Path) -> PathBuf {
    let name = [".".as_ref(), path.file_name().unwrap_or_default(), ".reload".as_ref()];
    path.with_file_name(name.into_iter().collect::<OsString>())
}
