# Copies a crate into another that re-exports its items, as if they were defined there. Rustdoc JSON
# has only the names of such items, and cargo-semver-checks would report them all as removed.
#   jq --null-input --compact-output --from-file inline.jq OUTER.json INNER.json

# Each file numbers its items and crates from 0.
def shifted: . + 100000000;

def renumbered($shared):
    def id: $shared[tostring] // shifted;
    def all_ids:
        if type == "array" then map(if type == "number" then id else all_ids end)
        elif type != "object" then .
        else reduce keys_unsorted[] as $key (.; .[$key] |=
            if type == "number" and ($key == "id" or $key == "parent") then id else all_ids end)
        end;
    all_ids;

def with_crate: if .crate_id == 0 then . else .crate_id |= shifted end;

def shifted_map(value): [to_entries[] | {key: (.key | tonumber | shifted | tostring), value: (.value | value)}]
    | from_entries;

# They are most of the file, and follow from the other implementations.
def without_blanket_impls: . as $index
    | def kept: map(select($index[tostring].inner.impl.blanket_impl | not));
    with_entries(select(.value.inner.impl.blanket_impl | not) | .value.inner[] |=
        if type != "object" then .
        elif has("impls") then .impls |= kept
        elif has("implementations") then .implementations |= kept
        else . end);

def place: "\(.kind) \(.path | join("::"))";

def standard_traits: .paths | to_entries[]
    | select(.value.kind == "trait" and (.value.path[0] | IN("core", "alloc", "std")));

input as $outer | input as $inner
| $inner.index["\($inner.root)"].name as $name
# cargo-semver-checks needs each of these exactly once, so they keep the outer crate's ids.
| ([$outer | standard_traits | {key: (.value | place), value: (.key | tonumber)}] | from_entries) as $traits
| ([$inner | standard_traits | .value = $traits[.value | place]] | from_entries) as $shared
| def unshared: with_entries(select($shared[.key] | not));
  ($inner.paths | unshared | shifted_map(with_crate)) as $paths
| ($paths | with_entries(select(.value.crate_id == 0) | {key: (.value | place), value: (.key | tonumber)}))
    as $ids
| [$outer.index[] | $outer.paths["\(.inner.use.id)"] as $target | select($target.path[0] == $name)
    | .inner.use.id = ($ids[$target | place] // error("\($name) has no \($target | place)"))
    | {key: "\(.id)", value: .}] as $uses
| if $uses == [] then $outer else $outer + {
    index: ($outer.index + ($uses | from_entries) + ($inner.index | unshared | without_blanket_impls
        | shifted_map(. + ({id, visibility, inner, links: {}} | renumbered($shared)) | with_crate
            | if .inner.module then .inner.module.is_crate = false else . end))),
    paths: ($outer.paths + $paths),
    external_crates: ($outer.external_crates + ($inner.external_crates | shifted_map(.)))
} end
