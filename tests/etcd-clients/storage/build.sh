#!/usr/bin/env bash
# Compiles Kubernetes' storage tests for an outside server. It changes the sources in GOPATH.
#   build.sh GO GOPATH PROGRAM
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$2/src/k8s.io/apiserver/pkg"

rm storage/etcd3/testserver/*.go
cp "$here/server.go" storage/etcd3/testserver
sed -i -e '\|server/v3/embed"|d' -e 's/embed\.Config/testserver.Config/' \
    -e 's/Experimental\(WatchProgressNotifyInterval\)/\1/' storage/etcd3/*_test.go
# The tests need one file of this package. The others import a few hundred more packages.
find util/flowcontrol -maxdepth 1 -name '*.go' ! -name apf_context.go -delete

cd storage/etcd3
GO111MODULE=off GOPATH=$2 CGO_ENABLED=0 "$1" test -c -vet=off -trimpath -ldflags=-s -o "$3" .
