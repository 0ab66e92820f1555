//! Decodes the backslash escapes of the shell's `$'...'` quoting (POSIX.1-2024, Shell Command
//! Language §2.2.4), and bash's `\u` and `\E`.

/// Decodes one escape, appends its bytes to `word`, and returns the remaining text. `text` begins
/// just after the backslash. An unknown escape is kept literally. Unlike in bash, a zero byte does
/// not end the word.
pub(crate) fn unescape<'a>(text: &'a [u8], word: &mut Vec<u8>) -> &'a [u8] {
    let (byte, rest) = match text {
        [b'a', rest @ ..] => (0x07, rest),
        [b'b', rest @ ..] => (0x08, rest),
        [b'e' | b'E', rest @ ..] => (0x1b, rest),
        [b'f', rest @ ..] => (0x0c, rest),
        [b'n', rest @ ..] => (b'\n', rest),
        [b'r', rest @ ..] => (b'\r', rest),
        [b't', rest @ ..] => (b'\t', rest),
        [b'v', rest @ ..] => (0x0b, rest),
        [byte @ (b'\\' | b'\'' | b'"' | b'?'), rest @ ..] => (*byte, rest),
        [b'c', b'\\', b'\\', rest @ ..] => (0x1c, rest),
        [b'c', b'?', rest @ ..] => (0x7f, rest),
        [b'c', letter, rest @ ..] if !b"'\\".contains(letter) => (letter & 0x1f, rest),
        [b'0'..=b'7', ..] => byte_of(number(text, 8, 3)),
        [b'x', first, ..] if first.is_ascii_hexdigit() => byte_of(number(&text[1..], 16, 2)),
        [letter @ (b'u' | b'U'), first, ..] if first.is_ascii_hexdigit() => {
            let (code, rest) = number(&text[1..], 16, if *letter == b'u' { 4 } else { 8 });
            if let Some(character) = char::from_u32(code) {
                word.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                return rest;
            }
            (b'\\', text)
        }
        _ => (b'\\', text),
    };
    word.push(byte);
    rest
}

/// Decodes all escapes in `text`. The error is the offset of a backslash that begins no valid
/// escape.
pub(crate) fn unescape_all(text: &[u8]) -> Result<Vec<u8>, usize> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        let after = &rest[at + 1..];
        bytes.extend(&rest[..at]);
        rest = unescape(after, &mut bytes);
        if rest.len() == after.len() {
            return Err(text.len() - after.len() - 1);
        }
    }
    bytes.extend(rest);
    Ok(bytes)
}

/// Parses up to `digits_max` digits at the start of `text`. Returns their value and the remaining
/// text.
fn number(text: &[u8], radix: u32, digits_max: usize) -> (u32, &[u8]) {
    let digits = text.iter().take(digits_max).map_while(|byte| char::from(*byte).to_digit(radix));
    let (sum, count) = digits.fold((0, 0), |(sum, count), digit| (sum * radix + digit, count + 1));
    (sum, &text[count..])
}

fn byte_of((number, rest): (u32, &[u8])) -> (u8, &[u8]) {
    (number.to_le_bytes()[0], rest)
}
