# Prints the public functions, fields and constants of a crate whose types have changed since a
# release. cargo-semver-checks counts parameters, but does not compare types.
#   jq --null-input --raw-output --from-file signatures.jq RELEASED.json TODAY.json
#
# Both files are rustdoc JSON. Types are compared by name, without their modules and lifetimes, so
# items may move. Items that are gone are left to cargo-semver-checks.

def name($crate; $old_names): ($crate.paths["\(.id)"].path[-1] // (.path | split("::")[-1]))
    | $old_names[.] // .;

def show($crate; $old_names; $owner):
    def shown:
        if type == "array" then map(shown) | map(select(. != "")) | join(", ")
        elif type != "object" then (. // "" | tostring)
        elif has("id") and has("path") then
            name($crate; $old_names) + (.args | shown | if . == "" then . else "<\(.)>" end)
        elif .generic == "Self" then $owner
        elif has("borrowed_ref") then
            .borrowed_ref | (if .is_mutable then "&mut " else "&" end) + (.type | shown)
        elif has("tuple") then "(\(.tuple | shown))"
        elif has("slice") then "[\(.slice | shown)]"
        else del(.lifetime, .outlives, .modifier) | [.[]] | shown end;
    shown;

# The type of an item; that of a function is made of its parameters and its result.
def item_type: .inner | if .function then .function.sig | [{tuple: [.inputs[][1]]}, .output]
    else .struct_field // (.constant // .assoc_const).type // empty end;

# The items that belong to a type or trait, each named by its path from there.
def members($index):
    def items: $index["\(select(. != null))"] // empty;
    def fields: .kind | objects | (.tuple // (.plain // .struct).fields)[] | items;
    def public: select(.visibility == "public");
    .inner | (.struct // empty | fields | public),
        (.enum.variants[]? | items | .name as $variant
            | .inner.variant | fields | .name |= "\($variant).\(.)"),
        (.trait.items[]? | items),
        ((.struct // .enum).impls[]? | items | .inner.impl
            | select(.trait == null) | .items[] | items | public);

def signatures($old_names): . as $crate | .index as $index
    | [$index[] | select(.inner.impl) | .inner.impl.items[] | {key: tostring, value: true}] as $inner
    | ($inner | from_entries) as $is_member
    | $index[] | select(.crate_id == 0 and .visibility == "public" and .name)
    | select(.inner.struct_field or $is_member["\(.id)"] | not)
    | ($old_names[.name] // .name) as $owner
    | (.name = $owner), (members($index) | .name |= "\($owner)::\(.)")
    | {name, type: (item_type | show($crate; $old_names; $owner))};

# A renamed type keeps its old name as `pub use New as Old` or `pub type Old = New`.
def old_names: . as $crate | [.index[] | .name as $name | .inner
    | (.use // empty | {key: $crate.index["\(.id)"].name, value: .name}),
      (.type_alias.type.resolved_path // empty | select(.args | [.. | .type? // empty] == [])
          | {key: name($crate; {}), value: $name})
    | select(.key and .key != .value)] | from_entries;

# `Resolver` took `&[Version]`. It is in a crate below that type, and takes `&[impl Resolvable]`.
def generalized: . as $crate | [.index[].inner.impl | select(.trait and .for.resolved_path)
    | {key: (.trait | name($crate; {})), value: (.for.resolved_path | name($crate; {}))}
    | select(. == {key: "Resolvable", value: "Version"})] | from_entries;

[input | signatures({})] as $released
| [input | signatures({}, old_names + generalized)] as $today
| (reduce $today[] as $it ({}; .[$it.name] += [$it.type])) as $types
| if $released == [] then error("found no public item: has the format of rustdoc JSON changed?") else . end
| $released[] | .type as $type | select($types[.name] and ($types[.name] | all(. != $type)))
| "\(.name) was \(.type), and is \($types[.name] | unique | join(" or "))"
