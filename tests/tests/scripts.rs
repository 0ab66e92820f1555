//! Runs the golden scripts in `tests/scripts`; see `tests::script`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use distdb_protocol::modes::Mode;
use tests::script::{Runner, durable};

/// One test for each script, and one that sees to it that none is forgotten.
macro_rules! scripts {
    ($mode:literal, $runner:expr; $($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                let script = directory($mode).join(stringify!($name));
                goldenscript::run(&mut $runner, script).expect("a script that can be run");
            }
        )*

        #[test]
        fn every_script_is_run() {
            let known = BTreeSet::from([$(stringify!($name).to_owned()),*]);
            assert_eq!(there($mode), known);
        }
    };
}

scripts! {
    "broadcast", Runner::default();
    chunked_sync
    concurrent_puts_converge
    delete_survives_sync
    donor_behind
    donor_dies_mid_sync
    doubt_ends_with_who_has_none
    founded_in_doubt_then_merges
    long_sync_outlives_its_link
    lost_write_is_counted_and_repaired
    name_reuse_after_wipe
    not_ready_until_synced
    old_snapshot_does_not_overwrite
    prefix_delete_and_watch
    put_reaches_all
    reconnect_neither_repeats_nor_reorders
    removed_member_is_told
    restarted_node_never_reuses_a_version
    two_fresh_nodes_found
    unreachable_member_does_not_block
    unready_writes_and_founders
    write_during_sync
}

mod raft {
    use super::*;

    scripts! {
        "raft", durable::Runner::new(Mode::Raft);
        commit_needs_a_majority_of_disks
        deposed_leader_learns_each_outcome
        deposed_leader_renews_no_lease
        deposed_leader_serves_no_read
        figure_8
        forwarded_write_across_leaders
        handover_waits_for_its_target
        late_append_truncates_nothing
        late_snapshot_is_ignored
        late_sync_of_a_replaced_entry
        later_term_beats_longer_log
        lease_across_a_leader_change
        new_leader_reads_after_its_first_commit
        one_membership_change_at_a_time
        pre_vote_protects_the_leader
        snapshot_replaces_a_conflicting_log
        uncommitted_membership_change_is_undone
        vote_leaves_after_its_sync
        vote_survives_a_restart
    }
}

mod causal {
    use super::*;

    scripts! {
        "causal", durable::Runner::new(Mode::Causal);
        ack_waits_for_the_members_disk
        add_wins_over_a_concurrent_remove
        concurrent_increments_add_up
        concurrent_puts_are_siblings
        concurrent_resolutions_do_not_grow
        deleted_key_stays_deleted
        effect_waits_for_its_cause
        last_writer_wins_in_any_order
        lost_ack_counts_nothing_twice
        lost_write_is_sent_again
        put_replaces_only_what_its_client_saw
        put_survives_a_concurrent_delete
        removal_ends_the_wait_for_acks
        removed_members_write_is_relayed
        restarted_writer_sends_what_it_owes
        session_waits_for_what_it_has_seen
        too_few_acks_undo_nothing
        unsynced_write_is_never_seen
        writes_out_of_order_and_twice
    }
}

fn there(mode: &str) -> BTreeSet<String> {
    let entries = directory(mode).read_dir().expect("the directory of scripts");
    let names = entries.map(|entry| entry.expect("its entries").file_name());
    names.map(|name| name.to_string_lossy().into_owned()).collect()
}

fn directory(mode: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(mode)
}
