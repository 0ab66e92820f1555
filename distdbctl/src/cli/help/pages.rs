//! The pages of the manual, which `help`, `--help` and `man` all show.
//!
//! Texts and examples are the files in `distdbctl/manual`. Synopses and flags come from the
//! definition of the command line.

use clap::{Command, CommandFactory};

use crate::cli::args::{CliArgs, translation};
use crate::output::manual::markdown::{self, MarkdownBlock};
use crate::output::manual::{ManualPage, topic, usage};

macro_rules! files {
    ($($name:literal),*) => { [$(include_str!(concat!("../../../manual/", $name, ".md"))),*] };
}

/// The Markdown texts of the manual's guides, that is, of the pages that are not about one command.
/// Each starts with the title `# NAME(SECTION): SUMMARY`.
const TOPICS: [&str; 33] = files![
    "tutorial",
    "distdb",
    "distdbctl",
    "distdbd",
    "cluster",
    "production",
    "monitoring",
    "peers",
    "storage",
    "configuration",
    "rollouts",
    "scripts",
    "processes",
    "security",
    "agents",
    "voters",
    "deploy",
    "trouble",
    "restore",
    "recover",
    "upgrading",
    "upgrading-early",
    "values",
    "times",
    "limits",
    "binary",
    "glossary",
    "jinja",
    "protocol",
    "dns",
    "etcd",
    "etcd-auth",
    "etcdctl"
];

/// The pages about commands. Each file covers a group of commands, with a section `## COMMAND` for
/// each.
const GROUPS: [&str; 8] = files![
    "commands/keys",
    "commands/watch",
    "commands/coordinate",
    "commands/jobs",
    "commands/look",
    "commands/operate",
    "commands/measure",
    "commands/help"
];

/// The common commands, which `distdbctl -h` lists.
const COMMON_COMMANDS: [&str; 17] = [
    "put", "get", "delete", "list", "watch", "wait", "lock", "once", "queue", "register", "render",
    "status", "explain", "member", "apply", "exec", "backup",
];

/// How many of the [`COMMON_COMMANDS`] are listed when `distdbctl` runs without arguments. With
/// this many, that help fits on a screen of 24 lines.
const COMMANDS_PER_SCREEN: usize = 14;

/// `distdbctl --help` shows the man page distdbctl(1) without these sections, so that the lists of
/// commands and flags are easy to find.
const SECTIONS_NOT_IN_INDEX: [&str; 5] =
    ["Choosing a node", "Values", "Times", "Running as a service", "See also"];

/// Returns all pages of the manual: first the topics, then the commands.
pub(crate) fn pages() -> Vec<ManualPage> {
    let root = definition();
    let topics = TOPICS.iter().map(|file| {
        let (name, section, summary, text) = title(file);
        let mut blocks = markdown::parse(text, &|part| included_blocks(&root, part));
        blocks.extend(see_also(text));
        ManualPage { name: name.to_owned(), section, summary: summary.to_owned(), blocks }
    });
    let commands = GROUPS.iter().flat_map(|file| group(&root, file).1);
    topics.chain(commands.map(|(command, text)| command_page(command, text))).collect()
}

/// Returns the page that `distdbctl --help` shows: commands, guides, global flags and exit codes.
pub(crate) fn index() -> ManualPage {
    let mut index = page("distdbctl").expect("distdbctl has a page");
    let mut is_shown = true;
    index.blocks.retain(|block| {
        if let MarkdownBlock::Heading(title) = block {
            is_shown = !SECTIONS_NOT_IN_INDEX.contains(&title.as_str());
        }
        is_shown
    });
    let more =
        "`distdbctl help distdbctl` is the full page. It also explains how a node is chosen.";
    index.blocks.push(MarkdownBlock::heading("More"));
    index.blocks.push(MarkdownBlock::Paragraph(more.to_owned()));
    index
}

/// For `help WORD` with a task such as "rotate", returns only the manual's section about that task.
/// The section would be hard to find in the middle of its long page.
fn task_section(word: &str) -> Option<ManualPage> {
    let (topic, heading) = match word {
        "rotate" | "rotation" => ("cluster", "Adding and rotating secrets"),
        "move" | "moving" | "migration" | "migrating" => {
            ("cluster", "Moving the cluster to new machines")
        }
        "password" | "passwords" | "secrets" | "credentials" => {
            ("security", "A password for one service")
        }
        "who" | "blame" | "author" | "changed" | "audit" => {
            ("security", "Finding out who changed a key")
        }
        "rollback" => ("upgrading", "Downgrading"),
        _ => return None,
    };
    let mut section = page(topic)?;
    let mut is_shown = false;
    section.blocks.retain(|block| {
        if let MarkdownBlock::Heading(title) = block {
            is_shown = title == heading;
        }
        is_shown
    });
    assert!(!section.blocks.is_empty(), "the page {topic} has the section {heading:?}");
    let more = format!("`distdbctl help {topic}` is the full page.");
    section.blocks.extend([MarkdownBlock::heading("More"), MarkdownBlock::Paragraph(more)]);
    Some(section)
}

/// Finds the manual page that `help WORD` shows. `word` may name a guide, a command, a synonym of
/// either, or a task such as "rotate".
pub(crate) fn page(word: &str) -> Option<ManualPage> {
    if let Some(section) = task_section(word) {
        return Some(section);
    }
    let root = definition();
    let word = match word.split_once('(').map_or(word, |(name, _section)| name) {
        "modes" => "distdb",
        "upgrades" | "downgrade" => "upgrading",
        "permission" | "permissions" | "auditing" => "security",
        "signals" | "stopping" => "processes",
        "maintenance" => "dns",
        "duration" | "durations" | "size" | "sizes" => "values",
        "time" | "date" | "dates" => "times",
        "config" | "undo" => "configuration",
        "templates" => "jinja",
        "zones" => "voters",
        "checklist" => "production",
        "alerts" => "monitoring",
        "network" => "peers",
        "disks" => "storage",
        "recovery" => "recover",
        "troubleshooting" => "trouble",
        "exit-codes" => "scripts",
        code if code.parse::<u8>().is_ok() => "scripts",
        "consul" => translation::TOPIC,
        // `help restore` must show distdb's own guide to restoring. `restore` is also a command of
        // other tools, so the next arm would show the guide for etcdctl users instead.
        "restore" => "restore",
        name if translation::is_known(name) && root.find_subcommand(name).is_none() => {
            translation::TOPIC
        }
        name => name,
    };
    let word = root.find_subcommand(word).map_or(word, Command::get_name);
    pages().into_iter().find(|page| page.topic() == word || page.name == word)
}

/// Returns the name of the guide to recommend when `help WORD` finds no page. A guide with `word`
/// in its summary is preferred; otherwise, the guide that uses `word` most often.
pub(crate) fn guide_to(word: &str) -> Option<String> {
    let uses = |text: &str| {
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        words.filter(|used| !used.is_empty() && used.eq_ignore_ascii_case(word)).count()
    };
    let guides = TOPICS.into_iter().filter(|file| uses(file) > 0).map(title);
    let (name, ..) = guides.max_by_key(|(_, _, summary, text)| (uses(summary), uses(text)))?;
    Some(page(name)?.topic().to_owned())
}

/// Returns the text of `-h` for the subcommand at `path`, such as `["member", "invite"]`.
pub(crate) fn short(path: &[String]) -> Vec<MarkdownBlock> {
    short_with(path, &COMMON_COMMANDS)
}

/// Returns the one-screen help that is shown when `distdbctl` is run without arguments.
pub(crate) fn overview() -> Vec<MarkdownBlock> {
    short_with(&[], &COMMON_COMMANDS[..COMMANDS_PER_SCREEN])
}

fn short_with(path: &[String], common: &[&str]) -> Vec<MarkdownBlock> {
    let root = definition();
    let command = path.iter().fold(&root, |at, name| at.find_subcommand(name).unwrap_or(at));
    let mut blocks = vec![MarkdownBlock::heading("Usage"), usage::synopsis(command)];
    let more = if let Some(name) = path.first() {
        blocks.push(MarkdownBlock::Paragraph(usage::about(command)));
        blocks.push(MarkdownBlock::List(command.get_subcommands().map(usage::summary).collect()));
        blocks.push(usage::arguments(command, false));
        format!("`distdbctl help {name}` has details and examples.")
    } else {
        let commands = common.iter().filter_map(|name| root.find_subcommand(name));
        let commands = MarkdownBlock::List(commands.map(usage::summary).collect());
        blocks.extend([MarkdownBlock::heading("Common commands"), commands]);
        "`distdbctl --help` lists all commands, the global flags and the guides. \
         `distdbctl help COMMAND` describes one command."
            .to_owned()
    };
    blocks.extend([MarkdownBlock::heading("More"), MarkdownBlock::Paragraph(more)]);
    blocks
}

fn definition() -> Command {
    let mut root = CliArgs::command();
    root.build();
    root
}

/// Splits the file of a topic into its name, man section, summary and text.
fn title(file: &str) -> (&str, &str, &str, &str) {
    let parts = || {
        let (name, rest) = file.strip_prefix("# ")?.split_once('(')?;
        let (section, rest) = rest.split_once("): ")?;
        rest.split_once('\n').map(|(summary, text)| (name, section, summary, text))
    };
    parts().expect("a topic begins with its title")
}

/// Builds a "See also" section from the topics that `text` links to. It is needed because a
/// terminal or a man page shows only the text of a link, not its target.
fn see_also(text: &str) -> Vec<MarkdownBlock> {
    let is_linked = |name: &str| text.contains(&format!("]({}.md", topic(name)));
    let linked = TOPICS.into_iter().map(title).filter(|(name, ..)| is_linked(name));
    let names: Vec<_> = linked.map(|(name, section, ..)| format!("`{name}({section})`")).collect();
    if names.is_empty() {
        return Vec::new();
    }
    vec![MarkdownBlock::heading("See also"), MarkdownBlock::Paragraph(names.join(", "))]
}

/// Expands an include in the manual's Markdown. An include is a paragraph that consists only of a
/// link; `part` is the link's target. Returns the blocks that replace the paragraph, or `None` to
/// keep the link.
fn included_blocks(root: &Command, part: &str) -> Option<Vec<MarkdownBlock>> {
    let [file] = match part {
        "generated/exit-codes.md" => files!["generated/exit-codes"],
        "generated/distdbd-flags.md" => files!["generated/distdbd-flags"],
        "generated/operations.md" => files!["generated/operations"],
        "generated/permissions.md" => files!["generated/permissions"],
        "values.md" => return Some(as_section(files!["values"])),
        "times.md" => return Some(as_section(files!["times"])),
        "commands" => return Some(groups(root)),
        "generated/distdbctl-flags.md#global-flags" => {
            return Some(vec![usage::common_flags(root)]);
        }
        _ => return None,
    };
    Some(markdown::parse(file, &|_| None))
}

/// Converts a topic's page into a section of another page: drops its first heading, and demotes the
/// other headings by one level.
fn as_section([file]: [&str; 1]) -> Vec<MarkdownBlock> {
    let (.., text) = title(file);
    let blocks = markdown::parse(&text.replace("\n## ", "\n### "), &|_| None);
    blocks.into_iter().skip(1).collect()
}

/// Parses one of the [`GROUPS`], the manual's Markdown files about commands. Returns the file's
/// title and, for each `## COMMAND` section, the command's clap definition and the section's text.
fn group<'a>(root: &'a Command, file: &'a str) -> (&'a str, Vec<(&'a Command, &'a str)>) {
    let mut sections = file.split("\n## ");
    let title = sections.next().and_then(|head| head.lines().next()?.strip_prefix("# "));
    let commands = sections.map(|section| {
        let (name, text) = section.split_once('\n').unwrap_or((section, ""));
        (root.find_subcommand(name).expect("each section is about a command"), text)
    });
    (title.expect("a group begins with its title"), commands.collect())
}

fn groups(root: &Command) -> Vec<MarkdownBlock> {
    let blocks = GROUPS.iter().map(|file| group(root, file)).flat_map(|(title, commands)| {
        let rows = commands.into_iter().map(|(command, _)| usage::summary(command));
        [MarkdownBlock::heading(title), MarkdownBlock::List(rows.collect())]
    });
    blocks.collect()
}

fn command_page(command: &Command, text: &str) -> ManualPage {
    let mut blocks = vec![MarkdownBlock::heading("Synopsis"), usage::synopsis(command)];
    blocks.push(MarkdownBlock::heading("Description"));
    blocks.extend(markdown::parse(&text.replace("\n### ", "\n## "), &|_| None));
    blocks.extend([MarkdownBlock::heading("Options"), usage::arguments(command, true)]);
    let common = "For `--node`, `--timeout`, `--output` and the other global flags, see \
                  `distdbctl --help`.";
    blocks.push(MarkdownBlock::Paragraph(common.to_owned()));
    for inner in command.get_subcommands() {
        blocks.push(MarkdownBlock::Subheading(format!(
            "{} {}",
            command.get_name(),
            inner.get_name()
        )));
        blocks
            .extend([MarkdownBlock::Paragraph(usage::about(inner)), usage::arguments(inner, true)]);
    }
    let name = format!("distdbctl-{}", command.get_name());
    ManualPage { name, section: "1", summary: usage::about(command), blocks }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::manual::render;

    #[test]
    fn each_command_has_one_page_with_an_example() {
        let pages = pages();
        for command in definition().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let its: Vec<_> = pages.iter().filter(|page| page.topic() == name).collect();
            assert_eq!(its.len(), 1, "{name}");
            assert!(
                its[0].blocks.iter().any(|block| matches!(block, MarkdownBlock::Code(_))),
                "{name}"
            );
        }
    }

    #[test]
    fn generated_flags_are_up_to_date() {
        let root = definition();
        let mut page = "<!-- `make manual` writes this from distdbctl's command line. -->\n\n\
                        # The flags of distdbctl\n\n## Global flags\n"
            .to_owned();
        page += &table(usage::common_flags(&root));
        for (title, commands) in GROUPS.iter().map(|file| group(&root, file)) {
            page += &format!("\n## {title}\n");
            for (command, _) in commands {
                describe(command, &mut page);
            }
        }
        expect_test::expect_file!["../../../manual/generated/distdbctl-flags.md"].assert_eq(&page);
    }

    #[test]
    fn no_line_of_a_page_passes_the_width() {
        for (page, width) in pages().iter().flat_map(|page| [(page, 80), (page, 93), (page, 200)]) {
            let text = render::TerminalLayout { width, is_styled: false }.page(page);
            let long = text.lines().find(|line| line.chars().count() > width);
            assert_eq!(long, None, "{} at {width} columns", page.name);
        }
    }

    #[test]
    fn a_page_is_found_by_each_of_its_names() {
        for word in ["delete", "del", "distdbctl-delete", "distdbctl-delete(1)"] {
            assert_eq!(page(word).expect(word).name, "distdbctl-delete");
        }
        assert_eq!(page("trouble").expect("a topic").name, "distdb-trouble");
        for topic in ["tutorial", "recover", "restore", "upgrading", "limits", "glossary"] {
            assert_eq!(page(topic).expect(topic).name, format!("distdb-{topic}"));
        }
        assert!(page("rain").is_none());
    }

    #[test]
    fn the_table_of_limits_agrees_with_the_code() {
        use distdb_protocol::sizes::{KEY_BYTES_MAX, LINE_BYTES_MAX, RAFT_VALUE_BYTES_MAX};

        let [text] = files!["limits"];
        let text = text.replace(',', "");
        for row in [
            format!("| key | 1 to {KEY_BYTES_MAX} bytes"),
            format!("| value | {} MiB", (RAFT_VALUE_BYTES_MAX >> 10) as f64 / 1_024.0),
            format!("| protocol line or frame | {} MiB", LINE_BYTES_MAX >> 20),
            format!("| open requests | {} ", distdb_protocol::ops::OUTSTANDING_MAX),
            format!("| access rules | {} ", distdb_protocol::access::RULES_MAX),
            format!("| prefixes with a mode | {} ", distdb_protocol::modes::MODES_MAX),
        ] {
            assert!(text.contains(&row), "{row}");
        }
    }

    fn describe(command: &Command, page: &mut String) {
        let name = command.get_bin_name().expect("the definition is built");
        *page += &format!("\n### {name}\n\n{}.\n", usage::about(command));
        *page += &table(usage::arguments(command, true));
        for inner in command.get_subcommands().filter(|command| !command.is_hide_set()) {
            describe(inner, page);
        }
    }

    fn table(list: MarkdownBlock) -> String {
        let MarkdownBlock::List(rows) = list else { unreachable!("flags are a list") };
        let cell = |text: &str| text.replace('|', "\\|").replace('<', "\\<").replace('\n', ". ");
        let head = if rows.is_empty() { "" } else { "\n| argument | meaning |\n|---|---|\n" };
        rows.iter().fold(head.to_owned(), |table, (label, text)| {
            format!("{table}| {} | {} |\n", cell(label), cell(text))
        })
    }
}
