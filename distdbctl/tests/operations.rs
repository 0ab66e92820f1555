//! Writes the manual's list of operations from their definitions in `distdb_protocol::ops`: the
//! rows of the table, the types that these name, and their comments. It reads the sources as
//! rustfmt lays them out, so the programs carry no code for it. `manual.bats` checks the list
//! against a real daemon.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use distdb_protocol::ops::request::OPERATION_NAMES;

#[test]
fn generated_operations_are_up_to_date() {
    let common = Path::new(env!("CARGO_MANIFEST_DIR")).join("../common/protocol/src");
    let source = read(&common.join("ops"))
        + &read(&common.join("modes.rs"))
        + &read(&common.join("access.rs"));
    let objects =
        ["Header", "Failure", "WatchEvent", "RangeEvent", "Assign"].map(str::to_owned).to_vec();
    let mut reader = OperationsSourceReader { source: &source, objects };
    let mut page = "<!-- `make manual` writes this from common/protocol/src/ops. -->\n".to_owned();
    page += "\n## Operations\n";
    let rows = items(reader.body("\noperations! {", "\n}").expect("the table"));
    assert_eq!(rows.len(), OPERATION_NAMES.len());
    page.extend(rows.iter().map(|row| reader.operation(row)));
    page += "\n## Objects\n";
    let mut next = 0;
    while let Some(name) = reader.objects.get(next).cloned() {
        // Other objects are parts of answers, which may have the names of requests.
        let is_request = ["Assign", "KeyCount", "PlainPut"].contains(&name.as_str());
        let rows = if is_request { reader.request(&name) } else { reader.by_hand(&name) };
        let rows = rows.unwrap_or_else(|| reader.answer(&name));
        page += &format!("\n### {name}\n{TABLE}{rows}");
        next += 1;
    }
    page += "\n## Error codes\n\n| code | meaning |\n|---|---|\n";
    for code in items(reader.body("pub enum ErrorCode {", "\n}").expect("the codes")) {
        page += &format!("| `{}` | {} |\n", snake_case(code.line), code.comment);
    }
    expect_test::expect_file!["../manual/generated/operations.md"].assert_eq(&shortened(&page));
}

/// Replaces each long description that is repeated with a reference to its first use.
fn shortened(page: &str) -> String {
    let mut first_uses = BTreeMap::new();
    let mut section = "";
    let lines = page.lines().map(|line| {
        section = line.strip_prefix("### ").unwrap_or(section);
        let first = *first_uses.entry(line).or_insert(section);
        let is_long = |text: &str| text.split(' ').count() > 7 && !text.contains("equired");
        match line.split_once(") ") {
            Some((field, text)) if line.starts_with('|') && first != section && is_long(text) => {
                format!("{field}) See **{first}**. |\n")
            }
            Some(_) | None => format!("{line}\n"),
        }
    });
    lines.collect()
}

const TABLE: &str = "\n| field | meaning |\n|---|---|\n";

fn read(path: &Path) -> String {
    let Ok(folder) = fs::read_dir(path) else { return fs::read_to_string(path).expect("a source") };
    let mut paths: Vec<_> = folder.map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    paths.iter().map(|path| read(path)).collect()
}

/// A field, a variant or a row, with the doc comment and attribute above it.
#[derive(Default)]
struct ParsedSourceItem<'a> {
    comment: String,
    attribute: &'a str,
    line: &'a str,
}

fn items(body: &str) -> Vec<ParsedSourceItem<'_>> {
    let mut items = Vec::new();
    let mut item = ParsedSourceItem::default();
    for line in body.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("///") {
            item.comment = (item.comment + comment).trim().to_owned();
        } else if line.starts_with("//") {
            // A plain comment may end with a comma, too.
        } else if line.starts_with("#[") {
            item.attribute = line;
        } else if let Some(line) = line.strip_suffix(',') {
            items.push(ParsedSourceItem { line, ..std::mem::take(&mut item) });
        }
    }
    items
}

struct OperationsSourceReader<'a> {
    source: &'a str,
    /// The structs that were named so far; each gets a section.
    objects: Vec<String>,
}

impl<'a> OperationsSourceReader<'a> {
    fn body(&self, begin: &str, end: &str) -> Option<&'a str> {
        between(self.source, begin, end)
    }

    fn operation(&mut self, row: &ParsedSourceItem<'_>) -> String {
        let name = between(row.line, "\"", "\"").expect("a name");
        let (about, example) = row.comment.rsplit_once(" `{").expect("an example");
        let answer = self.kind(between(row.line, "::", ":").expect("an answer"));
        let members = between(row.line, "(", ")")
            .map(|type_name| self.request(type_name).expect("its members"));
        let members = members.map_or(String::new(), |rows| format!("{TABLE}{rows}"));
        let needs = items(self.body("pub enum Need {", "\n}").expect("the needs"));
        let is_its = |need: &&ParsedSourceItem<'_>| row.line.rsplit(' ').next() == Some(need.line);
        let need = &needs.iter().find(is_its).expect("its need").comment;
        let example = format!("```json\n{{{}\n```", example.trim_end_matches('`'));
        format!(
            "\n### {name}\n\n{about} Permission: {need} Result: {answer}.\n\n{example}\n{members}"
        )
    }

    /// The rows of a type that stands for several members of a request.
    fn request(&mut self, name: &str) -> Option<String> {
        let mut definitions = self.source.split("\nrequest_struct! {").skip(1);
        let definition = definitions.find_map(|rest| {
            rest.split_once("\n}")?.0.split_once(&format!("\n    {name}("))?.1.split_once(") {")
        });
        let Some((required, optional)) = definition else { return self.by_hand(name) };
        // With comments, each field has a line of its own.
        let inline = required.split(", ").filter(|line| !line.is_empty());
        let required = if required.contains('\n') {
            items(required)
        } else {
            inline.map(|line| ParsedSourceItem { line, ..ParsedSourceItem::default() }).collect()
        };
        let required = required.into_iter();
        let required = required.map(|item| ParsedSourceItem {
            comment: format!("Required. {}", item.comment),
            ..item
        });
        let optional =
            items(optional).into_iter().filter(|item| item.attribute != "#[doc(hidden)]");
        let rows =
            required.chain(optional).map(|ParsedSourceItem { mut comment, line, .. }| {
                let (field, rest) = line.split_once(": ").expect("a field");
                let (kind, default) = rest.split_once(" = ").unwrap_or((rest, ""));
                if default.parse::<i64>().is_ok() {
                    comment += &format!(" Default: {default}.");
                }
                let field = between(field, "\"", "\"").unwrap_or(field);
                self.request(unwrapped(kind))
                    .unwrap_or_else(|| row(field, &self.kind(kind), &comment))
            });
        Some(rows.collect())
    }

    /// The rows of a type with a reader of its own: the list in that reader's comment.
    fn by_hand(&self, name: &str) -> Option<String> {
        let head = |of| self.source.split_once(&format!("\nimpl {of} for {name} {{"));
        let (before, reader) = head("JsonField").or(head("FieldGroup"))?;
        // The two kinds of conditions share a part of their readers.
        let reader = reader.replace("read_target(", self.body("fn read_target(", "\n}")?);
        let comment = before.rsplit_once("\n\n")?.1.replace("\n///  ", "");
        let rows = comment.lines().map(|line| {
            let (field, rest) = line.strip_prefix("/// - `")?.split_once("` (")?;
            assert!(reader.contains(&format!("(\"{field}\")")), "{name} takes no {field}");
            rest.split_once("): ").map(|(kind, comment)| row(field, kind, comment))
        });
        rows.collect()
    }

    /// The rows of a struct that serde writes.
    fn answer(&mut self, name: &str) -> String {
        let fields = items(self.body(&format!("pub struct {name} {{"), "\n}").expect(name));
        let rows = fields.iter().map(|ParsedSourceItem { comment, attribute, line }| {
            let (field, kind) = line.trim_start_matches("pub ").split_once(": ").expect("a field");
            if attribute.contains("flatten") {
                return self.answer(unwrapped(kind));
            }
            row(between(attribute, "rename = \"", "\"").unwrap_or(field), &self.kind(kind), comment)
        });
        rows.collect()
    }

    /// What a type is in JSON.
    fn kind(&mut self, name: &str) -> String {
        let name = unwrapped(name);
        let word = match name {
            "bool" => "boolean",
            "u32" | "u64" | "usize" | "i32" | "i64" | "f64" | "NonZeroU64" | "Duration" => "number",
            "String" | "Box<str>" | "Key" | "Context" | "TextBytes" | "Base64Bytes" => "string",
            "Binary" | "QueueKeys" => "string",
            "InvitationId" | "LeaseId" | "NodeId" | "ClusterId" | "NodeName" => "string",
            "Id" => "string or number",
            "Acks" => "number, `majority` or `all`",
            "Value" => "bytes",
            "Request" => "operations",
            "OpDone" => "results, each with its `op`",
            "Step" => "steps; a `put` is an **Assign**",
            "StepDone" => "results, each with its `op`",
            "ErrorCode" => "an error code",
            "serde_json::Value" => "object",
            "Vec<Value>" => "list of objects",
            _ => "",
        };
        if !word.is_empty() {
            word.to_owned()
        } else if let Some(inner) = name.strip_prefix("Box<") {
            self.kind(inner.trim_end_matches('>'))
        } else if let Some(inner) = between(name, "Vec<", ">").or(between(name, "[", "]")) {
            format!("list of {}", self.kind(inner))
        } else if let Some(body) = self.body(&format!("pub enum {name} {{"), "\n}") {
            let shown = items(body).into_iter().filter(|item| item.attribute != "#[doc(hidden)]");
            let words = shown.map(|variant| format!("`{}`", snake_case(variant.line)));
            format!("one of {}", words.collect::<Vec<_>>().join(", "))
        } else {
            if !self.objects.iter().any(|known| known == name) {
                self.objects.push(name.to_owned());
            }
            format!("**{name}**")
        }
    }
}

fn row(field: &str, kind: &str, comment: &str) -> String {
    // In JSON, `None` is a missing field.
    let comment = comment.replace("`None`", "omitted");
    format!("| `{field}` | {} |\n", format!("({kind}) {comment}").trim_end())
}

fn unwrapped(kind: &str) -> &str {
    kind.strip_prefix("Option<").and_then(|inner| inner.strip_suffix('>')).unwrap_or(kind)
}

fn between<'a>(text: &'a str, begin: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(begin)?.1.split_once(end)?.0)
}

fn snake_case(name: &str) -> String {
    let part = |c: char| if c.is_uppercase() { format!("_{c}") } else { c.to_string() };
    name.chars().map(part).collect::<String>().trim_start_matches('_').to_lowercase()
}
