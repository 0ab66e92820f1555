//! Indents the YAML lines that continue an open bracket or quote, so that the parser accepts them.
//!
//! The YAML standard and our parser require these lines to be indented deeper than the field name
//! that they belong to. PyYAML and Compose accept any indentation, so many files have a `]`
//! directly below its field name. Leading spaces on such a line are not part of any value.

/// The YAML parser refuses lines inside brackets or quotes that are indented too little, so spaces
/// are added first. This is the most that may be added in total. Without a limit, a deeply indented
/// field with very many short lines could exhaust the memory.
const ADDED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Adds indentation to the YAML lines that continue an open bracket or quote, because the parser
/// refuses them if they are indented too little. Line numbers don't change.
///
/// Returns `None` if no line needs more indentation. Also returns `None` if the text would grow too
/// much, or a document ends inside brackets or quotes.
pub(super) fn indented(text: &str) -> Option<String> {
    let mut all = String::new();
    let mut open = OpenYamlSyntax::default();
    for line in text.split_inclusive(['\n', '\r']) {
        if open.is_continued() {
            // Indenting a document marker would turn it into part of a value, so give up.
            if ["---", "..."].contains(&line.split([' ', '\t', '\n', '\r']).next()?) {
                return None;
            }
            all.push_str(&" ".repeat((open.parent + 1).saturating_sub(indent(line))));
        }
        open.read_line(line);
        all.push_str(line);
        if all.len() > text.len() + ADDED_BYTES_MAX {
            return None;
        }
    }
    (all.len() > text.len()).then_some(all)
}

/// Returns the number of the first line in which the parser would hold more than about `most` names
/// and values. It reads to the end of any brackets that could be the name of a field, which are all
/// but those that follow a name.
pub(super) fn line_with_more_held(text: &str, most: usize) -> Option<u64> {
    let mut open = OpenYamlSyntax::default();
    let position = text.split_inclusive(['\n', '\r']).position(|line| {
        open.read_line(line);
        let is_over = open.held > most;
        open.held = if open.brackets == 0 { 0 } else { open.held };
        is_over
    });
    position.map(|position| position as u64 + 1)
}

fn indent(line: &str) -> usize {
    line.bytes().take_while(|byte| *byte == b' ').count()
}

/// Tracks the brackets, quote and scalar that are open at a point in YAML text. It does not
/// validate the text; that is left to the parser.
#[derive(Default)]
struct OpenYamlSyntax {
    brackets: usize,
    /// Whether the outermost open bracket follows the name of a field.
    follows_name: bool,
    /// The number of `[`, `{`, `,` and `:` in the brackets that the parser holds in memory.
    held: usize,
    quote: Option<u8>,
    /// Whether the scan is inside an unquoted YAML scalar, as in `a: it's [x`. Quotes are plain
    /// text there.
    ///
    /// Outside `[...]` and `{...}`, brackets in such a scalar are plain text too. The scalar then
    /// continues on lines that are indented deeper than the column `parent`.
    is_in_scalar: bool,
    /// The column of the last YAML field name or list dash outside brackets. The further lines of
    /// its value must be indented deeper than this.
    parent: usize,
}

impl OpenYamlSyntax {
    /// Whether the next line continues an open bracket or quote.
    fn is_continued(&self) -> bool {
        self.brackets > 0 || self.quote.is_some()
    }

    fn read_line(&mut self, line: &str) {
        if self.is_continued() {
            self.read(line.as_bytes());
        } else if !self.is_in_scalar || indent(line) <= self.parent && !line.trim_ascii().is_empty()
        {
            self.is_in_scalar = false;
            self.read(line.strip_prefix("---").unwrap_or(line).as_bytes());
        }
    }

    fn read(&mut self, line: &[u8]) {
        let is_blank = |at: usize| line.get(at).is_none_or(u8::is_ascii_whitespace);
        let mut bytes = line.iter().copied().enumerate().peekable();
        let mut name_at = None;
        while let Some((at, byte)) = bytes.next() {
            let is_flow = self.brackets > 0;
            let is_between = !self.is_in_scalar;
            let is_held = self.brackets > usize::from(self.follows_name) && self.quote.is_none();
            self.held += usize::from(is_held && b"[{,:".contains(&byte));
            match (self.quote, byte) {
                (Some(b'"'), b'\\') => _ = bytes.next(),
                (Some(quote), _) => self.quote = Some(quote).filter(|_| byte != quote),
                _ if is_blank(at) => continue,
                (_, b'#') if at == 0 || is_blank(at - 1) => return,
                (_, b'"' | b'\'') if is_between => self.quote = Some(byte),
                (_, b'[' | b'{') if is_between => {
                    if !is_flow {
                        self.follows_name = line[..at].trim_ascii_end().ends_with(b":");
                    }
                    self.brackets += 1;
                }
                (_, b']' | b'}' | b',') if is_flow => {
                    self.brackets -= usize::from(byte != b',');
                    self.is_in_scalar = false;
                }
                (_, b':' | b'-' | b'?') if is_blank(at + 1) && (is_between || byte == b':') => {
                    self.is_in_scalar = false;
                    self.parent = if is_flow { self.parent } else { name_at.take().unwrap_or(at) };
                    continue;
                }
                (_, b':') if is_flow && is_between => {}
                // Skip an anchor (`&name`) or a tag (`!name`).
                (_, b'&' | b'!') if is_between => {
                    while bytes
                        .next_if(|(at, next)| !is_blank(*at) && !b",]}".contains(next))
                        .is_some()
                    {}
                }
                _ => self.is_in_scalar = true,
            }
            name_at.get_or_insert(at);
        }
    }
}
