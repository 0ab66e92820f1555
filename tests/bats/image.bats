#!/usr/bin/env bats
# What `make image` packs, with a small static program. `make rehearsal` runs the real image.

load common

prepare() {
    mkdir programs
    cc -static -x c -o programs/distdbd - <<<'int main(void) { return 0; }'
    for name in ctl -etcd -dns; do
        ln -s distdbd "programs/distdb$name"
    done
}

make_image() {
    MAKEFLAGS='' SOURCE_DATE_EPOCH=1 make -s -C "$root" image STATIC_BIN="$dir/programs" BUILT="$dir/$1"
}

# blob FILE DESCRIPTOR: checks what it describes, and prints its path.
blob() {
    local path
    path=blobs/$(jq -r "$2.digest" "$1" | tr : /)
    sha256sum --quiet --check <<<"${path##*/}  $path" && [ "$(wc -c <"$path")" = "$(jq "$2.size" "$1")" ] &&
        echo "$path"
}

@test "the image is reproducible, and its user owns only the two volumes" {
    cmp "$(make_image one)" "$(umask 077 && make_image other)"
    tar -xf one/*.tar
    manifest=$(blob index.json '.manifests[0]')
    config=$(blob "$manifest" .config)
    layer=$(blob "$manifest" '.layers[0]')
    [ "$(jq -r '.[0] | .Config, .Layers[]' manifest.json | xargs)" = "$config $layer" ]
    [ "$(jq -r .config.User "$config")" = 65532:65532 ]
    [ "$(tar -tvf "$layer" | awk '$2 != "0/0" { print $6 }' | xargs)" = 'run/distdb/ var/lib/distdb/' ]
    tar -xf "$layer" usr
    usr/bin/distdb-dns
    [ -s usr/share/doc/distdb/NOTICE ]
}

@test "a program that is missing or not static is refused" {
    rm programs/distdbctl
    expect 2 make_image out
    [[ $stderr == *'distdbctl is not a program'* ]]
    ln -s "$BASH" programs/distdbctl
    expect 2 make_image out
    [[ $stderr == *'distdbctl needs shared libraries'* ]]
    [ -z "$(ls out)" ]
}
