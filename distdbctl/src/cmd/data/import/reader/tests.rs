//! What each format gives, and what is refused.

use std::io::Cursor;

use distdb_input::text::Decoder;

use super::*;
use crate::cmd::data::import::documents::{DocumentSplitOutcome, ImportDocumentSplitter};

#[test]
fn json_is_read_in_any_layout() {
    for input in [
        "{\"key\":\"a\",\"value\":\"1\"}\r\n\r\n\u{feff}{\"value\":\"}\\\"\",\"key\":\"b\"}",
        "\n{\n \"key\": \"a\",\n \"value\": 1\n}\n{\n \"key\": \"b\",\n \"value\": \"}\\\"\"\n}\n",
        r#"[{"key":"a","value":"1","mode":"raft"},{"key":"b","value_b64":"fSI="},{"end":true,"lines":1}]"#,
        r#"[{"Key":"a","Value":1,"ttl_ms":"5000.0"}] [{"Key":"b","Value":"}\""}]"#,
        r#"{"a":1,"b":"}\""}"#,
        "/* [ */ {\"a\":1, // \"}\n\"b\":\"}\\\"\",} // end",
    ] {
        for from in [None, Some(ImportFormat::Json)] {
            assert_eq!(read(input, from), "a=1|b=}\"", "{input}");
        }
    }
}

#[test]
fn numbers_keep_their_text() {
    let input = r#"{"a":1.10,"b":123456789012345678901234567890,"c":1E999,"d":-0,"e":true}"#;
    assert_eq!(read(input, None), "a=1.10|b=123456789012345678901234567890|c=1E999|d=-0|e=true");
}

#[test]
fn lines_of_list_are_not_decoded() {
    let listed =
        r#"{"key":"YWJj","value":"ZGIx","create_revision":2,"mod_revision":2,"version":1}"#;
    assert!(
        read(listed, None).starts_with("YWJj=ZGIx|the values of 1 key (YWJj) look like base64")
    );
    assert!(read(r#"{"key":"app/host","value":"ZGIx"}"#, None).contains("--from consul"));
    let sorted =
        r#"{"create_revision":2,"key":"name","mod_revision":2,"value":"ZGIx","version":1}"#;
    assert_eq!(read(sorted, None), "name=ZGIx");
    let flagged = r#"{"key":"a","flags":0,"value":"db1"} {"key":"b","flags":0,"value":"ZGIx"}"#;
    assert!(read(flagged, None).starts_with("a=db1|b=ZGIx|ignored the unknown field `flags`"));
}

#[test]
fn the_entries_of_consul_are_decoded() {
    let entries = [
        r#"{"key":"app/","flags":0,"value":""}"#,
        r#"{"key":"app/host","flags":7,"value":"ZGIx","namespace":"default"}"#,
        r#"{"LockIndex":0,"Key":"app/none","Flags":0,"Value":null,"ModifyIndex":9}"#,
        r#"{"key":"app/zero","flags":"0","value":"AA=="}"#,
    ];
    for input in [format!("[{}]", entries.join(",")), entries.join("\n")] {
        for from in [None, Some(ImportFormat::Consul)] {
            let read = read(&input, from);
            assert_eq!(
                read,
                "app/host=db1|app/none=|app/zero=\0|dropped Consul's flags of 1 key (app/host)"
            );
        }
    }
}

#[test]
fn namespaces_of_consul_are_not_merged() {
    let entry =
        |namespace| format!(r#"{{"key":"a","flags":0,"value":"ZGIx","namespace":"{namespace}"}}"#);
    assert_eq!(read(&format!("[{}]", entry("team")), None), "a=db1");
    let refusal = read(&format!("[{},\n{}]", entry("team"), entry("default")), None);
    assert!(refusal.starts_with("line 2: the keys of several namespaces"), "{refusal}");
}

#[test]
fn the_answer_of_etcds_http_gateway_is_read() {
    let input = r#"{"header":{"cluster_id":"1"},"kvs":[{"key":"YQ==","mod_revision":"2",
        "value":"MQ==","lease":"0"}],"count":"1"}"#;
    assert_eq!(read(input, None), "a=1");
    assert!(read(&input.replace(r#""lease":"0""#, r#""lease":"7""#), None).contains("--partial"));
}

#[test]
fn what_is_ambiguous_is_refused_with_the_flag_that_decides() {
    let sorted = r#"{"create_revision":2,"key":"YQ==","mod_revision":2,"value":"MQ=="}"#;
    for (input, flag, from, then) in [
        (r#"{"key":"a","flags":0,"value":"5432"}"#, "--from json", ImportFormat::Json, "a=5432"),
        (r#"{"key":"a","flags":0,"value":"AA=="}"#, "--from consul", ImportFormat::Consul, "a=\0"),
        (r#"[{"key":"a","flags":0,"value":"db1"}]"#, "--from json", ImportFormat::Json, "a=db1"),
        (r#"[{"key":"a","flags":0,"value":"5432"}]"#, "--from json", ImportFormat::Json, "a=5432"),
        (sorted, "--from etcd", ImportFormat::Etcd, "a=1"),
        (r#"{"key":"k","host":"h"}"#, "--from flat", ImportFormat::Flat, "key=k|host=h"),
        (r#"{"name":"n","value":"v"}"#, "--from flat", ImportFormat::Flat, "name=n|value=v"),
        (r#"{"a":1} {"b":2}"#, "--from flat", ImportFormat::Flat, "a=1|b=2"),
        (r#"{"a":1,"b":{"c":1.0}}"#, "--from flat", ImportFormat::Flat, r#"a=1|b={"c":1.0}"#),
    ] {
        let refusal = read(input, None);
        assert!(refusal.starts_with("line 1: ") && refusal.contains(flag), "{refusal}");
        assert!(read(input, Some(from)).starts_with(then), "{input}");
    }
}

#[test]
fn a_fault_is_named_with_its_line_and_its_document_gives_no_key() {
    for (input, refusal) in [
        (
            "[\n{\"key\":\"a\",\"value\":1},\n{\"key\":\"\",\"value\":1}]",
            "line 3, key : key is empty",
        ),
        ("[\n{\"key\":\"a\",\"value\":1},\n,]", "line 3: invalid JSON near column 1"),
        ("\n[{\"key\":\"a\",\"value\":1}", "line 2: the JSON that begins here is truncated"),
        ("{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\n{}", "a=1|line 2: invalid JSON"),
        ("{\"key\":\"a\",\"value\":1}\nB=2", "a=1|line 2: expected a JSON object"),
        (r#"{"key":"a","value":1,"value":2}"#, "line 1: the field `value` occurs twice"),
        (r#"{"key":"a","value":1,"ttl_ms":"1s"}"#, "line 1: field `ttl_ms`: invalid type"),
        (r#"{"key":"a","value":[1]}"#, "line 1: key a has a value that is an array"),
        ("{\"a\":1,\n\"b\":null}", "line 2: the value of b is null"),
        (r#"{"key":"a","value":1,"expiresAt":"2030"}"#, "line 1: key a has the unknown field"),
        (r#"{"key":"a","value":1,"TTL":30}"#, "line 1: key a has the unknown field"),
        (r#"{"a":"ENC[x]","sops":{"mac":"ENC[y]"}}"#, "the input is encrypted with sops"),
        ("A=ENC[x]\nsops_mac=ENC[y]", "the input is encrypted with sops"),
        ("sops_age__list_0__map_enc=a\\nb\nsops_mac=ENC[y]", "the input is encrypted with sops"),
        ("[1]", "line 1: expected an object"),
        ("A=1\n\nB\n", "line 3: B has no value"),
        ("A=1\n\nb c\n", "line 3: expected NAME=VALUE"),
        (r"A=p\&ss", "line 1: the value of A has a backslash"),
        ("export A=1;", "line 1: the value of A ends with a semicolon"),
        (r#"A=".\temp\new""#, "line 1: the value of A has \\n, \\r or \\t"),
        ("A='1\n2'\nB=\"x\nC=\"y\"\n", "line 3: the value of B has text after its closing quote"),
        ("A='1\nB=2\n", "line 1: the value of A has no closing quote"),
        (r#"A="C:\temp""#, "line 1: the value of A has \\n, \\r or \\t"),
        ("A=1 \\\n 2", "line 1: the value of A has a backslash"),
        ("A=`date`", "line 1: the value of A is in backticks"),
        ("export A=1 B=2", "line 1: the value of A seems to contain another command"),
    ] {
        let read = read(input, None);
        assert!(read.starts_with(refusal), "{input}: {read}");
    }
    assert!(read("a\tb=1\n", None).contains("list -o json"));
    assert!(read("```\n{}", None).contains("code fences"));
}

#[test]
fn the_dialects_of_env_files_give_their_values() {
    for (line, value) in [
        ("A=", ""),
        ("A= # none", ""),
        ("  export A = two words  # comment", "two words"),
        ("A=#fff", "#fff"),
        ("A=http://h/?a=b#c", "http://h/?a=b#c"),
        (r"A=it's C:\new", r"it's C:\new"),
        (r#"A="a # b\n\t\"\\\$c" # comment"#, "a # b\n\t\"\\$c"),
        (r#"A="^\d+$""#, r"^\d+$"),
        ("A=\"one\n\n# B=2\\\n!\"", "one\n\n# B=2!"),
        ("A='$B \\n\n\"'", "$B \\n\n\""),
        (r"A='C:\dir\'", r"C:\dir\"),
        (r"A='it\'s'", "it's"),
        (r#"A='it'\''s'"'"'s'"#, "it's's"),
        (r"A=$'K\303\266ln\n'", "Köln\n"),
        ("declare -x B\ndeclare -x A=\"1\"", "1"),
    ] {
        let input = format!("#!/bin/sh\n; note\n\n{line}\nb.c=2\n");
        for end in ["\n", "\r\n", "\r"] {
            assert_eq!(read(&input.replace('\n', end), None), format!("A={value}|b.c=2"), "{line}");
        }
    }
}

#[test]
fn variables_are_expanded_from_earlier_lines() {
    for (written, value) in [
        ("db://app:${P}@db1", "db://app:tiger@db1"),
        ("$P/x$P", "tiger/xtiger"),
        ("$low$P", "1tiger"),
        ("${P:-x} ${E:-y}$E", "tiger y"),
        ("${gone:-x} ${gone-y} ${gone:-}${E-z}", "x y "),
        ("${gone:-db://${P}:$low} ${P:-${gone}}", "db://tiger:1 tiger"),
        ("${Q}", "$P"),
        ("pa$word 5$ $1 $( $", "pa$word 5$ $1 $( $"),
        ("$(id) $(echo $P)", "$(id) $(echo tiger)"),
        ("$2y$10$P.ABC$$", "$2y$10$P.ABC$$"),
        ("$apr1$SALT$P", "$apr1$SALT$P"),
        ("$argon2id$v=19$m=8,t=1$AB", "$argon2id$v=19$m=8,t=1$AB"),
    ] {
        for quote in ["", "\"", "'"] {
            let input =
                format!("P=cat\nP=tiger\nlow=1\nE=\nQ='$P'\nA={quote}{written}{quote}\nP=2");
            let value = if quote == "'" { written } else { value };
            assert_eq!(read(&input, None), format!("low=1|E=|Q=$P|A={value}|P=2"));
        }
    }
}

#[test]
fn a_value_on_which_tools_disagree_is_refused_with_single_quotes() {
    let in_any_quotes =
        ["${gone}", "$PATH:/x", "$B", "$A", "${gone:-$B}", "${gone:x}", "${P", "${P%x}", "a$$b"];
    let quoted = in_any_quotes.map(|value| format!("\"{value}\""));
    let unquoted = [r"a\nb", r"x/\?a", r"\$P", r"\\host\share"];
    for value in in_any_quotes.into_iter().chain(unquoted).chain(quoted.iter().map(String::as_str))
    {
        let refusal = read(&format!("P=1\nA={value}\nB=2"), None);
        assert!(refusal.starts_with("line 2: the value of A "), "{value}: {refusal}");
        assert!(refusal.ends_with("single quotes"), "{value}: {refusal}");
    }
    assert!(read("export A=$(id)", None).ends_with("single quotes"));
}

#[test]
fn the_last_value_of_a_name_wins() {
    assert_eq!(read("A=1\nB=2\nA=3", None), "B=2|A=3");
    assert_eq!(read(r#"{"A":1,"B":2,"A":3}"#, None), "B=2|A=3");
}

#[test]
fn what_is_lost_gets_a_warning() {
    for (input, warning) in [
        (" \n", "the input is empty"),
        ("[]", "the input has no keys"),
        ("# nothing", "the input has no keys"),
        (r#"{"key":"a","value":1,"release":1}"#, "a=1|ignored the unknown field `release`"),
        (r#"{"key":"a","value":1,"\u001b":1}"#, r"a=1|ignored the unknown field `\u{1b}`"),
    ] {
        let read = read(input, None);
        assert!(read.starts_with(warning), "{input}: {read}");
    }
}

/// The entries, and then the warnings or the refusal, with bars between them.
fn read(input: &str, from: Option<ImportFormat>) -> String {
    let input = Decoder::new(Box::new(Cursor::new(input.to_owned())) as _);
    let mut documents = ImportDocumentSplitter::new(input, from == Some(ImportFormat::Env));
    let mut reader = ImportDocumentReader::new(from, ImportEntries::new(String::new(), false));
    let mut parts = vec![];
    loop {
        let is_over = documents.next().and_then(|piece| match piece {
            DocumentSplitOutcome::Document(document) => reader.read(&document).map(|()| false),
            DocumentSplitOutcome::Nothing => Ok(false),
            DocumentSplitOutcome::End => reader.finish(false).map(|()| true),
        });
        if let Err(CliError { message, hint, .. }) = is_over {
            parts.push(format!("{message}; {}", hint.unwrap_or_default()));
            return parts.join("|");
        }
        while let Some(ImportEntry { key, value, .. }) = reader.next_entry() {
            parts.push(format!("{key}={}", String::from_utf8_lossy(value.as_bytes())));
        }
        if is_over == Ok(true) {
            parts.extend(reader.warnings());
            return parts.join("|");
        }
    }
}
