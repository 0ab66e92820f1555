//! Both Rust clients obey the table of rules, with their methods and in transactions.

use std::time::Duration;

use distdb_client::{Client, Compare, Config, Error, ErrorKind, Op, Relation, Txn, Watch};
use distdb_protocol::modes::{Mode, Resolver, Rule};
use serde::Deserialize;
use tests::cluster::LocalCluster;
use tests::cluster::slowness::scaled;
use tokio::runtime::Builder;

#[derive(Deserialize)]
struct Table {
    keys: Vec<String>,
    causal_key: String,
    rows: Vec<(Vec<String>, Option<Vec<String>>)>,
}

#[test]
fn each_rule_holds_for_both_clients() -> Result<(), Error> {
    let table: Table = serde_json::from_str(include_str!("rules/table.json")).expect("a table");
    let cluster = LocalCluster::start(1, Mode::Raft);
    cluster.set_mode("zone/", Rule::Causal(Resolver::default()));
    let config = Config::from(cluster.socket(0)).timeout(scaled(Duration::from_secs(30)));
    let client = Client::new(config.clone());
    client.put(&table.causal_key, "10")?;
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let other = runtime.block_on(distdb_client::tokio::Client::connect(config))?;
    for (words, expected) in &table.rows {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let check = |form, run: &dyn Fn() -> bool| {
            let puts = table.keys.iter().map(|key| Op::put(key, "10"));
            let stored = client.txn(puts.fold(Txn::new(), Txn::then));
            assert!(stored.expect("the keys are stored").succeeded);
            let has_succeeded = run();
            let mut gone = table.keys.clone();
            gone.retain(|key| client.get(key).expect("it is read").is_none());
            assert_eq!(has_succeeded, expected.is_some(), "{form}: {words:?}");
            assert_eq!(gone, expected.clone().unwrap_or_default(), "{form}: {words:?}");
        };
        check("blocking txn", &|| client.txn(to_txn(&words)).is_ok());
        check("tokio txn", &|| runtime.block_on(other.txn(to_txn(&words))).is_ok());
        if let ["delete_prefix", prefix] = *words {
            check("blocking", &|| client.delete_prefix(prefix).is_ok());
            check("tokio", &|| runtime.block_on(other.delete_prefix(prefix)).is_ok());
        } else if let ["delete_range", start, end] = *words {
            check("blocking", &|| client.delete_range(start, end).is_ok());
            check("tokio", &|| runtime.block_on(other.delete_range(start, end)).is_ok());
        }
    }
    Ok(())
}

#[test]
fn a_watch_of_a_key_with_a_final_slash_watches_the_folder() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let patience = scaled(Duration::from_secs(30));
    let client = Client::connect(Config::from(cluster.socket(0)).timeout(patience))?;
    let mut watcher = client.watch(Watch::key("app/"))?;
    client.put("app/color", "blue")?;
    assert!(watcher.next_within(patience).transpose()?.is_some());
    Ok(())
}

#[test]
fn a_lock_fails_for_a_mistyped_socket() {
    let mistyped = Config::from("/nonexistent/control.sock").timeout(Duration::ZERO);
    assert_eq!(Client::new(mistyped).lock("l").expect_err("it fails").kind(), ErrorKind::NoDaemon);
}

fn to_txn(words: &[&str]) -> Txn {
    let (kind, sign, operand) = match *words {
        ["delete_prefix", prefix] => return Txn::new().then(Op::delete_prefix(prefix)),
        ["delete_range", start, end] => return Txn::new().then(Op::delete_range(start, end)),
        [kind, sign, operand] => (kind, sign, operand),
        _ => panic!("the row {words:?} is unknown"),
    };
    let relation = match sign {
        "<" => Relation::Less,
        ">" => Relation::Greater,
        ">=" => Relation::AtLeast,
        "==" => Relation::Equal,
        _ => panic!("the relation {sign} is unknown"),
    };
    let compare = match kind {
        "value" => Compare::value("stock", relation, operand),
        "bytes" => Compare::bytes("stock", relation, operand),
        "number" => Compare::number("stock", relation, operand),
        _ => panic!("the comparison {kind} is unknown"),
    };
    Txn::new().when(compare).then(Op::delete("stock"))
}
