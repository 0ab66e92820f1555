#![expect(clippy::cast_possible_truncation, reason = "the numbers are small")]

mod fixture;
mod following;
mod random_histories;
mod wrong_clocks;

use std::time::Duration;

use distdb_protocol::clock::{self, Dot};
use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::request::Call;
use distdb_protocol::term::Stamp;
use distdb_protocol::time::millis;

use super::directory::{Chain, Keep};
use super::format::{BackupError, Reader};
use super::*;
use crate::causal::hybrid::Timestamp;
use crate::causal::version::Version;
use crate::kv::command::{Command, Origin};

/// One of each kind that a backup holds.
const LINES: [&str; 12] = [
    r#"{"op":"mode_set","prefix":"c/","mode":"causal"}"#,
    r#"{"op":"put","key":"a","value":"1"}"#,
    r#"{"op":"lease_grant","ttl_ms":600000,"lease":"1a"}"#,
    r#"{"op":"put","key":"b","value":"2","lease":"1a"}"#,
    r#"{"op":"lock","name":"l","lease":"1a"}"#,
    r#"{"op":"put","key":"short","value":"3","ttl_ms":1500}"#,
    r#"{"op":"access_allow","who":"deploy","rights":["read"],"yes":true}"#,
    r#"{"op":"txn","then":[{"op":"put","key":"a","value":"4"},{"op":"incr","key":"n"}]}"#,
    r#"{"op":"put","key":"once","value":"5","once":"job"}"#,
    r#"{"op":"delete","key":"a"}"#,
    r#"{"op":"lease_revoke","lease":"1a"}"#,
    r#"{"op":"put","key":"a","value":"6","ttl_ms":600000}"#,
];

/// The contents before the first line, and after each: one a second.
fn moments() -> Vec<Contents> {
    moments_of(&LINES)
}

fn moments_of(lines: &[&str]) -> Vec<Contents> {
    let mut state = State::new(Mode::Raft);
    let mut causal = Default::default();
    let mut broadcast = Default::default();
    let mut all = Vec::new();
    for index in 0..=lines.len() as u64 {
        let unix_ms = 1_000 * index;
        if let Some(line) = lines.get((index as usize).wrapping_sub(1)) {
            let Call { request, once, .. } = Call::parse(line.as_bytes()).unwrap();
            let command = Command::Asked(request).encode(&Origin { once, ..Origin::default() });
            state.apply(index, Stamp { log_ms: unix_ms, unix_ms }, &command);
            write_elsewhere(index, &mut causal, &mut broadcast);
        }
        let cluster = ClusterId(7);
        let node = "n1".parse().unwrap();
        let state = state.clone();
        let causal = causal.clone();
        let broadcast = broadcast.clone();
        all.push(Contents {
            cluster,
            node,
            mode: Mode::Raft,
            unix_ms,
            index,
            state,
            causal,
            broadcast,
            voters: None,
        });
    }
    all
}

fn write_elsewhere(number: u64, causal: &mut causal::Snapshot, spread: &mut broadcast::Store) {
    let key = |prefix| Key::try_from(format!("{prefix}/{}", number % 3).as_str()).unwrap();
    let version = |node| Version {
        dot: Dot { node: NodeId(node), counter: number },
        lamport: number,
        time: Timestamp::default(),
        created: 1,
        writes: 1,
        value: [b'0' + node as u8].into(),
    };
    causal.store.load(key("c"), (0..number % 4).map(version).collect());
    let version =
        clock::version::Version { clock: number, node: NodeId(1), incarnation: Incarnation(1) };
    let value = (!number.is_multiple_of(5)).then(|| b"v".to_vec().try_into().unwrap());
    let entry = broadcast::Entry { version, created: 1, writes: 1, value };
    spread.merge(broadcast::Write { key: key("b"), entry });
}

fn full(contents: &Contents) -> Vec<u8> {
    let mut bytes = Vec::new();
    contents.write(true, &mut bytes).unwrap();
    bytes
}

/// A section for every `step` lines. If `is_restarted`, each is made without the one before.
fn changes(moments: &[Contents], step: usize, is_restarted: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    let ends = moments.iter().step_by(step);
    for (then, now) in ends.clone().zip(ends.skip(1)) {
        let known = Some(then).filter(|_| !is_restarted);
        now.write_changes(then.state.revision, known, &mut bytes).unwrap();
    }
    bytes
}

#[test]
fn a_full_backup_restores_all_of_the_state() {
    for contents in moments() {
        let restored = restore(&*full(&contents), io::empty(), None).unwrap().contents;
        assert_eq!(restored.state.tables().count(), contents.state.tables().count());
        assert_eq!(restored.state.history, contents.state.history);
        assert_eq!(
            (&restored.state.leases, &restored.state.locks),
            (&contents.state.leases, &contents.state.locks)
        );
        assert_eq!(restored.head(None, true), contents.head(None, true));
    }
}

#[test]
fn each_flipped_bit_and_each_cut_is_refused() {
    let sound = full(&moments()[9]);
    let flipped = (0..sound.len() * 8).map(|bit| {
        let mut bytes = sound.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    let cut = (0..sound.len()).map(|length| sound[..length].to_vec());
    for bytes in flipped.chain(cut).chain([[&sound[..], b"\0"].concat()]) {
        assert!(restore(&*bytes, io::empty(), None).is_err(), "{bytes:?}");
        let mut reader = Reader::new(&*bytes);
        assert!(!matches!(reader.skim(), Ok(Some(_))) || reader.end().is_err(), "{bytes:?}");
    }
}

#[test]
fn every_revision_and_every_second_can_be_restored() {
    let moments = moments();
    for (step, is_restarted) in [(1, false), (3, false), (4, true), (12, false)] {
        let full = full(&moments[0]);
        let changes = changes(&moments, step, is_restarted);
        for then in &moments {
            for until in [Moment::Revision(then.state.revision), Moment::UnixMs(then.unix_ms)] {
                let restored = restore(&*full, &*changes, Some(until)).unwrap().contents;
                assert_eq!(restored.state.store, then.state.store, "{step}: {until:?}");
            }
        }
        let newest = restore(&*full, &*changes, None).unwrap().contents;
        assert_eq!(newest.hash(), moments[12].hash());
        let beyond = restore(&*full, &*changes, Some(Moment::Revision(newest.state.revision + 1)));
        assert!(matches!(beyond, Err(BackupError::Missing(_))));
    }
}

#[test]
fn a_time_that_came_twice_is_refused() {
    let mut world = fixture::BackupFixture::new("1h:1h");
    for offset_ms in [0, 5_000, 0] {
        world.offset_ms = offset_ms;
        world.put("k", "v");
        world.idle(1);
    }
    let restored = world.directory.restore(Some(Moment::UnixMs(world.unix_ms())));
    assert!(matches!(restored, Err(RestoreError::Other(BackupError::Missing(_)))));
}

/// Version 0.2.0 dated sections by the clock of the node.
#[test]
fn the_times_of_changes_count_and_not_those_of_sections() {
    for offset_ms in [-5_000, 5_000] {
        let mut moments = moments();
        for moment in &mut moments[1..] {
            moment.unix_ms = moment.unix_ms.saturating_add_signed(offset_ms);
        }
        let full = full(&moments[0]);
        let changes = changes(&moments, 2, false);
        for (second, then) in moments.iter().enumerate() {
            let until = Moment::UnixMs(1_000 * second as u64 + 500);
            let restored = restore(&*full, &*changes, Some(until)).unwrap().contents;
            assert_eq!(restored.state.store, then.state.store, "{offset_ms}: {until:?}");
        }
    }
}

#[test]
fn keys_within_a_section_get_the_modes_that_they_need() {
    let put = r#"{"op":"put","key":"c/k","value":"v"}"#;
    let mut moments = moments_of(&[put, put]);
    moments[0].state.modes = self::moments()[1].state.modes.clone();
    assert_eq!(moments[0].state.modes.rule_of("c/k").mode(), Mode::Causal);
    let full = full(&moments[0]);
    let changes = changes(&moments, 2, false);
    let until = Moment::Revision(moments[1].state.revision);
    let state = restore(&*full, &*changes, Some(until)).unwrap().contents.state;
    assert_eq!(state.store, moments[1].state.store);
    assert_eq!(state.modes.rule_of("c/k").mode(), Mode::Raft);
}

/// The end of changes may be being written; damage before it must not look like that.
#[test]
fn changes_that_are_cut_off_end_earlier_and_damaged_ones_are_refused() {
    let moments = moments();
    let full = full(&moments[0]);
    let changes = changes(&moments, 4, false);
    for at in 0..changes.len() {
        let hash = restore(&*full, &changes[..at], None).unwrap().contents.hash();
        assert!([0, 4, 8].iter().any(|end| moments[*end].hash() == hash), "{at}");
        let mut damaged = changes.clone();
        damaged[at] ^= 0x10;
        assert!(restore(&*full, &*damaged, None).is_err(), "{at}");
    }
}

#[test]
fn changes_are_given_only_if_all_are_known() {
    let mut contents = moments().pop().unwrap();
    contents.state.history.compact(5);
    let code = |since, cluster| {
        let options =
            Backup { since: Some(since), cluster: Some(ClusterId(cluster)), ..Backup::new() };
        contents.check(&options).err().map(|failure| failure.code)
    };
    let compacted = Some(ErrorCode::Compacted);
    let behind = Some(ErrorCode::Behind);
    assert_eq!(
        [code(4, 7), code(3, 7), code(4, 8), code(99, 7)],
        [None, compacted, compacted, behind]
    );
}

/// The files were written by version 0.2.0. They must never change: add new ones beside them.
#[test]
fn backups_of_format_1_can_be_read() {
    let full = include_bytes!("../../tests/golden/1.backup");
    let changes = include_bytes!("../../tests/golden/1.changes");
    let restored = restore(&full[..], &changes[..], None).unwrap().contents;
    assert_eq!(restored.hash(), moments()[12].hash());
}

#[test]
fn old_backups_are_thinned_and_the_newest_stays() {
    let hours = |count: u64| millis(Duration::from_secs(3_600 * count));
    let keep: Keep = "24h:1h,30d:1d".parse().unwrap();
    let mut chains = Vec::new();
    for hour in 0..24 * 40 {
        chains.push(Chain { revision: hour, unix_ms: hours(hour) });
        let surplus = keep.surplus(&chains, hours(hour));
        chains.retain(|chain| !surplus.contains(chain));
    }
    let (old, recent) = chains.split_at(chains.len() - 26);
    assert!(recent.iter().map(|chain| chain.revision).eq(24 * 40 - 26..24 * 40));
    assert!(
        old.iter().all(|chain| chain.revision % 24 == 0) && (29..=31).contains(&old.len()),
        "{old:?}"
    );
    assert_eq!(keep.surplus(&chains, hours(99_999)).len(), chains.len() - 1);
    assert_eq!(
        Chain::among(chains.iter().rev().flat_map(|chain| [chain.full(), chain.changes()])),
        chains
    );
    for wrong in ["", "1h", "1h:0s", "1h:2h", "2h:1h,1h:1h"] {
        assert!(wrong.parse::<Keep>().is_err(), "{wrong}");
    }
}
