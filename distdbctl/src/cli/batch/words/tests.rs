//! The words of a command, compared with those of bash, and with what bash and jq have quoted.

use std::io::{Seek, Write};
use std::process::Command;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

#[test]
fn any_bytes_come_back_from_printf_q() {
    let values = samples(|random| match random.random_range(0..3) {
        0 => vec![random.random_range(1..=255)],
        _ => piece(random).into_bytes(),
    });
    let input: Vec<u8> = values.iter().flat_map(|value| [value, &[0][..]].concat()).collect();
    for locale in ["C", "C.UTF-8"] {
        // In a UTF-8 locale, `read` may take the delimiter for a part of a character.
        let script = format!(
            "LC_ALL=C; mapfile -d '' all; LC_ALL={locale}; printf 'put %q\\n' \"${{all[@]}}\""
        );
        let quoted = output("bash", &["-c", &script], &input);
        assert!(str::from_utf8(&quoted).is_ok(), "batch refuses a line that is not UTF-8");
        assert_puts(&quoted, &values);
    }
}

#[test]
fn any_text_comes_back_from_jq() {
    let values = samples(|random| piece(random).into_bytes());
    let texts: Vec<_> = values.iter().map(|value| str::from_utf8(value).unwrap()).collect();
    let input = serde_json::to_vec(&texts).unwrap();
    assert_puts(&output("jq", &["-r", r#".[] | @sh "put \(.)""#], &input), &values);
}

#[test]
fn words_are_those_of_bash() {
    for line in [
        r#"a 'b c' "d e" f\ g '' "" h''i x#y \# # comment 'open"#,
        r#""\$ \` \" \\ \n \' $'a'" '\' '"' \$'a' a\ "#,
        r#"$'\a\b\e\E\f\n\r\t\v\\\'\"\?' $'\1\18\1011\777' $'\x4\x41b\xg' $'\d\8'"#,
        r"$'\u00f6\u20acx\U0001F511\uz' $'\ca\cZ\c?\c\\\c' $''",
        "a\\\nb \\\n c \"d\\\ne\" 'f\\\ng' $'h\\\ni' 'j\n\n# k\n' \"l\nm\"n",
        "\"C:\\\\app \\\"x\\\"\nnext\"",
        "it's' 'a\rb' 'c\r\nd' e\rf",
    ] {
        let script = format!("LC_ALL=C.UTF-8\nprintf '%s\\0' {line}\n");
        let theirs = output("bash", &[], script.as_bytes());
        let mut theirs: Vec<_> = theirs.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
        theirs.pop();
        assert_eq!(commands(format!("{line}\n").as_bytes()), Ok(vec![theirs]), "{line}");
    }
}

#[test]
fn nothing_is_expanded_and_a_zero_is_kept() {
    let words = commands(br"$HOME ~ * a;b revision>=7 <b> $$'x' $'a\0b' c\").unwrap().concat();
    assert_eq!(words.join(&b' '), b"$HOME ~ * a;b revision>=7 <b> $$x a\0b c\\");
}

#[test]
fn a_file_with_crlf_gives_the_same_words() {
    let text = "a \\\n 'b\n\nc' \"d\\\ne\nf\" $'\\r\n' # g\n\nh\n";
    assert_eq!(commands(text.replace('\n', "\r\n").as_bytes()), commands(text.as_bytes()));
}

#[test]
fn a_command_without_a_known_end_is_refused() {
    for (text, unclear) in [
        ("put a it's\n", ShellSyntaxError::Apostrophe),
        ("put a O'Brien\n", ShellSyntaxError::Apostrophe),
        ("put a José's\n", ShellSyntaxError::Apostrophe),
        ("put a users'\n", ShellSyntaxError::Apostrophe),
        ("put a l'eau\n", ShellSyntaxError::Apostrophe),
        ("put a 5\"\n", ShellSyntaxError::DoubleQuote),
        ("put a \"C:\\tmp\\\"\n", ShellSyntaxError::DoubleQuote),
        ("put a <<END-OF\n", ShellSyntaxError::HereDocument),
        ("put a <<EOF\n", ShellSyntaxError::HereDocument),
        ("put a <<- 'END'\n", ShellSyntaxError::HereDocument),
        ("put a 1\rput b 2\r", ShellSyntaxError::CarriageReturns),
        ("# a\rput b 2\r", ShellSyntaxError::CarriageReturns),
    ] {
        assert_eq!(commands(text.as_bytes()), Err(unclear), "{text}");
    }
}

fn commands(text: &[u8]) -> Result<Vec<Vec<Vec<u8>>>, ShellSyntaxError> {
    let mut commands = Vec::new();
    let mut words = ShellWords::default();
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        if words.read(line)? {
            commands.push(std::mem::take(&mut words).finish(line.ends_with(b"\r\n")));
        }
    }
    Ok(commands)
}

fn assert_puts(text: &[u8], values: &[Vec<u8>]) {
    let commands = commands(text).unwrap();
    for (words, value) in commands.iter().zip(values) {
        assert_eq!(words, &[b"put", &value[..]]);
    }
    assert_eq!(commands.len(), values.len());
}

/// Values of up to twelve pieces. `SEED=n` draws others.
#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn samples(mut piece: impl FnMut(&mut StdRng) -> Vec<u8>) -> Vec<Vec<u8>> {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"));
    println!("SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let value = |_| (0..random.random_range(0..=12)).flat_map(|_| piece(&mut random)).collect();
    (0..3_000).map(value).collect()
}

/// A character, or something that means much to a shell.
fn piece(random: &mut StdRng) -> String {
    let signs = ["'", "\"", "\\", "\n", "\r\n", " ", "$'", "#", "it's", "<<E", "ö", "\u{feff}"];
    match random.random_range(0..8) {
        0 => random.random_range('\u{80}'..=char::MAX).into(),
        1..4 => random.random_range('\u{1}'..='\u{7f}').into(),
        _ => signs[random.random_range(0..signs.len())].into(),
    }
}

fn output(program: &str, arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).and_then(|()| file.rewind()).unwrap();
    let output = Command::new(program).args(arguments).stdin(file).output().expect(program);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
