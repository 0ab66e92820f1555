#!/bin/sh
# The compiler, as `make test` runs it. Cargo would optimize a crate's unit tests as it does the crate,
# which takes minutes and saves seconds; it has no setting for them alone.
for argument; do
    [ "$argument" != --test ] || exec "$@" -C opt-level=0
done
exec "$@"
