//! Checks the layering: the imports match the table in the crate documentation, and the programs
//! have no import cycles either.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of each row of the table, the top first.
fn rows(page: &str) -> Vec<Vec<&str>> {
    let (_, table) = page.split_once("//! ```text\n").expect("there is a table");
    let (table, _) = table.split_once("//! ```\n").expect("it ends");
    table
        .lines()
        .filter_map(|line| line.strip_prefix("//! ")?.split_once(": "))
        .map(|(names, _)| names.split(", ").collect())
        .collect()
}

fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files(&path, found);
        } else {
            found.push(path);
        }
    }
}

/// The modules that a file imports from, or names by their path; not for its tests.
fn imports<'a>(text: &'a str, parent: &'a str) -> impl Iterator<Item = &'a str> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(move |line| line.split(parent).skip(1)).flat_map(|path| {
        let list = path.strip_prefix('{').and_then(|list| list.split('}').next());
        let names = list.unwrap_or(path).split(if list.is_some() { ", " } else { "::" });
        let names = names.take(if list.is_some() { usize::MAX } else { 1 });
        names.map(|name| {
            name.split(|c: char| !c.is_ascii_lowercase() && c != '_').next().unwrap_or(name)
        })
    })
}

#[test]
fn imports_point_down() {
    assert_imports_point_down("src", 200);
    assert_imports_point_down("protocol/src", 100);
}

fn assert_imports_point_down(folder: &str, imports_min: usize) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let page = fs::read_to_string(root.join("lib.rs")).expect("the first page");
    let rows = rows(&page);
    let ranks: BTreeMap<&str, usize> =
        (0..).zip(&rows).flat_map(|(at, row)| row.iter().map(move |name| (*name, at))).collect();
    let modules = page.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
    for module in modules {
        assert!(ranks.contains_key(module), "{module} is in no row of the table");
    }
    let (mut all, mut checked) = (Vec::new(), 0);
    files(&root, &mut all);
    for file in all {
        let name = file.strip_prefix(&root).expect("it is below").to_string_lossy().into_owned();
        let module = name.split(['/', '.']).next().unwrap_or_default();
        if module == "lib" || name.contains("tests") {
            continue;
        }
        let text = fs::read_to_string(&file).expect("a source");
        for import in imports(&text, "crate::").filter(|import| *import != module) {
            let Some(rank) = ranks.get(import) else { continue };
            assert!(*rank > ranks[module], "{name} imports {import}, which is not below it");
            checked += 1;
        }
    }
    assert!(checked > imports_min, "only {checked} imports were found");
}

/// Fails if modules directly below `folder`, whose path in its crate is `parent`, form a circle.
fn assert_no_circle(folder: &str, parent: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let (mut all, mut arrows) = (Vec::new(), BTreeSet::new());
    files(&root, &mut all);
    for file in all {
        let name = file.strip_prefix(&root).expect("it is below").to_string_lossy();
        let module = name.split(['/', '.']).next().unwrap_or_default();
        let text = fs::read_to_string(&file).expect("a source");
        let others = imports(&text, parent).filter(|it| *it != module && !name.contains("tests"));
        arrows.extend(others.map(|import| (module.to_owned(), import.to_owned())));
    }
    assert!(arrows.len() > 5, "only {arrows:?} were found");
    // An arrow to a module that imports nothing is part of no circle.
    for _ in 0..arrows.len() {
        let importers: BTreeSet<_> = arrows.iter().map(|(from, _)| from.clone()).collect();
        arrows.retain(|(_, to)| importers.contains(to));
    }
    assert!(arrows.is_empty(), "{folder} has a circle among {arrows:?}");
}

#[test]
fn no_modules_of_a_program_import_one_another() {
    assert_no_circle("../distdbd/src", "crate::");
    assert_no_circle("../distdbd/gateway/src", "crate::");
    assert_no_circle("../distdbctl/src", "crate::");
    assert_no_circle("../distdbctl/src/cmd", "crate::cmd::");
    assert_no_circle("../distdbctl/src/tools/check", "crate::tools::check::");
    assert_no_circle("../distdbctl/src/term", "crate::term::");
}

#[test]
fn no_parts_of_raft_mode_import_one_another() {
    assert_no_circle("src/raft_mode", "crate::raft_mode::");
}

#[test]
fn no_modules_of_the_operations_import_one_another() {
    assert_no_circle("protocol/src/ops", "crate::ops::");
}
