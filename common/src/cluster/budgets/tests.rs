use distdb_protocol::ops::request::Call;
use proptest::prelude::*;

use super::*;
use crate::config::StorageLimits;

const QUOTA: u64 = 64 << 20;

const CLASSES: [Class; 6] =
    [Class::Item, Class::Ordinary, Class::Cleanup, Class::Value, Class::Lock, Class::Admin];

fn empty(quota: u64) -> Space {
    let own = StorageLimits {
        history_bytes: quota / 2,
        history_events: 250_000,
        quota_bytes: Some(quota),
        memory_bytes: 4 * quota,
        is_quota_default: true,
        is_history_default: true,
    };
    Space::empty(Limits::of_members(own, &[own]))
}

/// Any budget may be empty, full, or far beyond its limit. Coordination itself holds nothing.
fn spaces() -> impl Strategy<Value = Space> {
    let bytes = prop_oneof![Just(0), 0..QUOTA / 2, 0..2 * QUOTA];
    prop::array::uniform7(bytes).prop_map(|[data, clients, once, causal, others, keys, deleted]| {
        Space {
            raft: RaftBytes { data, clients, once, ..RaftBytes::default() },
            causal_keys: causal,
            causal_clients: others,
            broadcast_keys: keys,
            tombstones: deleted,
            ..empty(QUOTA)
        }
    })
}

fn demands() -> impl Strategy<Value = Demand> {
    let mode = prop::sample::select(vec![Mode::Raft, Mode::Causal, Mode::Broadcast]);
    let class = prop::sample::select(CLASSES.to_vec());
    let parts = (mode, class, prop::option::of(1..2_u64 << 20), any::<[bool; 3]>());
    parts.prop_map(|(mode, class, stored_bytes, [client, once, key])| Demand {
        mode,
        class,
        stored_bytes,
        is_new_client: client && mode != Mode::Broadcast,
        has_new_once_id: once && mode == Mode::Raft,
        adds_broadcast_key: key && mode == Mode::Broadcast,
    })
}

proptest! {
    #[test]
    fn bookkeeping_refuses_only_what_adds_to_it(space in spaces(), demand in demands()) {
        let mut without = space;
        if !demand.is_new_client || demand.mode != Mode::Raft {
            without.raft.clients = 0;
        }
        if !demand.is_new_client || demand.mode != Mode::Causal {
            without.causal_clients = 0;
        }
        if !demand.has_new_once_id {
            without.raft.once = 0;
        }
        if !demand.adds_broadcast_key {
            without.tombstones = 0;
        }
        prop_assert_eq!(space.check(&demand), without.check(&demand));
    }

    #[test]
    fn raft_mode_has_half_of_the_quota(mut space in spaces(), data in 0..QUOTA / 2) {
        space.raft.data = data;
        prop_assert_eq!(space.check(&Demand::put(Mode::Raft, 2 << 20)), Ok(()));
    }

    #[test]
    fn no_other_data_takes_the_reserve(space in spaces()) {
        for class in [Class::Value, Class::Lock] {
            let demand = Demand { class, ..Demand::put(Mode::Raft, 2_048) };
            prop_assert_eq!(space.check(&demand), Ok(()));
        }
    }

    #[test]
    fn where_the_worst_write_fits_any_does(space in spaces(), demand in demands()) {
        let worst = Demand::worst(demand.mode, demand.stored_bytes.unwrap_or(1));
        prop_assert!(space.check(&worst).is_err() || space.check(&demand).is_ok());
    }
}

/// Adds to the bytes that `field` selects until `demand` is refused, and returns them.
fn flood(space: &mut Space, demand: Demand, field: fn(&mut Space) -> &mut u64) -> u64 {
    while space.check(&demand).is_ok() {
        *field(space) += QUOTA / 256;
    }
    *field(space)
}

#[test]
fn all_keys_and_either_kind_of_bookkeeping_fit_into_the_memory() {
    let mut space = empty(QUOTA);
    let new_key = Demand { adds_broadcast_key: true, ..Demand::put(Mode::Broadcast, 1) };
    let tombstones = flood(&mut space, new_key, |space| &mut space.tombstones);
    let client = |mode| Demand { class: Class::Lock, is_new_client: true, ..Demand::nothing(mode) };
    let once = Demand { has_new_once_id: true, ..Demand::nothing(Mode::Raft) };
    let retries = flood(&mut space, client(Mode::Raft), |space| &mut space.raft.clients)
        + flood(&mut space, client(Mode::Causal), |space| &mut space.causal_clients)
        + flood(&mut space, once, |space| &mut space.raft.once)
        + space.limits.replies_bytes_max();
    // Raft mode comes last, because it has its half whatever the other modes hold.
    let keys = flood(&mut space, Demand::put(Mode::Causal, 1), |space| &mut space.causal_keys)
        + flood(&mut space, Demand::put(Mode::Raft, 1), |space| &mut space.raft.data)
        + QUOTA / RESERVE_PARTS;
    let memory = 4 * QUOTA;
    assert!(keys + tombstones.max(retries) <= memory / 100 * 80, "{keys} {tombstones} {retries}");
}

#[test]
fn a_flood_of_clients_leaves_space_for_the_later_classes() {
    for quota in [1 << 20, QUOTA, 1 << 40] {
        let mut space = empty(quota);
        for class in [Class::Ordinary, Class::Cleanup, Class::Value, Class::Lock] {
            let demand = Demand { class, is_new_client: true, ..Demand::nothing(Mode::Raft) };
            let before = space.raft.clients;
            while space.check(&demand).is_ok() {
                space.raft.clients += CLIENT_BYTES as u64;
            }
            assert!(space.raft.clients - before > 100 * CLIENT_BYTES as u64, "{class:?}");
        }
        assert!(space.raft.clients <= CLIENTS_BYTES_MAX as u64);
    }
}

#[test]
fn the_reserve_has_an_end_and_values_leave_half_of_it() {
    let mut space = empty(QUOTA);
    space.raft.data = QUOTA;
    let demand = |class| Demand { class, ..Demand::put(Mode::Raft, 1_024) };
    while space.check(&demand(Class::Value)).is_ok() {
        space.raft.data += 1_024;
        space.raft.values += 1_024;
    }
    assert_eq!(space.raft.data, QUOTA + QUOTA / 16);
    while space.check(&demand(Class::Lock)).is_ok() {
        space.raft.data += 1_024;
        space.raft.locks += 1_024;
    }
    assert_eq!(space.raft.locks, QUOTA / 8);
    assert_eq!(space.check(&demand(Class::Lock)), Err(Budget::Reserve));
}

#[test]
fn each_request_has_its_class() {
    let put = |key: &str, bytes| format!(r#""put","key":"{key}","value":"{}""#, "v".repeat(bytes));
    let txn = |keys: [&str; 2]| {
        format!(r#""txn","then":[{{"op":{}}},{{"op":{}}}]"#, put(keys[0], 1), put(keys[1], 1))
    };
    let lock = |bytes| format!(r#""lock","name":"l","lease":"1","value":"{}""#, "v".repeat(bytes));
    let table = [
        (put("k", 1), Class::Ordinary),
        (put("services/web/1", 1_024), Class::Value),
        (put("services/web/1", 1_025), Class::Ordinary),
        (put("services-old/1", 1), Class::Ordinary),
        (put("once/n", 1), Class::Value),
        (put("rollout/r/good", 1), Class::Value),
        (put("queue/items/sleep/1", 1), Class::Value),
        (put("queue/q/items/1", 1), Class::Ordinary),
        (txn(["queue/q/taken/1", "queue/q/tries/1"]), Class::Value),
        (txn(["once/n", "k"]), Class::Ordinary),
        (lock(1_024), Class::Lock),
        (r#""lease_grant","ttl_ms":1000"#.to_owned(), Class::Lock),
        (r#""queue_push","queue":"q","value":"v""#.to_owned(), Class::Item),
        (r#""queue_take","queue":"q","ttl_ms":1000"#.to_owned(), Class::Lock),
        (
            r#""queue_finish","queue":"q","item":"1","lease":"1","revision":9"#.to_owned(),
            Class::Lock,
        ),
        (r#""delete","key":"k""#.to_owned(), Class::Cleanup),
        (r#""compact","keep_ms":1000"#.to_owned(), Class::Admin),
    ];
    for (fields, class) in table {
        let call = Call::parse(format!(r#"{{"op":{fields}}}"#).as_bytes()).expect(&fields);
        assert_eq!(Demand::of(&call.request, Mode::Raft, 1).class, class, "{fields}");
    }
}
