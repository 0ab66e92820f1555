//! `render`: keeps a file up to date with keys.

mod template;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;
use common::key::Key;
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{Get, Moment, Range, Selection};
use common::ops::reply::{self, Header, Item};
use common::ops::request::Request;

use crate::client::Client;
use crate::cmd::changes::{Changes, SELECTIONS_MAX, Woke};
use crate::cmd::job_flags::shell_line;
use crate::cmd::render::template::Template;
use crate::process::child::{self, Runner};
use crate::process::signals;
use crate::term::answer;
use crate::term::arguments::duration;
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::{Code, OwnCode, Problem};
use crate::term::replacement::{Replacement, sync_name, unwritable};

#[derive(Debug, ClapArgs)]
pub(crate) struct Render {
    /// The file with the template
    pub(crate) template: PathBuf,
    /// The file to write
    pub(crate) file: PathBuf,
    /// A shell command to run after the file has changed
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) reload: Option<String>,
    /// Write the file and exit; exit 1 if a key is missing
    #[arg(long)]
    pub(crate) once: bool,
    /// Wait until no key has changed for this long, but at most ten times as long
    #[arg(long, value_name = "DURATION", default_value = "300ms", value_parser = duration)]
    pub(crate) settle: Duration,
}

/// The first and the longest pause before a write or a reload that failed is tried again.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

pub(super) fn render(globals: &Globals, asked: &Render, output: &Output) -> Result<Exit, Problem> {
    child::close_inherited();
    let (template, mode) = load(asked)?;
    let mut changes = Changes::new(globals, template.selections())?;
    let reload = child::shell(asked.reload.as_deref().unwrap_or_default());
    let target = Target { asked, mode, reload: Runner::new(&reload, output.voice())? };
    let text = |changes: &Changes| {
        template.fill(&read(&mut changes.client.another(), &template.selections())?)
    };
    if asked.once {
        return target.update(&text(&changes)?);
    }
    let (signals, file) = (&target.reload.signals, asked.file.display());
    let (mut is_first, mut retry, mut told) = (true, None::<Duration>, None);
    loop {
        let mut woke = changes.wait(retry.map(|pause| Instant::now() + pause), signals, output)?;
        let latest = Instant::now() + asked.settle * 10;
        while !is_first && woke == Woke::Changed && Instant::now() < latest {
            woke =
                changes.wait(Some(latest.min(Instant::now() + asked.settle)), signals, output)?;
        }
        if let Woke::Interrupted(signal) = woke {
            return Ok(signals::die_of(signal));
        }
        let again = Some(retry.take().map_or(RETRY_PAUSES.0, |it| RETRY_PAUSES.1.min(it * 2)));
        let trouble = match text(&changes).and_then(|text| target.update(&text)) {
            Ok(Exit::DONE) => None,
            Ok(exit) => {
                retry = again;
                Some(format!("the reload failed with exit code {}; retrying", exit.code()))
            }
            Err(problem) if problem.code == Code::Node(ErrorCode::NotFound) => {
                retry = again.filter(|_| target.reload_if_due() != Ok(Exit::DONE));
                Some(format!("{problem}; {file} stays as it is"))
            }
            // At the start it is a mistake; later, a full disk.
            Err(problem) if problem.code == Code::Own(OwnCode::Output) && !is_first => {
                retry = again;
                Some(problem.message)
            }
            Err(problem) => {
                changes.bear(problem, output)?;
                continue;
            }
        };
        changes.outage.end();
        if trouble != told {
            output.note(&trouble.clone().unwrap_or(format!("{file} is up to date again")));
        }
        (is_first, told) = (false, trouble);
    }
}

/// The template, and the mode of its file.
fn load(asked: &Render) -> Result<(Template, u32), Problem> {
    let name = asked.template.display();
    let read = File::open(&asked.template)
        .and_then(|file| Ok((common::text::read(&file, u64::MAX)?, file.metadata()?)));
    let (text, file) =
        read.map_err(|error| Problem::new(OwnCode::Input, format!("can't read {name}: {error}")))?;
    if let Ok(old) = asked.file.metadata() {
        if (old.dev(), old.ino()) == (file.dev(), file.ino()) {
            return Err(Problem::usage("FILE is the template itself"));
        }
        if !old.is_file() {
            return Err(unwritable(&asked.file, &"it is not a regular file"));
        }
    }
    let template =
        Template::parse(&text).map_err(|error| Failure::bad_request(format!("{name}, {error}")))?;
    if template.selections().len() > SELECTIONS_MAX {
        let message = format!("{name} names more than {SELECTIONS_MAX} keys and prefixes");
        return Err(Failure::new(ErrorCode::TooLarge, message).into());
    }
    Ok((template, file.mode() & 0o777))
}

/// The keys and their values. Those in raft mode are all of one revision, so the file never shows
/// half of a transaction.
fn read(client: &mut Client, selections: &[Selection]) -> Result<BTreeMap<Key, Vec<u8>>, Problem> {
    let (mut values, mut first) = (BTreeMap::new(), None);
    for selection in selections {
        // Only the answer tells the mode, and only raft mode has old revisions.
        let (revision, mut items) = read_at(client, selection, None)?;
        first = first.or(revision);
        if revision.is_some() && revision != first {
            items = read_at(client, selection, first.map(Moment::Revision))?.1;
        }
        for item in items {
            values.insert(item.key.clone(), answer::of(&item)?);
        }
    }
    Ok(values)
}

/// The items, and their revision if all are in raft mode.
fn read_at(
    client: &mut Client,
    selection: &Selection,
    at: Option<Moment>,
) -> Result<(Option<u64>, Vec<Item>), Problem> {
    let (mut revision, mut items) = (None, Vec::new());
    let mut add = |header: &Header, more: Vec<Item>| {
        revision = revision.or(header.revision.filter(|_| header.mode == Some(Mode::Raft)));
        items.extend(more);
        Ok(())
    };
    match selection.clone() {
        Selection::Key(key) => {
            let get = Request::Get(Get { at, ..Get::new(key) });
            client.pages(get, |header, get: reply::Get| add(header, get.item.into_iter().collect()))
        }
        Selection::Prefix(prefix) => {
            let list = Request::List(Range { prefix, at, ..Range::new() });
            client.pages(list, |header, page: reply::List| add(header, page.items))
        }
    }?;
    Ok((revision, items))
}

/// The file, and the command that makes its reader notice.
struct Target<'a> {
    asked: &'a Render,
    /// For a new file.
    mode: u32,
    reload: Runner<'a>,
}

impl Target<'_> {
    /// Returns the exit code of the reload, if there was one.
    fn update(&self, text: &[u8]) -> Result<Exit, Problem> {
        let path = &self.asked.file;
        if fs::read(path).ok().as_deref() != Some(text) {
            // Hidden, because the reader may take all files of the directory.
            let mut file = Replacement::begin_as(".", path)?;
            file.keep_rights(self.mode)?;
            file.write(text)?;
            let mark = &mark_of(path);
            if self.asked.reload.is_some() && !mark.exists() {
                let made = File::create_new(mark).and_then(|_| sync_name(mark));
                made.map_err(|error| unwritable(mark, &error))?;
            }
            file.finish()?;
        }
        self.reload_if_due()
    }

    fn reload_if_due(&self) -> Result<Exit, Problem> {
        let mark = mark_of(&self.asked.file);
        if self.asked.reload.is_none() || !mark.exists() {
            return Ok(Exit::DONE);
        }
        let exit = self.reload.run(&[], Vec::new())?;
        if exit == Exit::DONE {
            fs::remove_file(&mark).map_err(|error| unwritable(&mark, &error))?;
        }
        Ok(exit)
    }
}

/// The file that exists while a reload is due, so that it is not lost if we are killed.
fn mark_of(path: &Path) -> PathBuf {
    let name = [".".as_ref(), path.file_name().unwrap_or_default(), ".reload".as_ref()];
    path.with_file_name(name.into_iter().collect::<OsString>())
}
