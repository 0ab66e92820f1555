//! Lays out a manual page, for a terminal or as roff for `man`.

use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

use crate::output::manual::ManualPage;
use crate::output::manual::markdown::{MarkdownBlock, spans};

/// The maximum line width, even on a wider terminal, because longer lines are hard to read.
const WIDTH_MAX: usize = 100;

/// The minimum line width of a manual page. It leaves room for two columns, such as flags and their
/// descriptions.
const WIDTH_MIN: usize = 40;

/// In a two-column list, such as flags and their descriptions, the widest label that fits in the
/// left column. A wider label gets a line of its own, above its description.
const LABEL_MAX: usize = 22;

/// Returns the column in which the texts of a list begin, after their labels.
fn column(rows: &[(String, String)]) -> usize {
    let width = |label| spans(label).iter().map(|(text, _)| display_width(text)).sum::<usize>();
    let widths = rows.iter().map(|(label, _)| width(label));
    let short: Vec<_> = widths.filter(|width| *width <= LABEL_MAX).collect();
    match short.iter().max() {
        Some(mark @ ..=2) => mark + 1,
        Some(longest) if 2 * short.len() > rows.len() => (longest + 2).max(12),
        Some(_) | None => 4,
    }
}

/// The width and the capabilities of the terminal that a page is laid out for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TerminalLayout {
    pub(crate) width: usize,
    /// Whether to use escape sequences for bold text.
    pub(crate) is_styled: bool,
}

impl TerminalLayout {
    pub(crate) fn page(self, page: &ManualPage) -> String {
        let title = format!("`{}({})`: {}", page.name, page.section, page.summary);
        format!("{}\n{}", self.fill(&title, "", 2), self.blocks(&page.blocks))
    }

    pub(crate) fn blocks(self, blocks: &[MarkdownBlock]) -> String {
        let mut text = String::new();
        for block in blocks {
            let lines: String = match block {
                MarkdownBlock::Heading(title) => {
                    self.fill(&format!("`{}`", title.to_uppercase()), "", 0)
                }
                MarkdownBlock::Subheading(title) => self.fill(&format!("`{title}`"), " ", 1),
                MarkdownBlock::Paragraph(line) => self.fill(line, "  ", 2),
                MarkdownBlock::List(rows) => {
                    rows.iter().map(|row| self.row(row, column(rows))).collect()
                }
                MarkdownBlock::Code(lines) => {
                    lines.iter().map(|line| format!("    {line}\n")).collect()
                }
                MarkdownBlock::Synopsis(lines) => {
                    lines.iter().map(|line| self.fill(line, "  ", 6)).collect()
                }
            };
            text += &lines;
            if !lines.is_empty()
                && !matches!(block, MarkdownBlock::Heading(_) | MarkdownBlock::Subheading(_))
            {
                text.push('\n');
            }
        }
        text.pop();
        text
    }

    fn row(self, (label, text): &(String, String), column: usize) -> String {
        let label = self.fill(label, "  ", 2);
        let column = column + 2;
        let beside = label.trim_end();
        match column.checked_sub(display_width(beside)) {
            _ if text.is_empty() => label,
            Some(gap @ 1..) => self.fill(text, &format!("{beside}{:gap$}", ""), column),
            Some(0) | None => label + &self.fill(text, &" ".repeat(column), column),
        }
    }

    /// Wraps `text` to the terminal's width. The first line begins with `first`; the others are
    /// indented by `indent`.
    fn fill(self, text: &str, first: &str, indent: usize) -> String {
        let styled = |(text, is_bold): (&str, bool)| {
            if is_bold && self.is_styled {
                format!("\x1b[1m{text}\x1b[0m")
            } else {
                text.to_owned()
            }
        };
        let text: String = spans(text).into_iter().map(styled).collect();
        let indent = " ".repeat(indent);
        let options = Options::new(self.width.clamp(WIDTH_MIN, WIDTH_MAX))
            .word_splitter(WordSplitter::NoHyphenation)
            .initial_indent(first)
            .subsequent_indent(&indent);
        textwrap::fill(&text, options) + "\n"
    }
}

/// Renders a page as roff source for `man`.
pub(crate) fn roff(page: &ManualPage) -> String {
    let ManualPage { name, section, summary, blocks } = page;
    let version = env!("CARGO_PKG_VERSION");
    let mut text = format!(".TH {} {section} \"\" \"distdb {version}\"\n", name.to_uppercase());
    // Turn off hyphenation and justification: flags and names must appear as they are typed.
    text += ".nr HY 0\n.nh\n.ds AD l\n.ad l\n";
    text += &format!(".SH NAME\n{} \\- {}\n", escaped(name), escaped(summary));
    for block in blocks {
        text += &match block {
            MarkdownBlock::Heading(title) => format!(".SH\n{}", line(&title.to_uppercase())),
            MarkdownBlock::Subheading(title) => format!(".SS\n{}", line(title)),
            MarkdownBlock::Paragraph(paragraph) => format!(".PP\n{}", line(paragraph)),
            MarkdownBlock::Synopsis(lines) => format!(".PP\n{}", line(&lines.join("\n"))),
            MarkdownBlock::List(rows) => {
                let row = |(label, text): &(String, String)| {
                    format!(".TP {}\n{}{}", column(rows), line(label), line(text))
                };
                rows.iter().map(row).collect()
            }
            MarkdownBlock::Code(lines) => {
                let lines: String =
                    lines.iter().map(|line| format!("\\&{}\n", escaped(line))).collect();
                format!(".PP\n.RS 2\n.EX\n{lines}.EE\n.RE\n")
            }
        };
    }
    text
}

/// Renders a line of text as roff. The `\&` keeps a leading dot from being read as a roff request.
fn line(text: &str) -> String {
    let styled = |(text, is_bold)| {
        if is_bold { format!("\\fB{}\\fP", escaped(text)) } else { escaped(text) }
    };
    let text: String = spans(text).into_iter().map(styled).collect();
    format!("\\&{}\n", text.replace('\n', "\n.br\n\\&"))
}

/// Escapes text for roff, so that hyphens and quotes stay ASCII and can be pasted into a shell.
fn escaped(text: &str) -> String {
    let sign = |sign: char| match sign {
        '\\' => "\\e".to_owned(),
        '-' => "\\-".to_owned(),
        '\'' => "\\(aq".to_owned(),
        '`' => "\\(ga".to_owned(),
        '~' => "\\(ti".to_owned(),
        '^' => "\\(ha".to_owned(),
        ascii if ascii.is_ascii() => ascii.to_string(),
        other => format!("\\[u{:04X}]", u32::from(other)),
    };
    text.chars().map(sign).collect()
}
