//! Regression tests for situations in which a continuous backup could lose or invent data.

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::{Moment, Read};

use super::fixture::BackupFixture;
use crate::backup::follow::Folder;
use crate::backup::timeline::{Cover, Span};
use crate::backup::{Contents, Doubt};

const KEEP: &str = "1h:1h";

#[test]
fn the_state_of_quiet_days_is_kept() {
    let mut world = started("2s:1s,10m:6s");
    for value in ["morning", "evening"] {
        world.put("k", value);
        world.idle(2);
    }
    world.idle(12);
    let yesterday = Moment::UnixMs(world.unix_ms() - 6_000);
    for value in ["mistake", "later"] {
        world.put("k", value);
        world.idle(4);
    }
    assert_eq!(value(&exact(&world, yesterday)), "evening");
    assert!(!world.directory.removed.borrow().is_empty());
}

/// Both histories end with the same key at the same revision.
#[test]
fn a_node_that_was_put_back_and_has_passed_the_backup_begins_a_new_chain() {
    let mut world = started(KEEP);
    let copy = world.node.clone();
    let lost = world.put("k", "lost");
    world.put("k", "same");
    world.idle(1);
    world.kill_follower();
    world.node = copy;
    for value in ["other", "same", "newest"] {
        world.put("k", value);
    }
    world.idle(1);
    assert_eq!(value(&world.directory.restore(None).unwrap().0), "newest");
    assert_eq!(covers(&world), [Cover::Exact, Cover::Gap, Cover::Exact]);
    let (contents, warnings) = world.directory.restore(Some(Moment::Revision(lost))).unwrap();
    assert_eq!((value(&contents), warnings), ("lost".to_owned(), vec![Doubt::Replaced]));
}

#[test]
fn a_node_that_was_put_back_is_followed_before_it_has_passed_the_backup() {
    let mut world = started("1h:1s");
    let copy = world.node.clone();
    for value in ["a", "b", "c"] {
        world.put("k", value);
        world.idle(1);
    }
    let before = world.directory.files.borrow().clone();
    world.node = copy;
    world.restart_node();
    world.put("k", "newest");
    world.idle(1);
    assert_eq!(value(&world.directory.restore(None).unwrap().0), "newest");
    assert!(world.directory.names().unwrap().iter().any(|name| name.contains(".replaced/")));
    assert!(world.directory.removed.borrow().is_empty());
    // A copy that never deletes still has the chains that were moved.
    world
        .directory
        .files
        .borrow_mut()
        .extend(before.into_iter().filter(|(name, _)| name.ends_with(".backup")));
    assert_eq!(value(&world.directory.restore(None).unwrap().0), "newest");
}

#[test]
fn a_revision_of_an_abandoned_history_is_restored_with_a_warning() {
    let mut world = started(KEEP);
    let copy = world.node.clone();
    let revisions = ["a", "b", "c"].map(|value| world.put("k", value));
    world.idle(1);
    world.node = copy;
    world.restart_node();
    world.idle(1);
    world.put("k", "new");
    world.idle(1);
    let restored = revisions
        .map(|revision| world.directory.restore(Some(Moment::Revision(revision))).unwrap());
    let [first, _, last] = restored.map(|(contents, warnings)| (value(&contents), warnings));
    assert_eq!(first, ("new".to_owned(), vec![Doubt::Reused]));
    assert_eq!(last, ("c".to_owned(), vec![Doubt::Replaced]));
}

#[test]
fn a_clock_that_was_ahead_hides_no_gap_and_ages_no_backup() {
    let mut world = started("1h:1s");
    world.put("k", "old");
    world.idle(2);
    world.offset_ms = 40 * 86_400_000;
    world.put("k", "future");
    world.idle(2);
    world.kill_follower();
    world.offset_ms = 0;
    world.put("k", "missed");
    let missed = world.unix_ms();
    world.put("k", "later");
    world.put("k", "newest");
    world.compact();
    world.idle(1);
    let (_, warnings) = world.directory.restore(Some(Moment::UnixMs(missed))).unwrap();
    assert!(matches!(*warnings, [Doubt::Gap(_), Doubt::Clock(_)]), "{warnings:?}");
    let has_missed = |span: &Span| (span.from.unix_ms..span.to.unix_ms).contains(&missed);
    assert!(
        world.directory.survey().1.iter().any(|span| span.cover == Cover::Gap && has_missed(span))
    );
    assert!(world.directory.removed.borrow().is_empty());
}

#[test]
fn a_stale_backup_is_certain_only_up_to_its_last_change() {
    let mut world = BackupFixture::new(KEEP);
    world.options.read = Some(Read::Stale);
    world.idle(1);
    let before = Moment::UnixMs(world.unix_ms());
    world.put("k", "last");
    world.idle(1);
    exact(&world, before);
    let (_, warnings) =
        world.directory.restore(Some(Moment::UnixMs(world.unix_ms() - 600))).unwrap();
    assert!(warnings.iter().any(|warning| matches!(warning, Doubt::Stale(_))), "{warnings:?}");
    assert!(covers(&world).contains(&Cover::Stale));
}

#[test]
fn a_lost_file_of_the_newest_chain_is_reported() {
    let mut world = started("1h:2s");
    for value in ["a", "b", "c"] {
        world.put("k", value);
        world.idle(1);
    }
    let newest = world.directory.chains().pop().unwrap();
    let changes = world.directory.files.borrow_mut().remove_entry(&newest.changes());
    assert_eq!(world.directory.restore(None).unwrap().1, [Doubt::Short(newest.changes())]);
    world.directory.files.borrow_mut().extend(changes);
    world.directory.files.borrow_mut().remove(&newest.full());
    let error = world.directory.restore(None).unwrap_err().to_string();
    assert!(error.starts_with(&newest.full()) && error.contains("--at"), "{error}");
}

#[test]
fn a_lease_that_came_and_went_without_a_follower_keeps_its_time() {
    let (mut world, revision) = with_a_brief_key();
    world.restart_node();
    world.idle(1);
    let leases = exact(&world, Moment::Revision(revision)).state.leases;
    assert_eq!(leases.iter().map(|(_, lease)| lease.ttl_ms).collect::<Vec<_>>(), [86_400_000]);
}

#[test]
fn a_lease_that_no_node_remembers_is_reported() {
    let (mut world, revision) = with_a_brief_key();
    world.node.take_snapshot();
    world.restart_node();
    world.idle(1);
    let (_, warnings) = world.directory.restore(Some(Moment::Revision(revision))).unwrap();
    assert!(warnings.contains(&Doubt::Leases(1, key())), "{warnings:?}");
    assert_eq!(covers(&world), [Cover::Exact, Cover::RaftKeys, Cover::Exact]);
}

#[test]
fn a_connected_follower_gets_changes_that_were_compacted() {
    let mut world = started(KEEP);
    let revisions = ["a", "b", "c"].map(|value| world.put("k", value));
    world.compact();
    world.idle(1);
    assert_eq!(
        revisions.map(|revision| value(&exact(&world, Moment::Revision(revision)))),
        ["a", "b", "c"]
    );
    assert_eq!(world.directory.chains().len(), 1);
}

#[test]
fn zeros_after_any_part_of_the_newest_section_are_a_torn_tail() {
    let mut world = started(KEEP);
    world.put("k", "stored");
    world.idle(1);
    let name = world.directory.chains()[0].changes();
    let start = world.directory.files.borrow()[&name].len();
    world.put("k", "torn");
    world.idle(1);
    let sound = world.directory.files.borrow()[&name].clone();
    let end = sound.iter().rposition(|byte| *byte != 0).unwrap();
    for length in start..=end {
        let torn = [&sound[..length], &[0; 512]].concat();
        world.directory.files.borrow_mut().insert(name.clone(), torn);
        assert!(world.directory.survey().0[0].damage.is_none(), "{length}");
        assert_eq!(value(&world.directory.restore(None).unwrap().0), "stored");
    }
}

#[test]
fn each_cut_of_older_changes_is_damage_that_spares_the_other_chains() {
    let mut world = started("1h:2s");
    let revisions = ["a", "b", "c", "d", "e"].map(|value| (world.put("k", value), world.idle(1)).0);
    let name = world.directory.chains()[0].changes();
    let sound = world.directory.files.borrow_mut().remove(&name).unwrap();
    for length in [None].into_iter().chain((0..sound.len()).step_by(7).map(Some)) {
        let cut = length.map(|length| (name.clone(), sound[..length].to_vec()));
        world.directory.files.borrow_mut().extend(cut);
        let damaged: Vec<_> =
            world.directory.survey().0.into_iter().filter_map(|scan| scan.damage).collect();
        assert!(matches!(&*damaged, [damage] if damage.file == name), "{length:?}: {damaged:?}");
    }
    assert_eq!(value(&exact(&world, Moment::Revision(revisions[3]))), "d");
}

#[test]
fn a_damaged_newest_backup_names_the_revision_that_can_be_restored() {
    let mut world = started("1h:1s");
    let revision = world.put("k", "good");
    world.idle(1);
    let name = world.directory.chains()[1].full();
    *world.directory.files.borrow_mut().get_mut(&name).unwrap().last_mut().unwrap() ^= 1;
    let error = world.directory.restore(None).unwrap_err().to_string();
    assert!(error.starts_with(&name) && error.contains(&format!("--at {revision} ")), "{error}");
    assert_eq!(value(&exact(&world, Moment::Revision(revision))), "good");
}

/// Without keys in raft mode, only their times order the chains.
#[test]
fn the_newest_chain_stays_the_newest_if_the_clock_is_set_back() {
    let mut world = started("1h:1s");
    for (number, offset_ms) in [(1, 0), (2, -60_000), (3, -60_000)] {
        world.offset_ms = offset_ms;
        super::write_elsewhere(number, &mut world.node.causal, &mut world.node.broadcast);
        world.idle(2);
    }
    assert_eq!(world.directory.restore(None).unwrap().0.hash(), world.contents().hash());
}

fn started(keep: &str) -> BackupFixture {
    let mut world = BackupFixture::new(keep);
    assert!(world.follow(true));
    world
}

/// The follower is away while a key with a TTL is put and deleted. Returns the put's revision.
fn with_a_brief_key() -> (BackupFixture, u64) {
    let mut world = started(KEEP);
    world.put("other", "v");
    world.idle(1);
    world.kill_follower();
    let revision = world.send(r#"{"op":"put","key":"k","value":"v","ttl_ms":86400000}"#);
    world.send(r#"{"op":"delete","key":"k"}"#);
    (world, revision)
}

fn exact(world: &BackupFixture, moment: Moment) -> Contents {
    let (contents, warnings) = world.directory.restore(Some(moment)).unwrap();
    assert_eq!(warnings, []);
    contents
}

fn covers(world: &BackupFixture) -> Vec<Cover> {
    world.directory.survey().1.iter().map(|span| span.cover).collect()
}

fn key() -> Key {
    Key::try_from("k").unwrap()
}

fn value(contents: &Contents) -> String {
    String::from_utf8_lossy(contents.state.store.get(&key()).unwrap().bytes()).into_owned()
}
