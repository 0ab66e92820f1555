//! Ansible's regular expressions. A pattern is refused where Python's `re` could match differently.

use minijinja::value::Tuple;
use minijinja::{Error, Value};
use regex_lite::{Captures, Regex, RegexBuilder};

use crate::template::arguments::{self, JinjaCallArgument, bind, check_length, invalid, only};
use crate::template::filters::NamedJinjaFilter;

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("regex_escape", escape),
    ("regex_findall", find_all),
    ("regex_replace", replace),
    ("regex_search", search),
];

/// A compiled regular expression, and the text to search. The expression is valid only for this
/// text, because its translation from Python's syntax depends on the text.
struct RegexSearch {
    regex: Regex,
    text: String,
}

impl RegexSearch {
    fn new(
        [value, pattern, ignorecase, multiline]: [&JinjaCallArgument; 4],
    ) -> Result<Self, Error> {
        let text = value.text()?;
        let pattern = pattern.string()?;
        let wrong = |why: &str| invalid(format!("the pattern {pattern:?}: {why}"));
        let has_flag = |rest: &str, flag| {
            rest.chars().take_while(char::is_ascii_lowercase).any(|letter| letter == flag)
        };
        let is_multiline = multiline.flag_or(false)
            || pattern.strip_prefix("(?").is_some_and(|flags| has_flag(flags, 'm'));
        let folds = ignorecase.flag_or(false)
            || pattern.split("(?").skip(1).any(|flags| has_flag(flags, 'i'));
        if folds && !pattern.is_ascii() {
            return Err(wrong("case can be ignored only in ASCII"));
        }
        let regex = RegexBuilder::new(&translate(pattern, &text, is_multiline).map_err(wrong)?)
            .case_insensitive(ignorecase.flag_or(false))
            .multi_line(is_multiline)
            .build();
        Ok(Self { regex: regex.map_err(|error| wrong(&error.to_string()))?, text })
    }

    /// Calls `take` for each match, at most `most` times. Unlike regex-lite's iterator, this
    /// finds an empty match right after another match, as Python does.
    fn for_each_match(
        &self,
        most: usize,
        mut take: impl FnMut(&Captures<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut start = 0;
        for _ in 0..most {
            let Some(found) = self.regex.captures_at(&self.text, start) else { break };
            take(&found)?;
            let whole = found.get(0).expect("it is the match itself");
            start = whole.end();
            if whole.is_empty() {
                let Some(next) = self.text[start..].chars().next() else { break };
                // The match was empty, and the search will skip to the next character. Python would
                // instead retry here for a non-empty match. A pattern with `|` or lazy repetition
                // could have one, so refuse such patterns.
                if ["|", "*?", "??", "}?"]
                    .iter()
                    .any(|operator| self.regex.as_str().contains(operator))
                {
                    return Err(invalid("a pattern with | or *? must not match the empty string"));
                }
                start += next.len_utf8();
            }
        }
        Ok(())
    }

    /// Parses a group reference, `1` or `g<name>`. Returns the group's number, and the text after
    /// the reference.
    fn group<'a>(&self, reference: &'a str) -> Result<(usize, &'a str), Error> {
        let digits = reference.bytes().take_while(u8::is_ascii_digit).count();
        let named = reference.strip_prefix("g<").and_then(|rest| rest.split_once('>'));
        let (name, rest) = named.unwrap_or(reference.split_at(digits));
        let number = name.parse().ok().filter(|number| *number < self.regex.captures_len());
        let number =
            number.or_else(|| self.regex.capture_names().position(|group| group == Some(name)));
        Ok((number.ok_or_else(|| invalid(format!("\\{reference} refers to no group")))?, rest))
    }

    /// Parses a regex replacement string into pairs of literal text and the capture group that
    /// follows it. For example, `a\1b` gives `("a", Some(1))` and `("b", None)`.
    fn replacement(&self, mut rest: &str) -> Result<Vec<(String, Option<usize>)>, Error> {
        let mut parts = Vec::new();
        while let Some((text, after)) = rest.split_once('\\') {
            let (escaped, group, after) = match after.chars().next() {
                Some('n') => ("\n", None, &after[1..]),
                Some('r') => ("\r", None, &after[1..]),
                Some('t') => ("\t", None, &after[1..]),
                Some('\\') => ("\\", None, &after[1..]),
                Some('g' | '1'..='9') => {
                    self.group(after).map(|(group, rest)| ("", Some(group), rest))?
                }
                Some(character) if !character.is_ascii_alphanumeric() => ("\\", None, after),
                _ => return Err(invalid("the replacement has an unsupported escape")),
            };
            parts.push((format!("{text}{escaped}"), group));
            rest = after;
        }
        parts.push((rest.to_owned(), None));
        Ok(parts)
    }
}

/// Translates a Python regular expression into regex-lite's syntax. Fails if the two engines could
/// find different matches in `text`.
fn translate(pattern: &str, text: &str, is_multiline: bool) -> Result<String, &'static str> {
    // The classes of regex-lite, such as `\w`, match only ASCII, but Python's match Unicode.
    let has_foreign = |class: fn(char) -> bool| {
        text.chars().any(|character| !character.is_ascii() && class(character))
    };
    let mut result = String::new();
    let mut rest = pattern.chars().peekable();
    let mut class_start = None;
    while let Some(next) = rest.next() {
        match (next, class_start) {
            ('\\', _) => match rest.next().ok_or("it ends in a backslash")? {
                'w' | 'W' | 'b' | 'B' if has_foreign(char::is_alphanumeric) => {
                    return Err(r"\w and \b need text in ASCII");
                }
                'd' | 'D' | 's' | 'S'
                    if has_foreign(|character| {
                        character.is_numeric() || character.is_whitespace()
                    }) =>
                {
                    return Err(r"\d and \s need digits and spaces in ASCII");
                }
                'Z' => result += r"\z",
                escaped @ ('<' | '>') => result.push(escaped),
                escaped => result.extend(['\\', escaped]),
            },
            ('[', Some(_)) if rest.peek() == Some(&':') => {
                return Err("Python has no POSIX classes");
            }
            ('[' | '&' | '~' | ' ' | '#', Some(_)) => result.extend(['\\', next]),
            ('[', None) => {
                result.extend([next].into_iter().chain(rest.next_if_eq(&'^')));
                class_start = Some(result.len());
            }
            (']', Some(start)) if start < result.len() => {
                result.push(next);
                class_start = None;
            }
            ('*' | '+' | '?' | '}', None) if rest.peek() == Some(&'+') => {
                return Err("possessive repetition is not supported");
            }
            // In Python, `$` also matches before a final newline.
            ('$', None) if !is_multiline && text.ends_with('\n') => {
                if text.lines().count() > 1 {
                    return Err(r"for several lines with a final newline, write \Z, or use trim");
                }
                result += "(?m:$)";
            }
            _ => result.push(next),
        }
    }
    Ok(result)
}

/// Returns the byte offset of the pattern's first match, or `None` if there is none.
pub(crate) fn position(arguments: &[Value]) -> Result<Option<usize>, Error> {
    let bound = bind(arguments, "value pattern ignorecase multiline")?;
    let search = RegexSearch::new(bound.each_ref())?;
    Ok(search.regex.find(&search.text).map(|found| found.start()))
}

fn replace(arguments: &[Value]) -> Result<Value, Error> {
    let [value, pattern, replacement, ignorecase, multiline, count] =
        bind(arguments, "value pattern replacement ignorecase multiline count")?;
    let search = RegexSearch::new([&value, &pattern, &ignorecase, &multiline])?;
    let parts = search.replacement(replacement.string_or("")?)?;
    let most = Some(count.size_or(0)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
    let mut result = String::new();
    let mut copied = 0;
    search.for_each_match(most, |found| {
        let whole = found.get(0).expect("it is the match itself");
        result += &search.text[copied..whole.start()];
        copied = whole.end();
        parts.iter().try_for_each(|(text, group)| {
            result += text;
            result
                .extend(group.and_then(|number| found.get(number)).map(|matched| matched.as_str()));
            check_length(result.len())
        })
    })?;
    Ok((result + &search.text[copied..]).into())
}

fn find_all(arguments: &[Value]) -> Result<Value, Error> {
    let [value, pattern, multiline, ignorecase] =
        bind(arguments, "value regex multiline ignorecase")?;
    let mut all = Vec::new();
    RegexSearch::new([&value, &pattern, &ignorecase, &multiline])?.for_each_match(
        usize::MAX,
        |found| {
            let group = |at| Value::from(found.get(at).map_or("", |matched| matched.as_str()));
            all.push(match found.len() {
                count @ (1 | 2) => group(count - 1),
                count => Tuple::from(Vec::from_iter((1..count).map(group))).into(),
            });
            check_length(size_of_val(&*all))
        },
    )?;
    Ok(all.into())
}

fn search(arguments: &[Value]) -> Result<Value, Error> {
    let (positional, named) = arguments::split(arguments);
    let (first, groups) = positional.split_at(positional.len().min(2));
    let bound = bind(&[first, named].concat(), "value regex ignorecase multiline")?;
    let search = RegexSearch::new(bound.each_ref())?;
    let Some(found) = search.regex.captures(&search.text) else { return Ok(().into()) };
    let group = |reference: &Value| {
        let reference = reference.as_str().and_then(|text| text.strip_prefix('\\'));
        let (number, _) =
            search.group(reference.ok_or_else(|| invalid(r"write a group as '\\1'"))?)?;
        Ok(Value::from(found.get(number).map(|matched| matched.as_str())))
    };
    if groups.is_empty() { Ok(found[0].into()) } else { groups.iter().map(group).collect() }
}

fn escape(arguments: &[Value]) -> Result<Value, Error> {
    let is_special = |character| "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c".contains(character);
    let escaped = |character| is_special(character).then_some('\\').into_iter().chain([character]);
    Ok(String::from_iter(only(arguments)?.text()?.chars().flat_map(escaped)).into())
}
