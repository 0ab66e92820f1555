//! Indents the lines that continue brackets or quotes.
//!
//! YAML wants them deeper than the name that they belong to, and so does our parser. PyYAML and
//! Compose accept them anywhere, so many files have a `]` below its name. Spaces at the start of
//! such a line are no part of any value.

/// A deep name with very many short lines could otherwise fill the memory.
const ADDED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// `None` if there is nothing to indent, too much, or the end of a document. All lines keep their numbers.
pub(super) fn indented(text: &str) -> Option<String> {
    let mut all = String::new();
    let mut open = OpenYamlSyntax::default();
    for line in text.split_inclusive(['\n', '\r']) {
        let indent = line.bytes().take_while(|byte| *byte == b' ').count();
        if open.brackets > 0 || open.quote.is_some() {
            // The end of a document must not become a part of a value.
            if ["---", "..."].contains(&line.split([' ', '\t', '\n', '\r']).next()?) {
                return None;
            }
            all.push_str(&" ".repeat((open.parent + 1).saturating_sub(indent)));
            open.read(line.as_bytes());
        } else if !open.is_in_scalar || indent <= open.parent && !line.trim_ascii().is_empty() {
            open.is_in_scalar = false;
            open.read(line.strip_prefix("---").unwrap_or(line).as_bytes());
        }
        all.push_str(line);
        if all.len() > text.len() + ADDED_BYTES_MAX {
            return None;
        }
    }
    (all.len() > text.len()).then_some(all)
}

/// What has begun, and not ended. Whether the text is valid is for the parser to say.
#[derive(Default)]
struct OpenYamlSyntax {
    brackets: usize,
    quote: Option<u8>,
    /// In a scalar without quotes, quotes are text. Outside brackets, so are brackets, and all
    /// lines that are deeper than `parent`.
    is_in_scalar: bool,
    /// The column of the last name or dash outside brackets.
    parent: usize,
}

impl OpenYamlSyntax {
    fn read(&mut self, line: &[u8]) {
        let is_blank = |at: usize| line.get(at).is_none_or(u8::is_ascii_whitespace);
        let mut bytes = line.iter().copied().enumerate().peekable();
        let mut name_at = None;
        while let Some((at, byte)) = bytes.next() {
            let is_flow = self.brackets > 0;
            let is_between = !self.is_in_scalar;
            match (self.quote, byte) {
                (Some(b'"'), b'\\') => _ = bytes.next(),
                (Some(quote), _) => self.quote = Some(quote).filter(|_| byte != quote),
                _ if is_blank(at) => continue,
                (_, b'#') if at == 0 || is_blank(at - 1) => return,
                (_, b'"' | b'\'') if is_between => self.quote = Some(byte),
                (_, b'[' | b'{') if is_between => self.brackets += 1,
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
                // An anchor or a tag.
                (_, b'&' | b'!') if is_between => {
                    while bytes.next_if(|(at, it)| !is_blank(*at) && !b",]}".contains(it)).is_some()
                    {
                    }
                }
                _ => self.is_in_scalar = true,
            }
            name_at.get_or_insert(at);
        }
    }
}
