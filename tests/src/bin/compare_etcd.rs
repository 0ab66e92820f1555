//! Compares distdb with etcd: `compare_etcd SEED COUNT` sends COUNT random requests to both,
//! starting from SEED.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for a terminal")]

use std::process::ExitCode;

use tests::etcd;

/// What a pair of servers is asked, which begins empty. History is compacted many times meanwhile.
const SEQUENCE: usize = 1_000;

fn main() -> ExitCode {
    let numbers: Option<Vec<usize>> =
        std::env::args().skip(1).map(|text| text.parse().ok()).collect();
    let Some(&[first, count]) = numbers.as_deref() else {
        eprintln!("usage: compare_etcd SEED COUNT");
        return ExitCode::from(2);
    };
    for (seed, done) in (first as u64..).zip((0..count).step_by(SEQUENCE)) {
        if let Err(told) = etcd::compare(seed, SEQUENCE.min(count - done)) {
            println!("seed {seed}: distdb and etcd differ\n\n{told}\n");
            println!("see it again with make compare-etcd SEED={seed}");
            return ExitCode::FAILURE;
        }
    }
    println!("{count} operations from seed {first} on were answered alike");
    ExitCode::SUCCESS
}
