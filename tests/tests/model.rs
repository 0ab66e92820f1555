//! Applies random commands to both the real state and the [`Model`], and compares the results.

mod ranges;

use bytes::Bytes;
use distdb_protocol::access::Actor;
use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::keys::{Compact, Delete, Incr, Put, Range, Selection};
use distdb_protocol::ops::locks::{Claimant, LeaseGrant, Lock, NamedLease, Sharing, Unlock};
use distdb_protocol::ops::request::{OnceId, Request};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::term::Stamp;
use distdb_protocol::value::Value;
use distdb_store::kv::command::{Command, Origin, Tag};
use distdb_store::kv::history::Event;
use distdb_store::kv::lock::Claim;
use distdb_store::kv::state::State;
use distdb_store::kv::state::part::Assembly;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tests::model::{Model, ModelEvent, in_order};

const NOW: Stamp = Stamp { log_ms: 1_000, unix_ms: 1_700_000_000_000 };

const KEYS: [&[u8]; 8] = [b"a", b"ab", b"b", b"c/x", b"c/y", b"a\0", b"c/\xfe", b"c/\xff"];
const NAMES: [&str; 2] = ["a", "l"];

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly all of them are commands")]
enum Action {
    /// Time passes, and a command is done.
    Do {
        ms: u64,
        origin: Origin,
        command: Command,
    },
    /// The clock of the leader is set, ahead or back.
    Wall(u64),
    /// One of the commands before is done again.
    Again(Index),
    Sweep(usize),
    Restore,
    Check,
}

fn any_key() -> impl Strategy<Value = Key> {
    select(&KEYS).prop_map(|bytes| Key::from_bytes(bytes).expect("a key"))
}

fn any_name() -> impl Strategy<Value = Key> {
    select(&NAMES).prop_map(|text| Key::try_from(text).expect("a key"))
}

fn any_prefix() -> impl Strategy<Value = String> {
    select(&["", "a", "c/", "c/y", "z"]).prop_map(str::to_owned)
}

fn any_value() -> impl Strategy<Value = Value> {
    let texts =
        select(&["", "x", "1", " 2 ", "-7", "9223372036854775807", "nine", "10\n", "-0.50"]);
    texts.prop_map(|text| Value::try_from(text.as_bytes().to_vec()).expect("short"))
}

fn any_lease() -> impl Strategy<Value = LeaseId> {
    prop_oneof![4 => 1_u64..5, 1 => 5_u64..40].prop_map(LeaseId)
}

fn any_selection() -> impl Strategy<Value = Selection> {
    let prefix = any_prefix().prop_map(Selection::Prefix);
    prop_oneof![3 => any_key().prop_map(Selection::Key), 1 => prefix]
}

fn any_conditions() -> impl Strategy<Value = Conditions> {
    let rare = |p| proptest::bool::weighted(p);
    let revision = option::weighted(0.1, 0_u64..30);
    let value = option::weighted(0.1, any_value());
    let all = (rare(0.1), rare(0.1), revision, value, option::weighted(0.2, 0_u64..40));
    all.prop_map(|(if_absent, if_exists, if_revision, if_value, fence)| Conditions {
        if_absent,
        if_exists,
        if_revision,
        if_value,
        fence,
    })
}

fn any_put() -> impl Strategy<Value = Put> {
    let lease = option::weighted(0.3, any_lease());
    let ttl_ms = option::weighted(0.3, 1_u64..4_000);
    let put = (any_key(), any_value()).prop_map(|(key, value)| Put::new(key, value));
    let all = (put, any_conditions(), lease, ttl_ms, any::<bool>());
    all.prop_map(|(put, conditions, lease, ttl_ms, previous)| Put {
        conditions,
        lease,
        ttl_ms,
        previous,
        ..put
    })
}

fn any_compare() -> impl Strategy<Value = Compare> {
    use Relation::{AtLeast, AtMost, Equal, Greater, Less, NotEqual};
    let relations = [Equal, NotEqual, Less, Greater, AtMost, AtLeast];
    let numbers = select(&["0", "1.0", "2", "9", "-7", "-0.5", "-0.25", "9223372036854775806"]);
    let target = prop_oneof![
        numbers.prop_map(|text| Target::Number(text.parse().expect("a number"))),
        any_value().prop_map(Target::Value),
        (0_u64..4).prop_map(Target::Version),
        (0_u64..30).prop_map(Target::Create),
        (0_u64..30).prop_map(Target::Mod),
        option::of(any_lease()).prop_map(Target::Lease),
    ];
    let all = (any_key(), select(relations.to_vec()), target);
    all.prop_map(|(key, relation, target)| Compare { key, relation, target })
}

fn any_op() -> impl Strategy<Value = Request> {
    let lease = option::weighted(0.3, any_lease());
    let put = (any_key(), any_value(), lease, any::<bool>());
    prop_oneof![
        4 => put.prop_map(|(key, value, lease, previous)| {
            Request::Put(Put { lease, previous, ..Put::new(key, value) })
        }),
        4 => (any_selection(), any::<bool>()).prop_map(|(selection, previous)| {
            let previous = previous && matches!(selection, Selection::Key(_));
            Request::Delete(Delete { previous, ..Delete::new(selection) })
        }),
        1 => any_key().prop_map(|key| Request::get(key, None)),
        1 => (any_prefix(), option::of(0_u64..3))
            .prop_map(|(prefix, limit)| Request::List(Range { prefix, limit, ..Range::new() })),
        2 => (any_key(), -3_i64..4)
            .prop_map(|(key, delta)| Request::Incr(Incr { delta, ..Incr::new(key) })),
    ]
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let ops = || prop::collection::vec(any_op(), 0..5);
    let all = (prop::collection::vec(any_compare(), 0..3), ops(), ops());
    all.prop_map(|(compares, then, otherwise)| Txn { compares, then, otherwise })
}

fn any_claimant() -> impl Strategy<Value = Claimant> {
    prop_oneof![(0_u64..40).prop_map(Claimant::Token), any_lease().prop_map(Claimant::Lease)]
}

fn any_lock() -> impl Strategy<Value = Lock> {
    let slots = (0_u32..4).prop_map(Sharing::Slots);
    let sharing =
        prop_oneof![2 => Just(Sharing::Exclusive), 1 => Just(Sharing::Shared), 1 => slots];
    let all = (any_name(), any_lease(), sharing, any::<bool>());
    all.prop_map(|(name, lease, sharing, no_wait)| Lock {
        sharing,
        no_wait,
        ..Lock::new(name, lease)
    })
}

fn any_unlock() -> impl Strategy<Value = Unlock> {
    (any_name(), any_claimant()).prop_map(|(name, by)| Unlock { name, by })
}

/// What is asked about keys.
fn any_of_keys() -> impl Strategy<Value = Request> {
    let age = prop_oneof![4 => 0_u64..9_000, 1 => Just(u64::MAX)];
    let rule = select(vec![Rule::Raft, Rule::Broadcast]);
    prop_oneof![
        4 => (any_key(), any_value()).prop_map(|(key, value)| Request::put(key, value)),
        4 => any_put().prop_map(Request::Put),
        3 => any_selection().prop_map(Request::delete),
        2 => (any_selection(), any_conditions(), any::<bool>()).prop_map(
            |(selection, conditions, previous)| {
                Request::Delete(Delete { conditions, previous, ..Delete::new(selection) })
            }
        ),
        1 => (any_key(), prop_oneof![-3_i64..4, Just(i64::MAX)])
            .prop_map(|(key, delta)| Request::Incr(Incr { delta, ..Incr::new(key) })),
        5 => any_txn().prop_map(Request::Txn),
        1 => (0_u64..40).prop_map(|floor| Request::Compact(Compact::To(floor))),
        1 => age.prop_map(|ms| Request::Compact(Compact::Older(ms))),
        1 => (select(&["c/", "c/y", "l"]), rule)
            .prop_map(|(prefix, rule)| Request::ModeSet(ModeSet::new(prefix.to_owned(), rule))),
    ]
}

/// And about leases and locks.
fn any_of_leases() -> impl Strategy<Value = Request> {
    prop_oneof![
        4 => (option::weighted(0.8, any_lease()), 1_u64..6_000)
            .prop_map(|(lease, ttl_ms)| Request::LeaseGrant(LeaseGrant { ttl_ms, lease })),
        1 => any_lease().prop_map(|lease| Request::LeaseRevoke(NamedLease { lease })),
        2 => any_lease().prop_map(|lease| Request::LeaseKeepAlive(NamedLease { lease })),
        4 => any_lock().prop_map(Request::Lock),
        1 => any_lock().prop_map(Request::Elect),
        6 => any_lease().prop_map(|lease| {
            // A lock that is always claimed alike, so that many hold it together.
            let name = Key::try_from("slots").expect("a key");
            Request::Lock(Lock { sharing: Sharing::Slots(2), ..Lock::new(name, lease) })
        }),
        1 => any_unlock().prop_map(Request::Unlock),
        1 => any_unlock().prop_map(Request::Resign),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        22 => any_of_keys().prop_map(Command::Asked),
        12 => ranges::any_of_ranges().prop_map(Command::Asked),
        14 => any_of_leases().boxed().prop_map(Command::Asked),
        6 => any_of_leases().boxed().prop_map(|it| Command::Asked(it.to_unlogged().unwrap_or(it))),
        2 => proptest::collection::vec((any_lease(), 0_u64..40), 0..80).prop_map(Command::Expire),
        2 => (any_name(), 0_u64..40).prop_map(|(name, token)| Command::Withdraw { name, token }),
        1 => select(vec![Command::Tick, Command::LogLeases]),
        1 => (0_u64..40, any::<bool>()).prop_map(|(change, has_keys)| {
            Command::Holds { change, node: NodeId(1), has_keys }
        }),
        1 => (0_u64..40).prop_map(|change| Command::Agreed { change }),
    ]
}

fn any_action() -> impl Strategy<Value = Action> {
    let id = select(&["one", "two", "three"]).prop_map(|text| OnceId::new(text.into()));
    let once = option::weighted(0.2, id).prop_map(Option::flatten);
    let tag = option::weighted(0.2, (0_u128..2, 0_u64..6));
    let tag = tag.prop_map(|tag| tag.map(|(client, seq)| Tag { client, seq }));
    let origin = (tag, option::of(0_u32..2), once);
    let origin = origin.prop_map(|(tag, uid, once)| {
        let actor = uid.map(|uid| Actor::new(uid, "u", &"n".parse().expect("a name")));
        Origin { tag, actor, is_limited: false, once }
    });
    let ms = prop_oneof![10 => Just(0_u64), 10 => 0_u64..2_000, 1 => Just(24 * 3_600_000)];
    prop_oneof![
        16 => (ms, origin, any_command())
            .prop_map(|(ms, origin, command)| Action::Do { ms, origin, command }),
        1 => (0_u64..9_000).prop_map(Action::Wall),
        2 => any::<Index>().prop_map(Action::Again),
        1 => (1_usize..9).prop_map(Action::Sweep),
        1 => Just(Action::Restore),
        1 => Just(Action::Check),
    ]
}

fn told(event: &Event) -> ModelEvent {
    let Event { key, kind, revision, author, log_ms, before, after, .. } = event.clone();
    ModelEvent { revision, key, kind, author, log_ms, before, after }
}

/// All that can be asked.
fn compare(state: &State, model: &Model) {
    // What changes of the floor have replaced may be forgotten.
    let told = |event: &Event| {
        let mut told = told(event);
        told.before.take_if(|_| told.revision == model.floor);
        told
    };
    let store = &state.store;
    let history = &state.history;
    let keys = store.iter().map(|(key, item)| (key.clone(), item.clone())).collect();
    assert_eq!((state.revision, history.floor()), (model.revision(), model.floor));
    assert_eq!(model.keys, keys);
    let bytes = keys.iter().map(|(key, item)| key.as_bytes().len() + item.bytes().len());
    assert_eq!(store.bytes(), bytes.sum::<usize>() as u64);
    assert!(state.modes == model.modes && state.once.len() == model.once.len());
    for bytes in KEYS {
        let key = Key::from_bytes(bytes).expect("a key");
        let from_floor = (1..).zip(&model.states).filter(|(revision, _)| *revision >= model.floor);
        for (revision, keys) in from_floor {
            assert_eq!(history.at(store, &key, revision), keys.get(&key), "{key} at {revision}");
        }
        let is_its = |told: &&ModelEvent| told.key == key && told.revision >= model.floor;
        let all: Vec<ModelEvent> = model.events.iter().rev().filter(is_its).cloned().collect();
        assert_eq!(history.of(store, &key).map(told).collect::<Vec<_>>(), all, "{key}");
    }
    for from in model.floor..=model.revision() + 1 {
        let is_its = |told: &&ModelEvent| told.revision >= from;
        let all: Vec<ModelEvent> = model.events.iter().filter(is_its).cloned().collect();
        let mut since: Vec<ModelEvent> = history.since(from).map(told).collect();
        assert!(since.is_sorted_by_key(|told| told.revision));
        since.sort_by(|one, next| (one.revision, &one.key).cmp(&(next.revision, &next.key)));
        assert_eq!(since, all, "since {from}");
    }
    compare_times(state, model);
    compare_leases(state, model);
    compare_locks(state, model);
}

/// What there was at a time is what the last change made that bears no later one.
fn compare_times(state: &State, model: &Model) {
    for told in &model.events {
        let unix_ms = told.author.unix_ms;
        let last = model.events.iter().rposition(|other| other.author.unix_ms <= unix_ms);
        let behind = last.and_then(|last| model.events.get(last + 1)).map(|told| told.revision);
        let known = |behind: Option<u64>| behind.map(|revision| revision.max(model.floor));
        assert_eq!(known(state.history.first_behind(unix_ms)), known(behind), "at {unix_ms}");
    }
}

fn compare_leases(state: &State, model: &Model) {
    assert!(state.leases.iter().map(|(id, _)| id).eq(model.leases.keys().copied()));
    for (id, lease) in state.leases.iter() {
        let other = &model.leases[&id];
        assert_eq!((lease.ttl_ms, lease.ends_ms), (other.ttl_ms, other.ends_ms));
        let keys = model.keys.iter().filter(|(_, item)| item.lease == Some(id));
        assert!(lease.keys.iter().eq(keys.map(|(key, _)| key)), "the keys of {id:?}");
        let its = |claims: &Vec<(u64, Claim)>| {
            claims.iter().find(|(_, claim)| claim.lease == id).map(|(token, _)| *token)
        };
        let all = model.claims.iter();
        let locks = all.filter_map(|(name, claims)| Some((name.clone(), its(claims)?)));
        assert_eq!(lease.locks, locks.collect(), "the locks of {id:?}");
    }
}

fn compare_locks(state: &State, model: &Model) {
    let all = model.claims.values().map(Vec::len).sum::<usize>();
    assert_eq!(state.locks.claims(), all as u64);
    for (name, claims) in &model.claims {
        let held = state.locks.held(name);
        let holders = model.holders_of(name);
        assert_eq!(held.first, claims.first().map(|(token, claim)| (*token, claim)));
        assert_eq!(held.holders, holders.len());
        assert_eq!(held.waiting, claims.len() - holders.len());
        for (token, _) in claims {
            assert_eq!(state.locks.is_held(name, *token), Some(holders.contains(token)));
        }
    }
    for token in 0..=model.revision() {
        assert_eq!(state.locks.is_valid(token), model.is_valid(token), "token {token}");
    }
}

/// The state that a snapshot of this one brings back.
fn restore(state: &State) -> State {
    let mut assembly = Assembly::default();
    for part in state.parts() {
        let bytes = postcard::to_stdvec(&part).expect("bytes");
        assembly.add(postcard::from_bytes(&bytes).expect("the same"));
    }
    assembly.finish(&state.head()).expect("whole")
}

/// The state does what the model does; and whether a node has let go of what is forgotten, or has
/// its state from a snapshot, nobody can tell from what it does (R21, T2, W4, W11, X1, X2, X3).
fn replay(actions: &[Action]) {
    let mut state = State::new(Mode::Raft);
    let mut model = Model::default();
    let mut twin = state.clone();
    let mut stamp = NOW;
    let mut done: Vec<Bytes> = Vec::new();
    let mut index = 0;
    for action in actions {
        let payload = match action {
            Action::Do { ms, origin, command } => {
                stamp = Stamp { log_ms: stamp.log_ms + ms, unix_ms: stamp.unix_ms + ms };
                command.encode(origin)
            }
            Action::Wall(ms) => {
                stamp.unix_ms = NOW.unix_ms + ms;
                continue;
            }
            Action::Again(_) if done.is_empty() => continue,
            Action::Again(position) => position.get(&done).clone(),
            Action::Sweep(count) => {
                state.history.sweep(*count);
                continue;
            }
            Action::Restore => {
                state = restore(&state);
                continue;
            }
            Action::Check => {
                compare(&state, &model);
                continue;
            }
        };
        index += 1;
        let applied = state.apply(index, stamp, &payload);
        assert_eq!(applied, twin.apply(index, stamp, &payload));
        assert_eq!(in_order(applied), in_order(model.apply(index, stamp, &payload)));
        assert!(state == twin && state.hash() == twin.hash(), "swept, restored: the same");
        done.push(payload);
    }
    compare(&state, &model);
    compare(&twin, &model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_state_does_what_the_model_does(
        actions in prop::collection::vec(any_action(), 1..80),
        has_leases: bool,
    ) {
        // Leases that last, so that many wait for a lock.
        let ttl_ms = 40 * 24 * 3_600_000;
        let grant = |lease| LeaseGrant { ttl_ms, lease: Some(LeaseId(lease)) };
        let grants = (1..5).filter(|_| has_leases).map(|lease| Action::Do {
            ms: 0,
            origin: Origin::default(),
            command: Command::Asked(Request::LeaseGrant(grant(lease))),
        });
        replay(&grants.chain(actions).collect::<Vec<_>>());
    }
}
