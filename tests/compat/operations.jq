# Turns the manual's generated page of operations into lines of the interface list. A test of
# distdbctl keeps that page equal to the types in distdb_protocol::ops. Fields are named by their
# operation and path, so the Rust types may be renamed.
#   jq --raw-input --slurp --raw-output --from-file operations.jq operations.md
# IS_RECORDING is set when a release is recorded.

def sections($heading): split("\n" + $heading + " ")[1:]
    | map({key: split("\n")[0], value: .}) | from_entries;

def rows: split("\n")[] | capture("^\\| `(?<name>[^`]+)` \\| (\\((?<type>[^)]*)\\))?(?<text>.*)");

def object: capture("\\*\\*(?<name>\\w+)\\*\\*").name;

def quoted: scan("`([^`]+)`")[0];

# Some fields are strings whose description begins with their values. Descriptions may be reworded,
# so today's only has to mention these.
def described_values: if env.IS_RECORDING then
        capture("^ (Required\\. )?(In causal mode: |What to read: )?(?<all>(`[^`]+`(, | or ))+`[^`]+`)").all
    else . end | quoted;

def plain_type: gsub("\\*\\*\\w+\\*\\*"; "object") | sub("one of .*"; "string") | sub("(, `|; ).*"; "");

# Each field of a table with its type and its enumerated values, and the fields of inner objects.
def fields($objects; $path): rows | ($path + .name) as $field
    | "\($field) (\(.type | plain_type))",
      "\($field) = \((.type | quoted), (.text | described_values))",
      ($objects[.type | object] | fields($objects; $field + "."));

sections("##") as $page
| ($page.Objects | sections("###")) as $objects
| ($page.Operations | sections("###") | to_entries[] | .key as $op | .value
    | "operation \($op)",
      "request \($op) \(fields($objects; ""))",
      "answer \($op) \($objects[split("Result: ")[1] | object] | fields($objects; ""))"),
  "header \($objects.Header | fields($objects; ""))",
  "failure \($objects.Failure | fields($objects; ""))",
  "event \($objects.WatchEvent | fields($objects; ""))",
  "range-event \($objects.RangeEvent | fields($objects; ""))",
  "error \($page["Error codes"] | rows.name)"
