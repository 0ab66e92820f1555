//! Loads the template file of `render`, in the plain language or in Jinja.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::permission::Permission;

use crate::cmd::jobs::render::flags::RenderArgs;
use crate::cmd::jobs::render::plain_template::PlainTemplate;
use crate::connect::change_watcher::SELECTIONS_MAX;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::{CliError, LocalErrorCode};
use crate::output::CliOutputStreams;
use crate::template::JinjaTemplate;
use crate::template::render_error::RenderError;

/// The size limit of a template. It catches a wrong file, or an endless one such as `/dev/zero`.
const TEMPLATE_MIB_MAX: u64 = 64;

/// A template that was read and parsed.
#[derive(Debug)]
pub(super) struct TemplateFile {
    name: String,
    language: TemplateLanguage,
    /// Whether the template is a regular file, which `render` can reload on SIGHUP. A pipe can be
    /// read only once.
    is_file: bool,
}

#[derive(Debug)]
enum TemplateLanguage {
    Plain(PlainTemplate),
    Jinja(JinjaTemplate),
}

impl TemplateFile {
    pub(super) fn load(args: &RenderArgs, output: &CliOutputStreams) -> Result<Self, CliError> {
        let name = args.template.display().to_string();
        let unreadable = |error: io::Error| {
            CliError::new(LocalErrorCode::Input, format!("can't read {name}: {error}"))
        };
        let file = File::open(&args.template).map_err(unreadable)?;
        let own = file.metadata().map_err(unreadable)?;
        let mut limited = file.take((TEMPLATE_MIB_MAX << 20) + 1);
        let text = distdb_input::text::read(&mut limited, u64::MAX);
        if limited.limit() == 0 {
            let message =
                format!("{name} is larger than {TEMPLATE_MIB_MAX} MiB, the limit for a template");
            return Err(Failure::new(ErrorCode::TooLarge, message).into());
        }
        let text = text.map_err(unreadable)?;
        let target = args.file.metadata();
        if own.is_file()
            && target.is_ok_and(|target| (target.dev(), target.ino()) == (own.dev(), own.ino()))
        {
            return Err(CliError::usage("FILE is the template itself"));
        }
        let language = if args.jinja {
            TemplateLanguage::Jinja(JinjaTemplate::parse(&name, text, output)?)
        } else {
            TemplateLanguage::Plain(parse_plain(&name, &text)?)
        };
        Ok(Self { name, language, is_file: own.is_file() })
    }

    /// Reloads the template from its file. On an error, the previous template stays in use.
    pub(super) fn load_again(
        &mut self,
        args: &RenderArgs,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        if !self.is_file {
            let message = format!("can't read {} again: it is not a regular file", self.name);
            return Err(CliError::new(LocalErrorCode::Input, message));
        }
        *self = Self::load(args, output)?;
        Ok(())
    }

    /// Returns the keys and prefixes that the template names. The list is empty for a Jinja
    /// template, whose keys are known only once it is evaluated.
    pub(super) fn selections(&self) -> Vec<Selection> {
        match &self.language {
            TemplateLanguage::Plain(template) => template.selections(),
            TemplateLanguage::Jinja(_) => Vec::new(),
        }
    }

    /// Returns the permissions for all keys that the template spells out, and for `computed`.
    pub(super) fn needs(&self, computed: Option<&Selection>) -> Vec<Permission> {
        let literal = match &self.language {
            TemplateLanguage::Plain(template) => template.selections(),
            TemplateLanguage::Jinja(jinja) => jinja.literal_selections(),
        };
        let selections = BTreeSet::from_iter(computed.into_iter().chain(&literal));
        let needs = selections.into_iter().map(|selection| match selection {
            Selection::Key(key) => Permission::to_read(key.as_str()),
            Selection::Prefix(prefix) => Permission::to_read(prefix),
        });
        needs.collect()
    }

    /// Renders the template, reading its keys through `snapshot`. Returns the text, and `snapshot`,
    /// which then holds those keys.
    pub(super) fn fill(
        &mut self,
        mut snapshot: LazyKeyValueSnapshot,
        node: &NodeName,
    ) -> (Result<Vec<u8>, RenderError>, LazyKeyValueSnapshot) {
        match &mut self.language {
            TemplateLanguage::Plain(template) => {
                (fill_plain(&self.name, template, &mut snapshot), snapshot)
            }
            TemplateLanguage::Jinja(jinja) => jinja.fill(snapshot, node),
        }
    }
}

fn parse_plain(name: &str, text: &[u8]) -> Result<PlainTemplate, CliError> {
    let template = PlainTemplate::parse(text).map_err(|why| refusal(name, &why))?;
    if template.selections().len() > SELECTIONS_MAX {
        let message = format!("{name} names more than {SELECTIONS_MAX} keys and prefixes");
        return Err(Failure::new(ErrorCode::TooLarge, message).into());
    }
    Ok(template)
}

fn fill_plain(
    name: &str,
    template: &mut PlainTemplate,
    snapshot: &mut LazyKeyValueSnapshot,
) -> Result<Vec<u8>, RenderError> {
    let selections = template.selections();
    for selection in &selections {
        if let Selection::Key(key) = selection {
            snapshot.expect(key);
        }
    }
    // Read the prefixes first, so that single keys below them need no request of their own.
    for selection in selections.iter().rev() {
        snapshot.read(selection).map_err(RenderError::Read)?;
    }
    let values = snapshot.values();
    template
        .check_suspect_tags(values)
        .map_err(|why| RenderError::Template(refusal(name, &why)))?;
    template.fill(values).map_err(RenderError::Data)
}

fn refusal(name: &str, why: &str) -> CliError {
    let hint = "for conditions, defaults and more, use --jinja: see distdbctl help render";
    Failure::bad_request(format!("{name}, {why}")).with_hint(hint).into()
}
