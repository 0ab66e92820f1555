use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::thread::JoinHandle;

use distdb_protocol::client::session::{Seen, concerns};
use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::identity::{ClusterId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::{Get, Put, Range, Read, Selection};
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;
use proptest::prelude::*;

use crate::cli::args::{self, CliArgs};
use crate::connect::client::CliNodeClient;
use crate::connect::client::session::file::SessionFile;
use crate::error::exit::CliExitCode;

fn seen(dots: &[(u64, u64)], revision: u64) -> Seen {
    let dot = |(node, counter): &(u64, u64)| Dot { node: NodeId(*node), counter: *counter };
    Seen::new(None, Context::of(dots.iter().map(dot).collect()), revision)
}

fn any_seen() -> impl Strategy<Value = Seen> {
    let dots = prop::collection::vec((0_u64..4, 1_u64..5), 0..6);
    (dots.clone(), dots, 0_u64..5).prop_map(|(all, single, revision)| {
        let mut seen = seen(&all, revision);
        for (node, counter) in single {
            seen.context.add(Dot { node: NodeId(node), counter });
        }
        seen
    })
}

fn merged(one: &Seen, other: &Seen) -> Seen {
    let mut both = one.clone();
    both.merge(other);
    both
}

/// Whether `one` has seen everything that `other` has.
fn has(one: &Seen, other: &Seen) -> bool {
    merged(one, other) == *one
}

proptest! {
    /// The result is the same in whatever order, and however often, a script's branches are merged.
    #[test]
    fn a_merge_is_the_least_upper_bound(a in any_seen(), b in any_seen(), c in any_seen()) {
        let both = merged(&a, &b);
        prop_assert_eq!(&both, &merged(&b, &a));
        prop_assert_eq!(merged(&both, &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(&merged(&a, &a), &a);
        prop_assert!(has(&both, &a) && has(&both, &b));
        prop_assert_eq!(has(&c, &both), has(&c, &a) && has(&c, &b));
    }
}

/// Returns a session file, not yet created, in a new temporary directory.
fn fresh() -> (tempfile::TempDir, SessionFile, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("session");
    (dir, SessionFile::new(path.clone()), path)
}

fn entries(dir: &tempfile::TempDir) -> usize {
    fs::read_dir(dir.path()).unwrap().count()
}

#[test]
fn a_file_that_is_not_there_or_empty_has_seen_nothing() {
    let (_dir, file, path) = fresh();
    assert_eq!(file.load(), Ok(Seen::default()));
    assert!(!path.exists());
    fs::write(&path, "").unwrap();
    assert_eq!(file.load(), Ok(Seen::default()));
    file.add(&seen(&[(26, 5)], 7)).unwrap();
    let line = "{\"version\":1,\"context\":\"000000000000001a:5\",\"revision\":7}\n";
    assert_eq!(fs::read_to_string(&path).unwrap(), line);
}

/// C17: concurrent writers lose no update, never expose a partial file, and leave no temporary
/// file.
#[test]
fn writers_side_by_side_lose_nothing() {
    const WRITERS: u64 = 8;
    const ROUNDS: u64 = 50;
    let (dir, file, _) = fresh();
    let write = |node: u64| {
        let file = file.clone();
        std::thread::spawn(move || {
            for round in 1..=ROUNDS {
                file.add(&seen(&[(node, round)], node * ROUNDS + round)).unwrap();
                // An update is visible at once, whatever the other writers do.
                assert!(has(&file.load().unwrap(), &seen(&[(node, round)], 0)));
            }
        })
    };
    let writers: Vec<_> = (1..=WRITERS).map(write).collect();
    for writer in writers {
        writer.join().unwrap();
    }
    let all: Vec<_> = (1..=WRITERS).map(|node| (node, ROUNDS)).collect();
    assert_eq!(file.load(), Ok(seen(&all, WRITERS * ROUNDS + ROUNDS)));
    assert_eq!(entries(&dir), 1);
}

#[test]
fn what_is_no_session_is_refused_and_left_as_it_is() {
    let (_dir, file, path) = fresh();
    for text in [
        "alice\n",
        "{}",
        r#"{"version":2,"context":"","revision":1}"#,
        r#"{"version":1,"context":"node1:5","revision":1}"#,
        r#"{"version":1,"context":"","revision":-1}"#,
        &" ".repeat(2 * 1024 * 1024),
    ] {
        fs::write(&path, text).unwrap();
        for outcome in [file.load().map(drop), file.add(&seen(&[(1, 1)], 1))] {
            assert_eq!(outcome.unwrap_err().exit(), CliExitCode::BAD_DATA, "{text:.50}");
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
    let directory = SessionFile::new(path.parent().unwrap().to_owned());
    assert_eq!(directory.load().unwrap_err().exit(), CliExitCode::BAD_DATA);
    let device = SessionFile::new("/dev/null".into());
    assert_eq!(device.load().unwrap_err().exit(), CliExitCode::BAD_DATA);
}

/// A revision of one cluster means nothing in another, where a read might wait for it in vain.
#[test]
fn a_session_belongs_to_one_cluster() {
    let (_dir, file, _) = fresh();
    let [one, other] = [7, 8].map(|id| Some(ClusterId(id)));
    let bound = file.check(seen(&[], 7), one).unwrap();
    file.add(&bound).unwrap();
    assert_eq!(file.check(file.load().unwrap(), one), Ok(bound));
    let error = file.check(file.load().unwrap(), other).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::BAD_DATA);
}

#[test]
fn what_can_not_be_written_is_refused_before_anything_is_asked() {
    let (dir, _, _) = fresh();
    let nowhere = SessionFile::new(dir.path().join("nowhere/session"));
    assert_eq!(nowhere.load().unwrap_err().exit(), CliExitCode::NO_OUTPUT);
    assert_eq!(nowhere.add(&seen(&[], 1)).unwrap_err().exit(), CliExitCode::NO_OUTPUT);
}

#[test]
fn a_link_stays_one_and_the_file_keeps_its_mode() {
    let (dir, target, path) = fresh();
    fs::write(&path, "").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let link = dir.path().join("link");
    symlink("session", &link).unwrap();
    SessionFile::new(link.clone()).add(&seen(&[], 7)).unwrap();
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(target.load(), Ok(seen(&[], 7)));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
}

fn key() -> Key {
    Key::try_from("k").unwrap()
}

#[test]
fn a_request_says_what_was_seen_unless_it_says_something_else() {
    let session = seen(&[(26, 5)], 7);
    let with_session = |mut request: Request| {
        session.tell(&mut request);
        request
    };
    let context = || Some(session.context.clone());
    let put = |context| Request::Put(Put { context, ..Put::new(key(), Value::default()) });
    assert_eq!(with_session(put(None)), put(context()));
    let other = Some(seen(&[(1, 1)], 0).context);
    assert_eq!(with_session(put(other.clone())), put(other));
    let get = |read, context, min_revision| {
        Request::Get(Get { read, context, min_revision, ..Get::new(key()) })
    };
    let by_session = Some(Read::Seen);
    let stale = Some(Read::Stale);
    assert_eq!(with_session(get(None, None, None)), get(by_session, context(), Some(7)));
    let request = get(Some(Read::Session), None, None);
    assert_eq!(with_session(request), get(by_session, context(), Some(7)));
    assert_eq!(with_session(get(stale, None, None)), get(stale, None, None));
    let range =
        Range { read: by_session, context: context(), min_revision: Some(7), ..Range::default() };
    assert_eq!(with_session(Request::List(Range::default())), Request::List(range));
    let mut first = put(None);
    Seen::default().tell(&mut first);
    assert_eq!(first, put(None));
    let mut fenced = Request::Put(Put { previous: true, ..Put::new(key(), Value::default()) });
    assert_eq!(with_session(fenced.clone()), fenced);
    assert!(concerns(&mut fenced) && !concerns(&mut Request::Status));
    assert!(concerns(&mut Request::delete(Selection::Key(key()))));
}

const HELLO: &str = r#"{"ok":true,"header":{"node":"n"},"result":{"protocol":1,"version":"0.2.0","node":"n","cluster":null,"features":[],"limits":{"line_bytes":1,"nesting":1,"outstanding":1,"key_bytes":1,"value_bytes":1},"peer":null}}"#;

/// Starts a fake daemon that answers `hello` by itself, and other requests with `answers`. Its
/// thread returns those other requests.
fn daemon(dir: &tempfile::TempDir, answers: Vec<&'static str>) -> JoinHandle<Vec<Request>> {
    let listener = UnixListener::bind(dir.path().join("socket")).unwrap();
    std::thread::spawn(move || {
        let mut answers = answers.into_iter();
        let mut got = Vec::new();
        while answers.len() > 0 {
            let (stream, _) = listener.accept().unwrap();
            for line in BufReader::new(stream.try_clone().unwrap()).lines() {
                let request = Call::parse(line.unwrap().as_bytes()).unwrap().request;
                if request == Request::Hello {
                    writeln!(&stream, "{HELLO}").unwrap();
                    continue;
                }
                got.push(request);
                let Some(answer) = answers.next() else { break };
                writeln!(&stream, "{answer}").unwrap();
                if answers.len() == 0 {
                    break;
                }
            }
        }
        got
    })
}

fn client(dir: &tempfile::TempDir) -> CliNodeClient {
    let path = |name: &str| dir.path().join(name).into_os_string().into_string().unwrap();
    let words = ["distdbctl", "--socket", &path("socket"), "--session", &path("session"), "live"];
    let CliArgs { globals, .. } = args::parse(&words.map(OsString::from)).unwrap();
    CliNodeClient::new(&globals).unwrap()
}

/// Read-your-writes: a follower that answers a write may not have applied it yet.
#[test]
fn the_revision_of_a_write_counts_and_that_of_other_modes_does_not() {
    let (dir, file, _) = fresh();
    let daemon = daemon(
        &dir,
        vec![
            r#"{"ok":true,"header":{"node":"n","mode":"raft","term":2,"revision":4},"result":{"revision":9}}"#,
            r#"{"ok":true,"header":{"node":"n","mode":"causal","revision":70},"result":{"revision":70,"acks":["n"],"context":"000000000000001a:5"}}"#,
            r#"{"ok":true,"header":{"node":"n","mode":"broadcast","revision":80},"result":{"revision":80,"sent_to":1}}"#,
            r#"{"ok":true,"header":{"node":"n","mode":"raft","term":2,"revision":9,"served":"session"},"result":{"found":false}}"#,
        ],
    );
    let mut client = client(&dir);
    for _ in 0..3 {
        let _: reply::Written = client.call(&Request::put(key(), Value::default())).unwrap();
    }
    assert_eq!(file.load(), Ok(seen(&[(26, 5)], 9)));
    let _: reply::Get = client.call(&Request::get(key(), None)).unwrap();
    let got = daemon.join().unwrap();
    let context = Some(seen(&[(26, 5)], 0).context);
    let read = Some(Read::Seen);
    let min_revision = Some(9);
    assert_eq!(got[0], Request::put(key(), Value::default()));
    assert_eq!(got[3], Request::Get(Get { read, context, min_revision, ..Get::new(key()) }));
}

/// A refused write advances the session too: a client that learned that a key exists must find it.
#[test]
fn what_a_write_was_refused_by_is_seen() {
    let (dir, file, _) = fresh();
    let refused = r#"{"ok":false,"header":{"node":"n","mode":"raft","term":2,"revision":9},"error":{"code":"condition_failed","applied":"no","message":"m"}}"#;
    let daemon = daemon(&dir, vec![refused]);
    let put = client(&dir).call::<reply::Written>(&Request::put(key(), Value::default()));
    assert_eq!(put.unwrap_err().exit(), CliExitCode::CONDITION_FAILED);
    daemon.join().unwrap();
    assert_eq!(file.load(), Ok(seen(&[], 9)));
    assert_eq!(Seen::of(refused.as_bytes()), Ok(seen(&[], 9)));
}
