//! Checks `spec/PROPERTIES.md`: every name in it exists, and it lists every property that TLC
//! checks and every pitfall that is cited.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The shape of variables, which is a matter of types in the program; and what a context does not
/// promise.
const NOT_PROMISES: [&str; 2] = ["TypeOK", "NoUnreadReplaced"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The cells of the rows: property, source, TLA+, checker, test.
fn rows() -> Result<Vec<[String; 5]>, Box<dyn Error>> {
    let table = fs::read_to_string(root().join("spec/PROPERTIES.md"))?;
    let rows = table.lines().filter(|line| line.starts_with("| ") && !line.contains("| TLA+ |"));
    let cells = |row: &str| {
        let inner = row.trim_start_matches('|').trim_end_matches('|');
        let cells: Vec<String> = inner.split('|').map(|cell| cell.trim().to_owned()).collect();
        <[String; 5]>::try_from(cells).map_err(|cells| format!("{} cells: {row}", cells.len()))
    };
    Ok(rows.map(cells).collect::<Result<_, _>>()?)
}

fn files(folder: &str, extension: &str) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root().join(folder))? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|it| it == extension));
    Ok(files)
}

fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

#[test]
fn each_property_is_defined_in_a_specification() -> Result<(), Box<dyn Error>> {
    let mut all = String::new();
    for file in files("spec", "tla")? {
        all += &fs::read_to_string(file)?;
    }
    for [property, _, names, ..] in rows()? {
        for name in names.split(", ") {
            let defines = |line: &str| line.starts_with(&format!("{name} =="));
            assert!(all.lines().any(defines), "{property}: there is no {name}");
        }
    }
    Ok(())
}

#[test]
fn each_property_that_tlc_checks_is_promised() -> Result<(), Box<dyn Error>> {
    let promised: BTreeSet<String> =
        rows()?.iter().flat_map(|[_, _, names, ..]| names.split(", ").map(str::to_owned)).collect();
    // Without those of traces, which check the same properties, some in forms that cost less.
    let configurations = Command::new(root().join("spec/config.sh")).output()?;
    assert!(configurations.status.success(), "{}", String::from_utf8_lossy(&configurations.stderr));
    let mut checked = 0;
    let mut is_property = false;
    for word in String::from_utf8(configurations.stdout)?.split_whitespace() {
        if word.chars().all(|c| c.is_ascii_uppercase()) {
            is_property = matches!(word, "INVARIANTS" | "PROPERTIES");
        } else if is_property && !word.starts_with("Never") && !NOT_PROMISES.contains(&word) {
            checked += 1;
            assert!(promised.contains(word), "TLC checks {word}, which is in no row");
        }
    }
    assert!(checked > 100, "{checked} properties were found");
    Ok(())
}

#[test]
fn each_checker_and_each_test_is_there() -> Result<(), Box<dyn Error>> {
    for [property, _, _, checkers, tests] in rows()? {
        for checker in quoted(&checkers) {
            let file = root().join(format!("tests/src/check/{checker}.rs"));
            assert!(file.exists(), "{property}: there is no checker {checker}");
        }
        assert!(quoted(&tests).next().is_some(), "{property}: no test");
        for test in quoted(&tests) {
            let is_there = if let Some((file, name)) = test.split_once("::") {
                let text = fs::read_to_string(root().join(format!("tests/tests/{file}.rs")))?;
                text.contains(&format!("fn {name}("))
            } else {
                let (file, name) = test.split_once(": ").ok_or("FILE.bats: BEGINNING")?;
                let text = fs::read_to_string(root().join("tests/bats").join(file))?;
                text.contains(&format!("@test \"{name}"))
            };
            assert!(is_there, "{property}: there is no test {test}");
        }
    }
    Ok(())
}

/// Adds the pitfalls that are cited in the files below `folder`: a letter and a number each.
fn cite(folder: &Path, cited: &mut BTreeSet<String>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            if !path.ends_with("target") && !path.ends_with("corpus") {
                cite(&path, cited)?;
            }
            continue;
        }
        let text = String::from_utf8(fs::read(path)?).unwrap_or_default();
        let (text, _) = text.split_once(PITFALLS).unwrap_or((&text, ""));
        // A part of a Rust path, such as `SocketAddr::V6`, is no citation, nor is a byte in a URL.
        let text = text.replace("::", "_").replace('%', "_");
        // A full stop ends a citation, but not the month in the rule of a time zone.
        let words = text.split(|c: char| !c.is_alphanumeric() && !"_.".contains(c));
        let words = words.map(|word| word.trim_matches('.'));
        cited.extend(words.filter(|word| is_pitfall(word)).map(str::to_owned));
    }
    Ok(())
}

/// Begins the list, which is no citation.
const PITFALLS: &str = "\n## Pitfalls\n";

fn is_pitfall(word: &str) -> bool {
    let number = word.strip_prefix(|c: char| c.is_ascii_uppercase()).unwrap_or_default();
    matches!(number.len(), 1 | 2) && number.chars().all(|c| c.is_ascii_digit())
}

#[test]
fn each_pitfall_that_is_cited_is_explained_and_no_other() -> Result<(), Box<dyn Error>> {
    let page = fs::read_to_string(root().join("spec/PROPERTIES.md"))?;
    let (_, list) = page.split_once(PITFALLS).ok_or("there is no list of pitfalls")?;
    let numbers = list.lines().filter_map(|line| line.strip_prefix("- ")?.split_once(": "));
    let explained: BTreeSet<String> = numbers.map(|(number, _)| number.to_owned()).collect();
    let mut cited = BTreeSet::new();
    for folder in ["common", "distdbctl", "distdbd", "spec", "tests"] {
        cite(&root().join(folder), &mut cited)?;
    }
    let unexplained: Vec<&String> = cited.difference(&explained).collect();
    assert!(unexplained.is_empty(), "no sentence in spec/PROPERTIES.md: {unexplained:?}");
    let uncited: Vec<&String> = explained.difference(&cited).collect();
    assert!(uncited.is_empty(), "cited nowhere: {uncited:?}");
    Ok(())
}
