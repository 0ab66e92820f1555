# Copies a crate into another that re-exports its items, as if they were defined there. Rustdoc JSON
# has only the names of such items, and cargo-semver-checks would report them all as removed.
#   jq --null-input --compact-output --from-file inline.jq OUTER.json INNER.json

# Each file numbers its items and crates from 0.
def shifted: . + 100000000;

def renumbered:
    if type == "array" then map(if type == "number" then shifted else renumbered end)
    elif type != "object" then .
    else reduce keys_unsorted[] as $key (.; .[$key] |=
        if type == "number" and ($key == "id" or $key == "parent") then shifted else renumbered end)
    end;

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

input as $outer | input as $inner
| $inner.index["\($inner.root)"].name as $name
| ($inner.paths | shifted_map(with_crate)) as $paths
| ($paths | with_entries(select(.value.crate_id == 0) | {key: (.value | place), value: (.key | tonumber)}))
    as $ids
| [$outer.index[] | $outer.paths["\(.inner.use.id)"] as $target | select($target.path[0] == $name)
    | .inner.use.id = ($ids[$target | place] // error("\($name) has no \($target | place)"))
    | {key: "\(.id)", value: .}] as $uses
| if $uses == [] then $outer else $outer + {
    index: ($outer.index + ($uses | from_entries) + ($inner.index | without_blanket_impls
        | shifted_map(. + ({id, visibility, inner, links: {}} | renumbered) | with_crate
            | if .inner.module then .inner.module.is_crate = false else . end))),
    paths: ($outer.paths + $paths),
    external_crates: ($outer.external_crates + ($inner.external_crates | shifted_map(.)))
} end
