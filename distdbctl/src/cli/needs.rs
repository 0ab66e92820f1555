//! Collects the permissions that each command declares beside its code.

use distdb_protocol::ops::permission::Permission;

use crate::cli::command_table::Command;
use crate::cmd::data::conflicts::ConflictsCommand;

/// Returns all permissions that `command` needs. The list is empty if its first refusal names them
/// all anyway, if they depend on a file, or if the arguments are invalid.
#[expect(clippy::wildcard_enum_match_arm, reason = "one request tells what the others need")]
pub(super) fn of(command: &Command) -> Vec<Permission> {
    let needs = match command {
        Command::Edit(edit) => edit.needs(),
        Command::Apply(apply) => apply.needs(),
        Command::Revert(revert) => revert.needs(),
        Command::Import(import) => import.needs(),
        Command::Conflicts(ConflictsCommand::Resolve(resolve)) => resolve.needs(),
        Command::Lock(lock) => lock.needs(),
        Command::Elect(elect) => elect.needs(),
        Command::Once(once) => once.needs(),
        Command::Queue(queue) => queue.needs(),
        Command::Register(register) => register.needs(),
        Command::Exec(exec) => exec.needs(),
        Command::Bench(bench) => Some(bench.needs()),
        Command::Check(check) => check.load().needs(),
        _ => None,
    };
    needs.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::ffi::OsString;

    use distdb_protocol::access::Right;

    use super::*;
    use crate::cli::args;

    /// Each command as the table shows it, and the further arguments that it requires.
    const COMMANDS: [(&str, &str); 16] = [
        ("edit KEY", ""),
        ("apply FILE PREFIX/", ""),
        ("import --prefix PREFIX/", ""),
        ("revert KEY", "1"),
        ("revert --prefix PREFIX/", "1"),
        ("lock NAME", ""),
        ("elect NAME", "VALUE"),
        ("once NAME", "--per 1d -- CMD"),
        ("queue push NAME", "VALUE"),
        ("queue take NAME", "-- CMD"),
        ("queue list NAME", ""),
        ("register NAME", "VALUE -- CMD"),
        ("exec PREFIX/", "-- CMD"),
        ("exec PREFIX/ --rollout NAME", "--restart -- CMD"),
        ("bench", ""),
        ("check linearizable", ""),
    ];

    #[test]
    fn generated_permissions_are_up_to_date() {
        let mut page = "<!-- `make manual` writes this from distdbctl/src/cli/needs.rs. -->\n\n\
                        | command | the rules that it needs |\n|---|---|\n"
            .to_owned();
        for (shown, rest) in COMMANDS {
            let line = format!("distdbctl {shown} {rest}");
            let words = Vec::from_iter(line.split_whitespace().map(OsString::from));
            let needs = of(&args::parse(&words).expect("it is valid").command);
            assert!(!needs.is_empty(), "{shown}");
            page += &format!("| `{shown}` | {} |\n", rules(&needs));
        }
        expect_test::expect_file!["../../manual/generated/permissions.md"].assert_eq(&page);
    }

    fn rules(needs: &[Permission]) -> String {
        let mut by_prefix: BTreeMap<&str, BTreeSet<Right>> = BTreeMap::new();
        for need in needs {
            by_prefix.entry(need.rule_prefix()).or_default().extend(&need.rights);
        }
        let rules = by_prefix.iter().map(|(prefix, rights)| {
            format!("`{} {prefix}`", Vec::from_iter(rights.iter().map(Right::to_string)).join(","))
        });
        Vec::from_iter(rules).join(" and ")
    }
}
