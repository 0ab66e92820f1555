//! Quotes the words of a suggested command, so that a shell reads them back unchanged.
//!
//! `shell_words::quote` is not enough: it takes only UTF-8, and does not quote `~`, `!` or braces.

use std::ffi::OsStr;

use crate::output::escape::is_unsafe;

/// Quotes a word for a shell if necessary: in single quotes, or in `$'...'` if it has control
/// characters or invalid UTF-8.
pub(crate) fn quoted(word: &OsStr) -> String {
    let is_plain = |sign: char| sign.is_alphanumeric() || "_@%+=:,./-".contains(sign);
    match word.to_str().filter(|text| !text.contains(is_unsafe)) {
        // A leading `=` needs quotes, because zsh expands `=ls` to the path of ls.
        Some(text) if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) => {
            text.to_owned()
        }
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => format!("$'{}'", word.as_encoded_bytes().escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn only_what_needs_quotes_gets_them() {
        for (word, shown) in [
            ("cfg/köln", "cfg/köln"),
            ("", "''"),
            ("it's", r"'it'\''s'"),
            ("~/{a,b}!", "'~/{a,b}!'"),
            ("a\nb\u{1b}", r"$'a\nb\x1b'"),
        ] {
            assert_eq!(quoted(word.as_ref()), shown);
        }
    }

    #[test]
    fn bash_reads_each_word_back() {
        let alone = (1..=u8::MAX).map(|byte| vec![byte]);
        let within = (1..=u8::MAX).map(|byte| vec![b'\\', byte, b'a', b'\'', b'1']);
        let words: Vec<_> = alone.chain(within).chain(["a\u{202e}\u{9b}".into()]).collect();
        let typed: Vec<_> = words.iter().map(|word| quoted(OsStr::from_bytes(word))).collect();
        let script = format!(r"printf '%s\0' {}", typed.join(" "));
        let printed = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
        assert_eq!(printed, [words.join(&0), vec![0]].concat());
    }
}
