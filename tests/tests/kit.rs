//! Tests of the test kit's own parts.

mod bounds;
mod disk;
mod host;
mod trace;
