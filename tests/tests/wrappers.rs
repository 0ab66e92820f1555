//! A command under a wrapper behaves as it does under flock(1).
//!
//! Each row of [`ROWS`] is a line of bash in which `./w` runs the script `./job` under the wrapper.
//! Both record what happens with `say`. Every wrapper must produce the same record as flock. The
//! rows without flock test guarantees that flock does not give.

mod rows;
mod scene;

use std::io::{self, Write};
use std::process::Command;
use std::thread;

use distdb_protocol::modes::Mode;
use tests::cluster::LocalCluster;

use crate::wrappers::rows::{CONTAINER, ROWS};
use crate::wrappers::scene::Scene;

/// A program that runs the command `$1`.
struct Wrapper {
    name: &'static str,
    /// What makes it run the command right away.
    before: &'static str,
    line: &'static str,
}

const WRAPPERS: &[Wrapper] = &[
    Wrapper { name: "flock", before: "", line: "flock file $1" },
    Wrapper { name: "lock", before: "", line: "distdbctl lock $NAME --ttl $TTL -- $1" },
    Wrapper { name: "elect", before: "", line: "distdbctl elect $NAME v --ttl $TTL -- $1" },
    Wrapper { name: "once", before: "", line: "distdbctl once $NAME --per 1d --ttl $TTL -- $1" },
    Wrapper {
        name: "queue",
        before: "distdbctl queue push $NAME item",
        line: "distdbctl queue take $NAME --ttl $TTL -- $1",
    },
    Wrapper { name: "register", before: "", line: "distdbctl register $NAME v -- $1" },
    Wrapper { name: "exec", before: "", line: "distdbctl exec app/ --restart -q -- $1" },
    Wrapper { name: "watch", before: "", line: "distdbctl watch k --initial --count 1 -- $1" },
    Wrapper {
        name: "reload",
        before: "echo '{{k}}' >template",
        line: r#"distdbctl render template file --once --reload "exec $1""#,
    },
    Wrapper {
        name: "check",
        before: "echo '{{k}}' >template",
        line: r#"distdbctl render template file --once --check "exec $1""#,
    },
];

#[test]
fn each_wrapper_is_as_transparent_as_flock() {
    let cluster = LocalCluster::start(1, Mode::Raft);
    cluster.client(0).put("k", "v").expect("the node is ready");
    cluster.client(0).put("app/A", "v").expect("the node is ready");
    let socket = &cluster.socket(0);
    let has_containers = has_containers();
    thread::scope(|scope| {
        for wrapper in WRAPPERS {
            scope.spawn(move || {
                let rows = ROWS.iter().filter(|row| row.among.contains(&wrapper.name));
                for row in rows.filter(|row| has_containers || !row.line.contains("$CONTAINER")) {
                    for has_terminal in row.terminal {
                        Scene::begin(row, wrapper, *has_terminal, socket).play();
                    }
                }
            });
        }
    });
}

fn has_containers() -> bool {
    let line = format!("{CONTAINER} --mount-proc true");
    let works = Command::new("sh").args(["-c", &line]).output().is_ok_and(|it| it.status.success());
    if !works {
        // Not by a macro: of tests that pass, what these print is not shown.
        let _ = writeln!(io::stderr(), "skipped: {line:?} fails, and so the rows with containers");
    }
    works
}
