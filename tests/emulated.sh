#!/usr/bin/env bash
# Runs a sample of the shell tests on programs under qemu's user-mode emulation, and then mixes them
# with those in DISTDB_BIN. It lists the files that it leaves out.
#   tests/emulated.sh PROGRAMS [FILE,...]    a FILE is named as `data` for tests/bats/data.bats
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/../distdbd/dist/architectures.bash"

# None of these runs `lock` or another command that executes itself. That would need binfmt_misc,
# which is a setting of the whole machine.
SAMPLE=data,values,batch,import,undo,raft,causal_resolvers,etcd_maintenance

programs=$(realpath "$1")
IFS=, read -ra sample <<<"${2:-$SAMPLE}"
architecture=$(architecture_of "$programs")
select_architecture "$architecture"
runner=$(emulator)

wrappers=$(mktemp -d)
trap 'rm -rf "$wrappers"' EXIT
for name in distdb{d,ctl,-etcd,-dns}; do
    printf '#!/usr/bin/env bash\nexec %s %q "$@"\n' "$runner" "$programs/$name" >"$wrappers/$name"
    chmod +x "$wrappers/$name"
done

export TEST_SLOWNESS=${TEST_SLOWNESS:-4}
cd "$checkout/tests"
files=("${sample[@]/#/bats/}")
files=("${files[@]/%/.bats}")
status=0
DISTDB_BIN=$wrappers bats "${files[@]}" || status=1
DISTDB_EMULATED=$wrappers bats emulated.bats || status=1
echo "Not run on $architecture:"
printf '%s\n' bats/*.bats | grep -vFxf <(printf '%s\n' "${files[@]}") | xargs basename -s .bats | xargs | fmt -w 100
exit $status
