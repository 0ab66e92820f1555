//! The integration tests, as one program: it is linked once, and tests that wait for daemons run
//! beside those of other files. `cargo test -p tests --test all cluster_raft::` runs one file.

mod budgets;
mod client_fences;
mod client_follow;
mod client_jobs;
mod client_library;
mod client_omissions;
mod client_permissions;
mod client_raw;
mod cluster_btrfs;
mod cluster_causal;
mod cluster_causal_away;
mod cluster_causal_crashes;
mod cluster_data;
mod cluster_disk;
mod cluster_links;
mod cluster_members;
mod cluster_memory;
mod cluster_partitions;
mod cluster_raft;
mod cluster_replication;
mod cluster_sessions;
mod enrolment;
mod failure_detection;
mod forming;
mod in_memory;
mod kit;
mod linearizability;
mod model;
mod mutants;
mod operator;
mod process_trees;
mod properties;
mod recovery;
mod reinstalling;
mod restoring;
mod rules;
mod scripts;
mod sim;
mod soak;
mod strangers;
mod under_load;
mod unsent_writes;
mod voters;
mod wire;
mod wire_causal;
mod wire_kv;
mod wire_raft;
mod wrappers;

use std::fs;
use std::path::Path;

/// Cargo does not look for these files, so one that is not listed would silently not run.
#[test]
fn each_file_is_a_module() -> std::io::Result<()> {
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if name != "all" && path.extension().is_some_and(|extension| extension == "rs") {
            assert!(include_str!("all.rs").contains(&format!("\nmod {name};\n")), "{name}");
        }
    }
    Ok(())
}
