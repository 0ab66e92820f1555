use super::*;
use crate::cli::args::{ArgsError, CommandParser, read_or_translate};
use crate::cli::command_table::Command;

/// Commands of other tools, and what is run for them.
const RUN: &str = r"
get cfg/ --prefix => list cfg/
--node n get --prefix=true 'a b' --keys-only --limit=2 -ojson => --node n -o json list 'a b' --limit 2 --keys
get --prefix=cfg/ --print-value-only --rev 0 => list cfg/ --values
get '' --prefix --count-only --consistency=s => list '' --read stale --count
get --prefix -- -x => list -- -x
get k --prefix=false --print-value-only -w simple --dial-timeout 1s => get k
get k --keys-only => list --start k --end 'k ' --keys
get '' --from-key --sort-by=key --order ascend => list
get a z --keys-only => list --start a --end z --keys
get cfg/ cfg0 => list --start cfg/ --end cfg0
list cfg/ --prefix => list cfg/
ls -r --sort /dir => list /dir/ --keys
put k v --prev-kv --command-timeout=9s => --timeout 9s put k v --previous
set k -5 --ttl 60 --swap-with-value old => put k -5 --ttl 60 --if-value old
set k v --ttl 0 --swap-with-index 0 -qv => -q -v put k v
set k -- - => put -- k -
set k -- --prev-kv => put -- k --prev-kv
get p --prefix --sort-by MODIFY --order DESCEND --limit 1 --keys-only => list p --limit 1 --keys --sort-by mod --reverse
put k v --ignore-lease => put k v --keep-lease
put k --ignore-value --lease=1a => put k --lease 1a --keep-value
del p --prefix --prev-kv => delete --previous --prefix p
del a --from-key => delete --start a
mk k v => put k v --if-absent
update k v => put k v --if-exists
del cfg/ --prefix => delete --prefix cfg/
del --prefix=true -- -x => delete --prefix=-x
del k --prefix=false --prev-kv => delete k --previous
rm k --with-index 7 => delete k --if-revision 7
watch cfg/ --prefix --rev 7 --prev-kv -- cat -n => watch cfg/ --previous --from 7 --prefix -- cat -n
watch cfg/ cfg0 => watch cfg/ --prefix
watch -r dir --after-index 6 => watch dir/ --count 1 --from 7 --prefix
watch k --forever => watch k
lock --ttl 30 l df -h => lock l --ttl 30 -- df -h
lock l sh -c 'a; b' => lock l -- sh -c 'a; b'
lock --close l tar -czf a b => lock l --close -- tar -czf a b
lock -timeout=10s -shell=false l true => lock l --wait 10s -- true
elect -l e => elect e --observe
lease timetolive 1a --keys => lease show 1a
lease keep-alive 1a => lease keep 1a
lease keep-alive --once 1a => lease renew 1a
compaction 7 --physical => compact 7
-w table endpoint status => status
endpoint status --cluster --write-out=table => members
endpoint health => ready
endpoint health --cluster => health
cluster-health => health
member list -w table => member list
move-leader node2 => member transfer node2
snapshot save f.db => backup f.db
snapshot save show => backup ./show
snapshot status f.db -w table => backup show f.db
export --prefix cfg/ => export cfg/
kv get k => get k
--dial-timeout=3s put k => put k
kv put k => put k ''
rm --all => delete --all
snapshot save list => backup ./list
kv get -recurse -stale p => list p --stale
kv get -keys -separator= p => list p --keys
kv put -cas -modify-index=7 k v => put k v --if-revision 7
kv delete -recurse p => delete --prefix p
snapshot save --help => help etcdctl
";

/// Commands of other tools, and what their messages end with.
const SUGGESTED: &str = r#"
get a b => distdbctl list --start a --end b
--node n get "it's" --prefix -w json => distdbctl --node n -o json list 'it'\''s'
get k --endpoints=https://web2:2379,web3:2379 => distdbctl --host web2 get k
--endpoints [::1]:2379 --user root:secret put k '~' => distdbctl put k '~'
get -http-addr=10.0.0.2:8500 k => distdbctl --host 10.0.0.2 get k
get k --hex => distdbctl -o raw get k | od -An -tx1
put k --debug => distdbctl put k
put k --prev-kv => distdbctl put k --previous
put k = v => distdbctl put k v
put k two words => distdbctl put k 'two words'
put k -f 'a b' => distdbctl put k <'a b'
mk --in-order /jobs/a v => distdbctl queue push jobs-a v
del '' --prefix => distdbctl delete --all
del cfg/ cfg0 => distdbctl delete --prefix cfg/
del a b --node n => distdbctl --node n delete a ; distdbctl --node n delete b
rm a b => distdbctl delete a ; distdbctl delete b
rm -f a => distdbctl delete a
rm -rf dir => distdbctl delete --prefix dir/
rm k --with-value 'a"b' => distdbctl txn 'if "k" = "a\"b" then delete "k" end'
remove k => distdbctl delete k
rmdir d => distdbctl delete d
watch cfg/a cfg/m => distdbctl watch --start cfg/a --end cfg/m
watch k sh -c x => distdbctl watch k -- sh -c x
exec-watch -r dir -- sh -c x => distdbctl watch dir/ --prefix -- sh -c x
lock l make -n => distdbctl lock l -- make -n
lock l make --ttl=5 --node n => distdbctl lock l -- make --ttl=5 --node n
lock l make --user=u => distdbctl lock l -- make --user=u
lock l make -Hweb2 => distdbctl lock l -- make -Hweb2
lock l release => distdbctl leader l
lock l 'a; b c' => distdbctl lock l -- sh -c 'a; b c'
lock -n 3 l true => distdbctl lock l --slots 3 -- true
lock release l => distdbctl leader l
elect e v true => distdbctl elect e v -- true
once job true --per 1d => distdbctl once job --per 1d -- true
queue take q cat => distdbctl queue take q -- cat
register web addr true => distdbctl register web addr -- true
batch lines => distdbctl batch --file lines
export cfg/ keys.json => distdbctl export cfg/ >keys.json
export -o keys.json => distdbctl export >keys.json
kv put k @file => distdbctl put k <file
kv get -detailed k => distdbctl -o json get k
kv export p => distdbctl export p
kv import -prefix=app @file => distdbctl import file --prefix app/ --on-conflict overwrite
make-mirror --prefix p far:2379 => distdbctl export p | distdbctl --host far import --on-conflict overwrite
member add n4 --peer-urls=http://n4:2380 --learner => distdbctl member invite --name n4
alarm list => distdbctl health
alarm disarm => distdbctl explain
endpoint hashkv => distdbctl -o json status | jq -r .state_hash
check perf --load s => distdbctl bench
defrag => distdbctl compact --keep 10m
backup save f => distdbctl backup f
backup --data-dir d --backup-dir b/ => distdbctl backup b.backup
snapshot restore 'a b' --name n --initial-advertise-peer-urls http://h:1 => distdbd --node n --listen h:1 --restore 'a b'
auth enable => distdbctl access allow root admin
user list => distdbctl access list
user delete alice => distdbctl access remove alice
role grant-permission ops readwrite cfg/ --prefix => distdbctl access allow @ops read,write cfg/
role revoke-permission ops cfg/ --prefix => distdbctl access remove @ops read,write cfg/
"#;

#[test]
fn an_unambiguous_foreign_command_is_run_as_ours() {
    for (theirs, ours) in rows(RUN) {
        let mut typed = words(theirs);
        assert!(read_or_translate(&mut typed).is_ok(), "{theirs}: {typed:?}");
        assert_eq!(typed, words(ours), "{theirs}");
    }
}

#[test]
fn any_other_foreign_command_is_refused_with_a_valid_one() {
    for (theirs, ours) in rows(SUGGESTED) {
        let CliError { hint, message, .. } = refusal(theirs);
        let hint = hint.unwrap_or_default();
        assert_eq!(
            hint.split_once("use: ").map(|(_, command)| command),
            Some(ours),
            "{theirs}: {message}"
        );
        assert!(!message.contains("secret"), "{message}");
        let commands = ours.split(['|', '&', '<', '>']).flat_map(|part| part.split(" ; "));
        for command in commands.filter_map(|part| part.trim().strip_prefix("distdbctl ")) {
            assert!(parse(&words(command)).is_ok(), "{command}");
        }
    }
}

#[test]
fn a_valid_line_is_never_translated() {
    for line in [
        "del --prefix cfg/",
        "del --prefix=true",
        "put k -- --prev-kv",
        "put set rm",
        "lock l -w 5",
        "lock -n 3 -- true",
        "backup save",
        "get k --rev 0",
        "top -d 1",
    ] {
        let mut typed = words(line);
        assert!(read_or_translate(&mut typed).is_ok(), "{line}");
        assert_eq!(typed, words(line));
    }
}

/// Each of these could delete or store something that was not meant.
#[test]
fn what_fits_neither_tool_is_refused() {
    for line in [
        "delete --prefix",
        "delete k --prefix p",
        "delete k --prefix ''",
        "delete k --prefix=p",
        "delete --prefix a --prefix b",
        "delete --prefix=a --prefix=b",
        "delete k --prefix --all",
        "delete k --prefix --dry-run",
        "delete k --prev-kv=perhaps",
        "rm",
        "put k v --keepalive-time --if-absent",
        "del k --dial-timeout",
        "move-leader",
        "set k v --bogus",
        "set k v --if-absent=false",
        "put k v --ttl 0",
        "kv put -cas k v",
        "get k --consistency x",
        "get p --prefix --order sideways",
        "snapshot save",
        "endpoint",
        "txn -i",
    ] {
        let hint = refusal(line).hint.unwrap_or_default();
        assert!(!hint.contains("use: distdbctl"), "{line}: {hint}");
    }
}

#[test]
fn each_rule_leads_to_one_of_our_commands() {
    for (theirs, ours, _) in RULES {
        assert_eq!(
            RewritableCommandLine::own(&words(ours)[1..]).map(|line| line.command).as_deref(),
            Some(*ours)
        );
        assert!(
            crate::cli::help::pages::page(theirs.split(' ').next().unwrap()).is_some(),
            "{theirs}"
        );
    }
}

#[test]
fn a_batch_translates_foreign_commands_too() {
    let read = |line| CommandParser::new().read(words(line).split_off(1));
    let Ok(Command::Delete(delete)) = read("del cfg/ --prefix") else { panic!("it deletes") };
    assert_eq!((delete.key, delete.prefix), (None, Some("cfg/".into())));
    assert!(read("rm -r dir").unwrap_err().message.ends_with("distdbctl delete --prefix dir/"));
    assert!(read("set k").is_err());
}

fn rows(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.trim().lines().map(|row| row.split_once(" => ").expect(row))
}

/// Splits at spaces outside of quotes.
fn words(line: &str) -> Vec<OsString> {
    let mut words = vec!["distdbctl".to_owned(), String::new()];
    let mut quote = None;
    for sign in line.replace(r"'\''", r#"'"'"'"#).chars() {
        match (sign, quote) {
            (' ', None) => words.push(String::new()),
            ('\'' | '"', None) => quote = Some(sign),
            _ if quote == Some(sign) => quote = None,
            _ => words.last_mut().unwrap().push(sign),
        }
    }
    words.into_iter().map(OsString::from).collect()
}

fn refusal(line: &str) -> CliError {
    match read_or_translate(&mut words(line)).expect_err(line) {
        ArgsError::ForeignCommand(error) => error,
        ArgsError::Parser(error) => usage_error(&error),
    }
}
