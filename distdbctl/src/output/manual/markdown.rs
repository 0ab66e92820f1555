//! Parses the subset of Markdown that the manual uses. A paragraph, a list item and a table row are
//! one line each, so this takes less code than driving a full parser.

/// A block of a manual page. Its text may contain inline markup: see [`spans`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MarkdownBlock {
    Heading(String),
    Subheading(String),
    Paragraph(String),
    /// Pairs of a label and a text. Tables are converted to lists too, because lists fit any width.
    List(Vec<(String, String)>),
    /// Preformatted lines, which are not wrapped.
    Code(Vec<String>),
    /// Usage lines, each wrapped separately.
    Synopsis(Vec<String>),
}

impl MarkdownBlock {
    pub(crate) fn heading(text: &str) -> Self {
        Self::Heading(text.to_owned())
    }
}

/// Parses Markdown into blocks. For a paragraph that is only a link, `include` gets the link's
/// target, and may return blocks that replace the paragraph.
pub(crate) fn parse(
    text: &str,
    include: &dyn Fn(&str) -> Option<Vec<MarkdownBlock>>,
) -> Vec<MarkdownBlock> {
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let target = link(line).filter(|(_, _, rest)| rest.is_empty());
        if let Some(included) = target.and_then(|(_, target, _)| include(target)) {
            blocks.extend(included);
        } else if let Some(heading) = line.strip_prefix("## ") {
            blocks.push(MarkdownBlock::heading(heading));
        } else if let Some(heading) = line.strip_prefix("### ") {
            blocks.push(MarkdownBlock::Subheading(heading.to_owned()));
        } else if line.starts_with("```") {
            let code = lines.by_ref().take_while(|line| *line != "```");
            blocks.push(MarkdownBlock::Code(code.map(str::to_owned).collect()));
        } else if line.starts_with('|') {
            let rows = lines.by_ref().skip(1).take_while(|line| !line.is_empty());
            blocks.push(MarkdownBlock::List(rows.map(|cells| row(line, cells)).collect()));
        } else if line.starts_with("- ") || line.starts_with("1. ") {
            let items =
                [line].into_iter().chain(lines.by_ref().take_while(|line| !line.is_empty()));
            let items = items.filter_map(|item| item.split_once(' '));
            blocks.push(MarkdownBlock::List(
                items.map(|(mark, text)| (mark.into(), text.into())).collect(),
            ));
        } else if !line.is_empty() && !line.starts_with("<!--") {
            blocks.push(MarkdownBlock::Paragraph(line.to_owned()));
        }
    }
    blocks
}

/// Converts a table row into a list item, with the first cell as its label. If several cells
/// follow, each is prefixed with its column's name.
fn row(header: &str, line: &str) -> (String, String) {
    let cells = |line| str::trim_matches(line, '|').split('|').map(str::trim).collect::<Vec<_>>();
    let header = cells(header);
    let cells = cells(line);
    let named = header.iter().zip(&cells).skip(1).map(|(name, cell)| format!("{name}: {cell}."));
    let text = if let [_, only] = cells[..] { vec![only.to_owned()] } else { named.collect() };
    (cells[0].to_owned(), text.join(" "))
}

/// Splits a line of Markdown at its inline markup, into pairs of `(text, is_bold)`. Inline code,
/// strong text and links are all shown in bold.
pub(crate) fn spans(mut text: &str) -> Vec<(&str, bool)> {
    let mut spans = Vec::new();
    while let Some(at) = text.find(['`', '*', '[']) {
        let (plain, marked) = text.split_at(at);
        let between = |mark| marked.strip_prefix(mark)?.split_once(mark);
        let found =
            between("`").or(between("**")).or(link(marked).map(|(label, _, rest)| (label, rest)));
        let (inner, rest) = found.unwrap_or(marked.split_at(1));
        spans.push((plain, false));
        if marked.starts_with("**") && found.is_some() {
            spans.extend(self::spans(inner).into_iter().map(|(text, _)| (text, true)));
        } else {
            spans.push((inner, found.is_some()));
        }
        text = rest;
    }
    spans.push((text, false));
    spans.retain(|(text, _)| !text.is_empty());
    spans
}

/// Parses a link at the start of `text` into its text, its target, and the rest of `text`.
fn link(text: &str) -> Option<(&str, &str, &str)> {
    let (inner, rest) = text.strip_prefix('[')?.split_once(']')?;
    let (target, rest) = rest.strip_prefix('(')?.split_once(')')?;
    Some((inner, target, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_without_its_partner_is_text() {
        let shown =
            |(text, is_bold)| if is_bold { format!("<{text}>") } else { String::from(text) };
        let line = spans("`a*` **b** [c(7)](c.md) [KEY] '*'").into_iter().map(shown);
        assert_eq!(line.collect::<String>(), "<a*> <b> <c(7)> [KEY] '*'");
    }

    #[test]
    fn links_and_code_lose_their_marks_in_bold_text_too() {
        let bold = [("a ", true), ("b", true), (" ", true), ("c", true)];
        assert_eq!(spans("**a [b](b.md) `c`**"), bold);
    }

    #[test]
    fn a_wide_table_names_its_columns_in_each_row() {
        let blocks = parse("| | Reads | Writes |\n|---|---|---|\n| a | yes | no |\n", &|_| None);
        assert_eq!(
            blocks,
            [MarkdownBlock::List(vec![("a".into(), "Reads: yes. Writes: no.".into())])]
        );
    }
}
