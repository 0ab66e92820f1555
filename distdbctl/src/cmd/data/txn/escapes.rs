//! Interprets the backslashes in a transaction's double-quoted words.

/// Unescapes the text between double quotes. `\n`, `\t`, `\\`, `\"` and `\'` are escapes; any other
/// backslash is kept, because regular expressions need it. Fails if the user probably
/// expected more or fewer escapes to be replaced.
pub(super) fn double_quoted(body: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = body;
    let mut replaced = None;
    let mut kept = None;
    let mut foreign = None;
    while let Some((before, after)) = rest.split_once('\\') {
        text.push_str(before);
        let next = after.chars().next().expect("the closing quote is not escaped");
        rest = &after[next.len_utf8()..];
        match next {
            'n' => text.push('\n'),
            't' => text.push('\t'),
            '\\' | '"' | '\'' => text.push(next),
            _ => {
                text.extend(['\\', next]);
                kept = kept.or(Some(next));
                foreign = foreign.or(is_escape_elsewhere(after).then_some(next));
            }
        }
        replaced = replaced.or(matches!(next, 'n' | 't' | '\\').then_some(next));
    }
    text.push_str(rest);
    let is_path =
        matches!(body.as_bytes(), [drive, b':', b'\\', ..] if drive.is_ascii_alphabetic());
    let what = match (replaced, kept, foreign) {
        (Some(one), Some(other), _) => {
            format!("\\{one} is {}, but \\{other} stays as typed", meaning(one))
        }
        (Some(one @ ('n' | 't')), None, _) if is_path => format!("\\{one} is {}", meaning(one)),
        (_, _, Some(other)) => format!("\\{other} stays as typed"),
        (_, _, None) => return Ok(text),
    };
    let advice = "use '...' to keep all backslashes, or $'...' for the escapes of C";
    Err(format!("in double quotes, {what}; {advice}"))
}

fn meaning(escape: char) -> &'static str {
    match escape {
        'n' => "a newline",
        't' => "a tab",
        _ => "one backslash",
    }
}

/// Whether the text after a backslash is a common escape of C, JSON or a shell.
fn is_escape_elsewhere(after: &str) -> bool {
    let is_hex = |count| {
        after
            .get(1..=count)
            .is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
    };
    after.starts_with(['r', '0', '$', '`', '/', '!', ';', ' ', '\n', '\r'])
        || after.starts_with("e[")
        || (after.starts_with('x') && is_hex(2))
        || (after.starts_with('u') && is_hex(4))
}
