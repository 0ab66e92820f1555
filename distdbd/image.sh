#!/usr/bin/env bash
# Packs static programs as the container image FOLDER/distdb_VERSION_ARCH.tar. It needs neither
# root nor a container engine. The archive is an OCI image layout, with the manifest of `docker save`.
#   distdbd/image.sh PROGRAMS FOLDER    PROGRAMS is a directory as `make static` writes it
set -euo pipefail
shopt -s inherit_errexit
umask 022
export LC_ALL=C

programs=$1 folder=$2
here=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=distdbd/dist/architectures.bash
source "$here/dist/architectures.bash"

# The usual one of images without a base. Kubernetes needs a number to see that it is not root.
USER_ID=65532
MEDIA=application/vnd.oci.image

# Stores stdin, and prints its hash.
add_blob() {
    local hash
    hash=$(tee "$work/blob" | sha256sum)
    mv "$work/blob" "$blobs/${hash%% *}"
    echo "${hash%% *}"
}

# describe TYPE HASH
describe() {
    printf '"mediaType": "%s", "digest": "sha256:%s", "size": %d' "$MEDIA.$1" "$2" "$(wc -c <"$blobs/$2")"
}

: "${SOURCE_DATE_EPOCH:=$(git -C "$here" log -1 --format=%ct 2>/dev/null || date +%s)}"
architecture=$(architecture_of "$programs")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree blobs=$work/blobs/sha256
mkdir -p "$folder" "$blobs" "$tree"/{etc,run,tmp,var/lib,usr/{bin,share/doc/distdb}}
chmod 1777 "$tree/tmp"

for program in "$programs"/distdb{d,ctl,-etcd,-dns}; do
    [[ $(readelf --program-headers "$program") != *INTERP* ]] ||
        die 65 "$program needs shared libraries, which the image lacks; use those of make static"
    install "$program" "$tree/usr/bin"
done
for file in {"$here","$programs"}/{LICENSE-*,NOTICE} "$programs"/{crates,licenses}.txt; do
    [ ! -e "$file" ] || install -m 0644 "$file" "$tree/usr/share/doc/distdb"
done
printf '%s\n' root:x:0:0::/: "distdb:x:$USER_ID:$USER_ID::/var/lib/distdb:" >"$tree/etc/passwd"
printf '%s\n' root:x:0: "distdb:x:$USER_ID:" >"$tree/etc/group"
reproducible_tar -cf "$work/layer" -C "$tree" etc run tmp usr var
# A new volume gets the owner of its directory.
mkdir "$tree"/{run,var/lib}/distdb
reproducible_tar -rf "$work/layer" -C "$tree" --owner=$USER_ID --group=$USER_ID {run,var/lib}/distdb
layer=$(add_blob <"$work/layer")

# With --data-dir, a node keeps its name if its container gets another host name.
config=$(add_blob <<END
{
  "created": "$(date -ud "@$SOURCE_DATE_EPOCH" +%FT%TZ)",
  "os": "linux",
  "architecture": "$architecture",
  "config": {
    "User": "$USER_ID:$USER_ID",
    "Entrypoint": ["/usr/bin/distdbd", "--data-dir", "/var/lib/distdb/data"],
    "Env": ["PATH=/usr/bin", "DISTDB_RUNTIME_DIR=/run/distdb"],
    "ExposedPorts": {"7101/tcp": {}},
    "Volumes": {"/run/distdb": {}, "/var/lib/distdb": {}},
    "Labels": {"org.opencontainers.image.version": "$version"}
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]},
  "history": [{"created_by": "make image"}]
}
END
)
manifest=$(add_blob <<END
{
  "schemaVersion": 2,
  "mediaType": "$MEDIA.manifest.v1+json",
  "config": {$(describe config.v1+json "$config")},
  "layers": [{$(describe layer.v1.tar "$layer")}]
}
END
)
name=localhost/distdb:$version
cat >"$work/index.json" <<END
{
  "schemaVersion": 2,
  "manifests": [{
    $(describe manifest.v1+json "$manifest"),
    "annotations": {"org.opencontainers.image.ref.name": "$name", "io.containerd.image.name": "$name"}
  }]
}
END
cat >"$work/manifest.json" <<END
[{"Config": "blobs/sha256/$config", "RepoTags": ["$name"], "Layers": ["blobs/sha256/$layer"]}]
END
echo '{"imageLayoutVersion": "1.0.0"}' >"$work/oci-layout"
reproducible_tar -cf "$work/image" -C "$work" oci-layout index.json manifest.json blobs
mv "$work/image" "$folder/distdb_${version}_$architecture.tar"
echo "$folder/distdb_${version}_$architecture.tar"
