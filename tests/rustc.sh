#!/bin/sh
# The compiler wrapper of `make test`. Cargo would optimize a crate's unit tests like the crate
# itself, which takes minutes and saves seconds, and it has no separate setting for them.
for argument; do
    [ "$argument" != --test ] || exec "$@" -C opt-level=0
done
exec "$@"
