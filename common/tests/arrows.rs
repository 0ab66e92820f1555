//! Checks the layering: the imports of each crate match the table in its documentation, and the
//! modules within a folder have no import cycles either.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Parses the table of layers in a crate's documentation: the modules of each row, the top row
/// first.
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

/// The modules below `parent` that a file's code imports or names by path. Its test module is
/// skipped.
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
    assert_imports_point_down("src", "lib", 200);
    assert_imports_point_down("protocol/src", "lib", 100);
    assert_imports_point_down("store/src", "lib", 40);
}

#[test]
fn imports_of_the_cli_point_down() {
    assert_imports_point_down("../distdbctl/src", "main", 200);
}

#[test]
fn imports_of_the_daemon_point_down() {
    assert_imports_point_down("../distdbd/src", "main", 50);
}

/// Checks the crate in `folder` against the table in its root module, `lib` or `main`.
fn assert_imports_point_down(folder: &str, top: &str, imports_min: usize) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let page = fs::read_to_string(root.join(format!("{top}.rs"))).expect("the first page");
    let rows = rows(&page);
    let ranks: BTreeMap<&str, usize> =
        (0..).zip(&rows).flat_map(|(at, row)| row.iter().map(move |name| (*name, at))).collect();
    let declaration = if top == "lib" { "pub mod " } else { "mod " };
    let modules = page.lines().filter_map(|line| line.strip_prefix(declaration)?.strip_suffix(';'));
    for module in modules.filter(|module| !module.contains("tests")) {
        assert!(ranks.contains_key(module), "{module} is in no row of the table");
    }
    let mut all = Vec::new();
    let mut checked = 0;
    files(&root, &mut all);
    for file in all {
        let name = file.strip_prefix(&root).expect("it is below").to_string_lossy().into_owned();
        let module = name.split(['/', '.']).next().unwrap_or_default();
        if module == top || name.contains("tests") {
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

/// Fails if the modules directly below `folder` import each other in a cycle. `parent` is the
/// folder's module path, such as `crate::cli::`.
fn assert_no_circle(folder: &str, parent: &str) {
    assert_no_circle_among(6, folder, parent);
}

/// Like [`assert_no_circle`]. Also fails if it finds fewer than `arrows_min` imports, which would
/// mean that the parsing is broken.
fn assert_no_circle_among(arrows_min: usize, folder: &str, parent: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut all = Vec::new();
    let mut arrows = BTreeSet::new();
    files(&root, &mut all);
    for file in all {
        let name = file.strip_prefix(&root).expect("it is below").to_string_lossy();
        let module = name.split(['/', '.']).next().unwrap_or_default();
        let text = fs::read_to_string(&file).expect("a source");
        let others =
            imports(&text, parent).filter(|import| *import != module && !name.contains("tests"));
        arrows.extend(others.map(|import| (module.to_owned(), import.to_owned())));
    }
    assert!(arrows.len() >= arrows_min, "only {arrows:?} were found in {folder}");
    // Repeatedly drop the imports of modules that import nothing. Only cycles keep imports alive.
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
    assert_no_circle("../distdbctl/src/cli", "crate::cli::");
    assert_no_circle("../distdbctl/src/formats", "crate::formats::");
    assert_no_circle("../distdbctl/src/cmd/check", "crate::cmd::check::");
    assert_no_circle_among(3, "../distdbctl/src/connect", "crate::connect::");
    for folder in ["files", "flags", "output"] {
        let parent = format!("crate::{folder}::");
        assert_no_circle_among(0, &format!("../distdbctl/src/{folder}"), &parent);
    }
}

#[test]
fn no_commands_of_the_cli_import_one_another() {
    assert_no_circle("../distdbctl/src/cmd", "crate::cmd::");
    for (group, arrows_min) in [("cluster", 1), ("config", 1), ("data", 0), ("jobs", 1)] {
        let folder = format!("../distdbctl/src/cmd/{group}");
        assert_no_circle_among(arrows_min, &folder, &format!("crate::cmd::{group}::"));
    }
}

/// MiniJinja's `machinery` is unstable. Confining it to one folder keeps upgrades easy to repair.
#[test]
fn only_the_template_compiler_uses_the_machinery_of_minijinja() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../distdbctl/src");
    let mut users = Vec::new();
    files(&root, &mut users);
    users.retain(|file| {
        let text = fs::read_to_string(file).expect("a source");
        text.lines().any(|line| !line.trim_start().starts_with("//") && line.contains("machinery"))
    });
    assert!(!users.is_empty(), "no use was found");
    users.retain(|file| !file.starts_with(root.join("template/compiler")));
    assert!(users.is_empty(), "{users:?} use minijinja::machinery");
}

#[test]
fn no_mode_imports_another() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/modes");
    let mut all = Vec::new();
    files(&root, &mut all);
    for file in all {
        let name = file.strip_prefix(&root).expect("it is below").to_string_lossy().into_owned();
        let mode = name.split(['/', '.']).next().unwrap_or_default();
        let text = fs::read_to_string(&file).expect("a source");
        let other = imports(&text, "crate::modes::").find(|import| *import != mode);
        assert_eq!(other, None, "{name} imports another mode");
    }
}

/// The clients are rebuilt, and must be trusted, for whatever they depend on.
#[test]
fn only_the_daemon_and_the_tests_depend_on_the_core() {
    let clients = ["client", "input", "protocol", "service", "store", "../distdbctl"];
    for folder in clients.into_iter().chain(["../distdbd/dns", "../distdbd/gateway"]) {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("Cargo.toml");
        let text = fs::read_to_string(manifest).expect("a manifest");
        assert!(!text.lines().any(|line| line.starts_with("common")), "{folder} depends on common");
    }
}

#[test]
fn no_parts_of_raft_mode_import_one_another() {
    assert_no_circle("src/modes/raft", "crate::modes::raft::");
}

#[test]
fn no_parts_of_causal_mode_import_one_another() {
    assert_no_circle("src/modes/causal", "crate::modes::causal::");
    let folders =
        [("clients", 6), ("disk", 2), ("heartbeats", 0), ("replication", 2), ("transfer", 6)];
    for (name, arrows_min) in folders {
        let folder = format!("src/modes/causal/{name}");
        assert_no_circle_among(arrows_min, &folder, &format!("crate::modes::causal::{name}::"));
    }
}

#[test]
fn no_modules_of_the_operations_import_one_another() {
    assert_no_circle("protocol/src/ops", "crate::ops::");
}
