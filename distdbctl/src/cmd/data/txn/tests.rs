//! Texts as people write them, and the transactions that they stand for.

use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Incr, Range, Selection};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::value::Value;

use super::lexer::TxnDiagnostic;
use super::*;

#[test]
fn a_transaction_reads_as_it_is_said() {
    let text = r#"if name = "alice" && rev(cfg) < 10 then put name bob; delete tmp
                  else get name end"#;
    let name = Compare {
        key: key("name"),
        relation: Relation::Equal,
        target: Target::Value(value("alice")),
    };
    let cfg = Compare { key: key("cfg"), relation: Relation::Less, target: Target::Mod(10) };
    let expected = Txn {
        compares: vec![name, cfg],
        then: vec![put("name", "bob"), Request::delete(Selection::Key(key("tmp")))],
        otherwise: vec![Request::get(key("name"), None)],
    };
    assert_eq!(valid(text), expected);
}

#[test]
fn what_need_not_be_said_may_be_left_out() {
    assert_eq!(valid("put a 1; put b 2;").then, [put("a", "1"), put("b", "2")]);
    let txn = valid("if absent a then else incr a -3");
    assert_eq!(txn.compares[0].target, Target::Create(0));
    assert_eq!((txn.then.len(), txn.otherwise.len()), (0, 1));
    assert_eq!(valid("list; list a/; incr n").then[2], Request::Incr(Incr::new(key("n"))));
    assert_eq!(valid(""), Txn::default());
}

#[test]
fn lease_0_is_none() {
    let txn = valid("if lease(k) = 0 && lease(k) = '' then put k v --lease 0");
    assert!(txn.compares.iter().all(|compare| compare.target == Target::Lease(None)));
    assert_eq!(txn.then, [put("k", "v")]);
}

#[test]
fn a_quoted_word_is_what_it_says() {
    let txn = valid(r#"put "if" 'a "b" ; c'; put "x;y" "1\n\"2\"""#);
    assert_eq!(txn.then, [put("if", "a \"b\" ; c"), put("x;y", "1\n\"2\"")]);
    assert_eq!(valid("if key='' then").compares[0].target, Target::Value(value("")));
}

#[test]
fn backslashes_stay_unless_they_begin_an_escape() {
    for (typed, stored) in [
        (r#""^\d+\.\d+$""#, r"^\d+\.\d+$"),
        (r#""C:\\new\\data""#, r"C:\new\data"),
        (r#""C:\Users\x""#, r"C:\Users\x"),
        (r#""it\'s\ta \"b\"""#, "it's\ta \"b\""),
        (r"'C:\new\'", r"C:\new\"),
        (r"C:\new", r"C:\new"),
        (r"$'a\r\n\'\x41\101\u00e9\303\266\e'", "a\r\n'AAéö\x1b"),
    ] {
        assert_eq!(valid(&format!("put k {typed}")).then, [put("k", stored)], "{typed}");
    }
    assert_eq!(valid(r"put k $'\xff\0'").then[0].value().map(Value::as_bytes), Some(&[255, 0][..]));
}

#[test]
fn a_backslash_that_may_be_meant_otherwise_is_refused() {
    for (typed, what) in [
        (r"C:\new\data", r"\n is a newline, but \d stays"),
        (r"C:\temp", r"\t is a tab"),
        (r"\\host\share", "one backslash"),
        (r"a\r\n", r"\r stays"),
        (r"\u00e9", r"\u stays"),
        (r"\x41", r"\x stays"),
    ] {
        let mistake = parse(&format!("put k \"{typed}\"")).expect_err(typed);
        assert!(mistake.what.contains(what), "{typed}: {mistake}");
    }
}

#[test]
fn ordering_bytes_with_a_number_is_refused_and_names_the_numeric_form() {
    for text in ["if s/n > 9 then", "if value(s/n) > \"9\" then", "value(s/n) > '9'"] {
        let mistake = parse(text).expect_err(text);
        assert!(mistake.what.contains("number(s/n) > 9"), "{mistake}");
    }
    valid("if n = 9 && n != 9 && bytes(n) < 09 && day > 2026-01-01 && rev(n) >= 9 then");
    let flat = r#"{"op":"transact","if":[{"key":"n","target":"value","is":"<","to":"5"}]}"#;
    let nested = format!(r#"{{"op":"transact","else":[{flat}]}}"#);
    for json in [&flat.replace("transact", "txn"), flat, &nested] {
        let hint = super::parse(json).expect_err(json).hint.expect(json);
        assert!(hint.contains(r#""target":"number""#), "{json}");
    }
}

#[test]
fn a_numeric_condition_keeps_all_digits() {
    let target = Target::Number("-0.10000000000000000001".parse().expect("a number"));
    let expected = Compare { key: key("n"), relation: Relation::AtLeast, target };
    assert_eq!(valid("if number(n)>=-0.10000000000000000001 then").compares, [expected]);
}

#[test]
fn the_layout_does_not_change_the_meaning() {
    let clean =
        valid("if a = 1 && exists b then put a 2; list; incr n; list c/ else get a; incr n end");
    let lines =
        "if a = 1 &&\nexists b\nthen\nput a 2\nlist\nincr n\nlist c/\nelse\nget a\nincr n\nend\n";
    for text in [
        lines.to_owned(),
        lines.replace('\n', "\r\n"),
        lines.replace('\n', "\r"),
        lines.replace('\n', " \n\n\t"),
        format!("\n# it's a comment; put x y\n{}", lines.replace('\n', "  # don't\n#put x y\n")),
        "IF a == 1 && EXISTS(b); THEN PUT a 2; LIST; INCR n; GET c/ --prefix ELSE GET a; INCR n END;".into(),
    ] {
        assert_eq!(valid(&text), clean, "{text}");
    }
}

#[test]
fn a_quoted_line_end_is_a_newline_in_a_file_with_crlf_and_otherwise_stays() {
    assert_eq!(valid("put a '1\r\n2'\r\n").then, [put("a", "1\n2")]);
    assert_eq!(valid("get a\r\nput a \"1\r\n2\"").then[1], put("a", "1\n2"));
    assert_eq!(
        valid("put a '1\r\n2'; put b '\r\n'\n").then,
        [put("a", "1\r\n2"), put("b", "\r\n")]
    );
}

#[test]
fn words_that_only_look_like_keywords_or_comments_are_words() {
    let list = |prefix: &str| Request::List(Range { prefix: prefix.into(), ..Range::new() });
    assert_eq!(valid("put a\n  1; put b #fff; put c # ; put d end").then, {
        [put("a", "1"), put("b", "#fff"), put("c", "#"), put("d", "end")]
    });
    assert_eq!(valid("list END; list\n a/; list #b").then, [list("END"), list("a/"), list("#b")]);
    assert_eq!(valid("list '#' ; list a/").then, [list("#"), list("a/")]);
    assert_eq!(valid("list # all keys").then, [list("")]);
    assert_eq!(valid("delete --ALL").then, [Request::delete(Selection::Key(key("--ALL")))]);
    assert_eq!(valid("if Exists = 1 &&\nlist = 2 then").compares[0].key, key("Exists"));
}

#[test]
fn the_input_of_etcdctl_has_its_meaning() {
    for (theirs, ours) in [
        ("value(\"k\") = \"10\"\n\nput a 1\n\nput a 2\n\n", "if k = 10 then put a 1 else put a 2"),
        (
            "\nmod(\"k\") > \"0\"\r\nc(\"k\") != \"3\"\r\n\r\nget k",
            "if rev(k) > 0 && create(k) != 3 then get k",
        ),
        (
            "ver(\"k\") = \"0\"\n\n\ndel k --prev-kv\n\n",
            "if version(k) = 0 then else del k --previous",
        ),
        (
            "val(\"a b\") = \"\\x41\\r\"\n\nput u http://h/?a=1&b;c --lease=1a\nput n -- -5\ndel p/ --prefix\n",
            r"if 'a b' = $'A\r' then put u 'http://h/?a=1&b;c' --lease 1a; put n -5; del --prefix p/",
        ),
        (
            "compares:\nm(\"k\") = \"1\"\n\nsuccess requests (get, put, del):\nget --prefix p/\n\n\
             failure requests (get, put, del):\nget k\n",
            "if rev(k) = 1 then list p/ else get k",
        ),
        ("\nput a 1\nput b 2\n\n\n", "put a 1; put b 2"),
    ] {
        assert_eq!(valid(theirs), valid(ours), "{theirs}");
    }
}

#[test]
fn a_mistake_says_where_it_is_and_what_was_expected() {
    for (text, position, what) in [
        ("if a", (1, 5), "'='"),
        ("if a = 1 put b 2", (1, 10), "'then'"),
        ("if rev(a) = x then", (1, 13), "a revision"),
        ("if age(a) = 1 then", (1, 4), "rev, version"),
        ("if number(a) < 1,5 then", (1, 16), "a number"),
        ("if a >= 5 then", (1, 4), "number(a) >= 5"),
        ("put a\n", (1, 6), "a value"),
        ("put a\nlist", (1, 6), "a value"),
        ("PUT a\nLIST", (1, 6), "a value"),
        ("put a\n# b\nput c 1", (1, 6), "a value"),
        ("put a 1 put b 2", (1, 9), "';'"),
        ("if a = 0\r\nthen\r\n  put a 1;\r\n  put b 2;\r\n  put s/é 3 4\r\nend", (5, 13), "\"4\""),
        ("jump a", (1, 1), "put, get"),
        ("put a \"1", (1, 7), "missing closing"),
        (r#"put a "C:\dir\""#, (1, 7), "after a backslash"),
        (r"put a $'\d'", (1, 9), "unknown escape"),
        (r"put $'\xff' 1", (1, 5), "UTF-8"),
        ("get a; end of it", (1, 12), "the end"),
        ("put a 1\nput a 2", (2, 1), "twice"),
        (&"ls\n".repeat(257), (257, 1), "256"),
        ("delete --prefix", (1, 16), "a prefix"),
        ("delete --prefix ''", (1, 17), "--all"),
        ("delete '' --prefix", (1, 8), "--all"),
        ("delete --prefix /", (1, 17), "--start / --end 0"),
        ("put a x # y; put z 1", (1, 9), "comment"),
        ("\n\ndel s\n", (2, 1), "else branch"),
        ("list # ; list a/", (1, 6), "hides an operation"),
        ("incr n much", (1, 8), "a number"),
        ("if a & b then", (1, 6), "&"),
        ("value(\"a\") = \"1\"\nput a 2", (2, 1), "an empty line"),
        ("value(a) = 1 then put a 2", (1, 14), "'if'"),
        ("value(a) = 1\n\nget a --limit=1", (3, 7), "a new line"),
        ("value(a) = 1\n\nput a --ignore-lease", (3, 7), "a value"),
        ("delete --start ''", (1, 16), "empty"),
        ("get a; if a = 1 then get b", (1, 27), "'end'"),
        (&"if a = 1 then\n".repeat(8), (8, 1), "7 levels"),
        ("value(a) = 1\n\nget a\n\nget b\n\nget c", (7, 1), "third"),
        ("\nput a 1\n\ndel b\n\n", (3, 1), "else branch"),
        ("\nput a \"k=1; j=2\"\n\n  del b\n\n", (3, 1), "else branch"),
        ("\nput a \"^\\d\"\n\ndel b\n\n", (3, 1), "else branch"),
        ("\n\ndel a\nput b 1\n\n", (2, 1), "else branch"),
        ("number(s) > 5\n\nput a 1;", (3, 8), "part of the word"),
    ] {
        let mistake = parse(text).expect_err(text);
        assert_eq!((mistake.line, mistake.column), position, "{text}: {mistake}");
        assert!(mistake.what.contains(what), "{text}: {mistake}");
    }
}

#[test]
fn texts_of_several_lines_keep_their_meaning() {
    assert_eq!(valid("if a = 1 then\n list\n #old\n get z\nend").then[0], valid("list").then[0]);
    assert_eq!(valid("put method\n  GET").then, [put("method", "GET")]);
    assert_eq!(valid("\n  put a 1;\n\n  put b 2\n").then.len(), 2);
    assert_eq!(valid("\n  put a 1\n  put b 2\n\n").then.len(), 2);
}

#[test]
fn ranges_nesting_and_kept_values_make_a_general_transaction() {
    let json = r#"{"op":"transact","if":[{"key":"a","target":"value","is":"=","to":"1"}],"then":[
        {"op":"scan","key":"a"},{"op":"delete_range","start":"a","end":"c","previous":true},
        {"op":"scan","start":"b"},{"op":"put","key":"k","keep_value":true,"lease":"1a"}],
        "else":[{"op":"put","key":"k","value":"v","keep_lease":true}]}"#;
    let nested = r#"{"op":"transact","then":[{"op":"scan","prefix":""},{"op":"transact",
        "if":[{"prefix":"p/","target":"mod","is":"<","to":9}],"else":[{"op":"incr","key":"n"}]},
        {"op":"scan","key":"z"}]}"#;
    for (text, json) in [
        (
            "if a = 1 then get a; delete --start a --end=c --previous; list --start b
             touch k --lease 1a else put k v --keep-lease end",
            json,
        ),
        (
            "value(\"a\") = \"1\"\n\nget a\ndel a c --prev-kv\nget b --from-key\n\
             put k --ignore-value --lease=1a\n\nput k v --ignore-lease\n",
            json,
        ),
        ("list\nif rev(--prefix p/) < 9 then else incr n end\nget z", nested),
    ] {
        assert_eq!(super::parse(text), super::parse(json), "{text}");
        assert!(super::parse(text).is_ok(), "{text}");
    }
    assert_eq!(valid("put k --keep-value; delete --end").then[0], put("k", "--keep-value"));
}

/// A general transaction has other limits, and other JSON output.
#[test]
fn a_range_that_equals_a_prefix_stays_general() {
    for text in ["list --start a --end b", "c(k) = 0\n\ndel a b", "delete --prefix a --previous"] {
        assert_eq!(super::parse(text).expect(text).0.request.name(), "transact", "{text}");
    }
}

/// Parses a text that must be a simple transaction.
fn parse(text: &str) -> Result<Txn, TxnDiagnostic> {
    let (Request::Txn(txn), _) = dialect::parse(text)? else { panic!("{text} is general") };
    Ok(txn)
}

fn valid(text: &str) -> Txn {
    parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn key(text: &str) -> distdb_protocol::key::Key {
    text.try_into().expect("a key")
}

fn value(text: &str) -> Value {
    Value::try_from(text.as_bytes().to_vec()).expect("short")
}

fn put(name: &str, text: &str) -> Request {
    Request::put(key(name), value(text))
}
