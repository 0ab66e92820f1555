# Keeps only the items of a crate that its documentation shows: those that can be reached from its
# root without passing a private item or one with #[doc(hidden)].
#   jq --compact-output --from-file without-hidden.jq CRATE.json

def is_shown: (.visibility | IN("public", "default")) and (.attrs | tostring | contains("doc(hidden)") | not);

def children: .inner[] | objects
    | (.items, .variants, .impls, (.kind | objects | .tuple, (.plain, .struct).fields) | arrays[]), .id
    | numbers;

.index as $index
| .index = ({found: {}, next: [.root]} | until(.next == [];
    .found as $found
    | [.next | unique[] | tostring | select($found[.] | not) | $index[.] // empty | select(is_shown)] as $new
    | {found: ($found + ($new | INDEX(.id))), next: [$new[] | children]}
) | .found)
