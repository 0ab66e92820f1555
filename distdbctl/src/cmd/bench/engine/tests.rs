use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::thread;

use super::*;
use crate::cmd::bench::flags::{BenchArgs, BenchOperation};
use crate::flags::FreshnessFlags;

/// Starts a fake node that replies to `answers` requests with `answer`, and then disappears.
fn start_fake_node(path: &Path, answers: usize, answer: &'static str) {
    let listener = UnixListener::bind(path).unwrap();
    let path = path.to_owned();
    thread::spawn(move || {
        let mut left = answers;
        let mut open = Vec::new();
        while left > 0 {
            let (stream, _) = listener.accept().unwrap();
            for line in BufReader::new(stream.try_clone().unwrap()).lines() {
                if line.is_err() || left == 0 {
                    break;
                }
                left -= 1;
                writeln!(&stream, "{answer}").unwrap();
            }
            open.push(stream);
        }
        std::fs::remove_file(path).unwrap();
    });
}

fn run(sockets: Vec<PathBuf>, duration: Duration) -> BenchStats {
    let mut engine = BenchEngine::connect(
        sockets,
        1,
        &GlobalFlags { timeout: Duration::from_secs(5), ..GlobalFlags::default() },
    )
    .unwrap();
    let bench = BenchArgs {
        op: BenchOperation::Put,
        clients: 1,
        duration,
        value_size: 5,
        keys: 10,
        key_prefix: "bench/".to_owned(),
        acks: distdb_protocol::ops::acks::Acks::default(),
        keep: false,
        freshness: FreshnessFlags::default(),
        watchers: 1,
        connections: 1,
    };
    let timeout = Duration::from_secs(5);
    let end = Some(Instant::now() + duration);
    let limits = BenchLimits { end, timeout, applied: Applied::Unknown };
    engine.run(&mut BenchWorkload::random(&bench), &limits, |_, _| ()).unwrap()
}

/// Long enough for a few requests on a busy machine.
const RUN_TIME: Duration = Duration::from_secs(1);

const YES: &str = r#"{"ok":true,"header":{"node":"n"},"result":{"revision":7}}"#;
const NO_LEADER: &str = r#"{"ok":false,"header":{"node":"n"},"error":{"code":"no_leader","applied":"no","message":"m"}}"#;

/// A client must continue on another node, so that the benchmark can measure a failover.
#[test]
fn a_client_whose_node_dies_goes_to_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let sockets = ["a", "b"].map(|name| dir.path().join(name)).to_vec();
    start_fake_node(&sockets[0], 3, YES);
    start_fake_node(&sockets[1], usize::MAX, YES);
    let stats = run(sockets, RUN_TIME);
    assert!(stats.successes > 3, "{stats:?}");
    assert_eq!(stats.failures.get("disconnected"), Some(&1));
    assert_eq!(stats.unknown, 1);
    assert!(stats.longest_gap >= FAILURE_PAUSE);
}

#[test]
fn a_run_without_any_node_left_ends_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let sockets = vec![dir.path().join("a")];
    start_fake_node(&sockets[0], 3, YES);
    let stats = run(sockets, RUN_TIME);
    assert_eq!(stats.successes, 3);
    assert!(stats.longest_gap >= Duration::from_millis(100), "{stats:?}");
}

#[test]
fn a_failure_is_counted_and_does_not_end_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let sockets = vec![dir.path().join("a")];
    start_fake_node(&sockets[0], usize::MAX, NO_LEADER);
    let stats = run(sockets, RUN_TIME);
    assert_eq!((stats.successes, stats.unknown), (0, 0));
    assert!(stats.failures["no_leader"] > 1, "{stats:?}");
}
