//! The pages of the manual, which `help`, `--help` and `man` all show.
//!
//! Texts and examples are the files in `distdbctl/manual`. Synopses and flags come from the
//! definition of the command line.

use clap::{Command, CommandFactory};

use crate::cmd::args::{Args, habits};
use crate::term::manual::markdown::{self, Block};
use crate::term::manual::{Page, usage};

macro_rules! files {
    ($($name:literal),*) => { [$(include_str!(concat!("../../../manual/", $name, ".md"))),*] };
}

/// Each file is a page, with the title `# NAME(SECTION): SUMMARY`.
const TOPICS: [&str; 9] = files![
    "distdb",
    "distdbctl",
    "distdbd",
    "scripts",
    "security",
    "trouble",
    "protocol",
    "etcd",
    "etcdctl"
];

/// Each file is a group of commands, with a section `## COMMAND` for each.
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

/// The commands that the short help shows.
const EVERYDAY: [&str; 17] = [
    "put", "get", "delete", "list", "watch", "wait", "lock", "txn", "once", "queue", "register",
    "render", "status", "top", "explain", "member", "mode",
];

/// All pages: the topics, then the commands.
pub(crate) fn pages() -> Vec<Page> {
    let root = definition();
    let topics = TOPICS.iter().map(|file| {
        let (name, section, summary, text) = title(file);
        let blocks = markdown::parse(text, &|part| included(&root, part));
        Page { name: name.to_owned(), section, summary: summary.to_owned(), blocks }
    });
    let commands = GROUPS.iter().flat_map(|file| group(&root, file).1);
    topics.chain(commands.map(|(command, text)| of_command(command, text))).collect()
}

/// The page about a topic or a command, by any of its names.
pub(crate) fn page(word: &str) -> Option<Page> {
    let root = definition();
    let word = match word.split_once('(').map_or(word, |(name, _section)| name) {
        "modes" => "distdb",
        "exit-codes" => "scripts",
        code if code.parse::<u8>().is_ok() => "scripts",
        "consul" => habits::TOPIC,
        name if habits::is_known(name) && root.find_subcommand(name).is_none() => habits::TOPIC,
        name => name,
    };
    let word = root.find_subcommand(word).map_or(word, Command::get_name);
    pages().into_iter().find(|page| page.topic() == word || page.name == word)
}

/// What `-h` shows after these commands.
pub(crate) fn short(path: &[String]) -> Vec<Block> {
    let root = definition();
    let command = path.iter().fold(&root, |at, name| at.find_subcommand(name).unwrap_or(at));
    let mut blocks = vec![Block::heading("Usage"), usage::synopsis(command)];
    let more = if let Some(name) = path.first() {
        blocks.push(Block::Paragraph(usage::about(command)));
        blocks.push(Block::List(command.get_subcommands().map(usage::summary).collect()));
        blocks.push(usage::arguments(command, false));
        format!("`distdbctl help {name}` has details and examples.")
    } else {
        blocks.extend(groups(&root, |command| EVERYDAY.contains(&command.get_name())));
        "`distdbctl --help` lists all commands, their common flags, and the guides. \
         `distdbctl help COMMAND` describes one command."
            .to_owned()
    };
    blocks.extend([Block::heading("More"), Block::Paragraph(more)]);
    blocks
}

fn definition() -> Command {
    let mut root = Args::command();
    root.build();
    root
}

/// Name, section, summary and text of a topic.
fn title(file: &str) -> (&str, &str, &str, &str) {
    let parts = || {
        let (name, rest) = file.strip_prefix("# ")?.split_once('(')?;
        let (section, rest) = rest.split_once("): ")?;
        rest.split_once('\n').map(|(summary, text)| (name, section, summary, text))
    };
    parts().expect("a topic begins with its title")
}

/// What stands in a page in place of a paragraph that is only a link to `part`.
fn included(root: &Command, part: &str) -> Option<Vec<Block>> {
    let [file] = match part {
        "generated/exit-codes.md" => files!["generated/exit-codes"],
        "generated/distdbd-flags.md" => files!["generated/distdbd-flags"],
        "generated/operations.md" => files!["generated/operations"],
        "commands" => return Some(groups(root, |_| true)),
        "../src/term/flags.rs" => return Some(vec![usage::common_flags(root)]),
        _ => return None,
    };
    Some(markdown::parse(file, &|_| None))
}

/// The title of a group, and its commands with their texts.
fn group<'a>(root: &'a Command, file: &'a str) -> (&'a str, Vec<(&'a Command, &'a str)>) {
    let mut sections = file.split("\n## ");
    let title = sections.next().unwrap_or_default().trim_start_matches("# ").trim();
    let commands = sections.map(|section| {
        let (name, text) = section.split_once('\n').unwrap_or((section, ""));
        (root.find_subcommand(name).expect("each section is about a command"), text)
    });
    (title, commands.collect())
}

fn groups(root: &Command, is_shown: impl Fn(&Command) -> bool) -> Vec<Block> {
    let mut blocks = Vec::new();
    for (title, commands) in GROUPS.iter().map(|file| group(root, file)) {
        let shown = commands.into_iter().map(|(command, _)| command).filter(|it| is_shown(it));
        let rows: Vec<_> = shown.map(usage::summary).collect();
        if !rows.is_empty() {
            blocks.extend([Block::heading(title), Block::List(rows)]);
        }
    }
    blocks
}

fn of_command(command: &Command, text: &str) -> Page {
    let parse = |text: &str| markdown::parse(&text.replace("\n### ", "\n## "), &|_| None);
    let (description, examples) = text.split_at(text.find("\n### Example").unwrap_or(text.len()));
    let mut blocks = vec![Block::heading("Synopsis"), usage::synopsis(command)];
    blocks.push(Block::heading("Description"));
    blocks.extend(parse(description));
    blocks.extend([Block::heading("Options"), usage::arguments(command, true)]);
    let common = "For `--node`, `--timeout`, `--output` and the other flags of all commands, see \
                  `distdbctl --help`.";
    blocks.push(Block::Paragraph(common.to_owned()));
    for inner in command.get_subcommands() {
        blocks.push(Block::Subheading(format!("{} {}", command.get_name(), inner.get_name())));
        blocks.extend([Block::Paragraph(usage::about(inner)), usage::arguments(inner, true)]);
    }
    blocks.extend(parse(examples));
    let name = format!("distdbctl-{}", command.get_name());
    Page { name, section: "1", summary: usage::about(command), blocks }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::term::manual::render;

    #[test]
    fn each_command_has_one_page_with_an_example() {
        let pages = pages();
        for command in definition().get_subcommands().filter(|it| !it.is_hide_set()) {
            let name = command.get_name();
            let its: Vec<_> = pages.iter().filter(|page| page.topic() == name).collect();
            assert_eq!(its.len(), 1, "{name}");
            assert!(its[0].blocks.iter().any(|block| matches!(block, Block::Code(_))), "{name}");
        }
    }

    #[test]
    fn no_line_of_a_page_passes_the_width() {
        for (page, width) in pages().iter().flat_map(|page| [(page, 80), (page, 93), (page, 200)]) {
            let text = render::Terminal { width, is_styled: false }.page(page);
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
        assert!(page("rain").is_none());
    }
}
