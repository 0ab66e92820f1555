# Prints the items of other crates that a release has re-exported, and this tree does not.
# cargo-semver-checks ignores them. Their contents are compared in the crate that defined them.
#   jq --null-input --raw-output --from-file reexports.jq RELEASED.json TODAY.json

def exports: . as $crate
    | def below($path): $crate.index["\(.inner.module.items[]?)"] | select(.visibility == "public")
        | (.inner.use // .) as {$id, $name} | $crate.paths["\($id)"] as $target
        | {what: "\($path)::\($name), the \($target.kind) \($target.path[-1])",
           is_foreign: ($target.crate_id > 0)},
          ($crate.index["\($id)"] | below("\($path)::\($name)"));
    .index["\(.root)"] | below(.name);

[input | exports | select(.is_foreign).what] as $released
| ($released - [input | exports.what])[] | "\(.), is no longer exported"
