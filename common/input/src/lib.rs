//! Parsers for the values of flags and environment variables. All programs of distdb use them.
//!
//! Common variations of a value give the same result as its canonical form. Ambiguous input is
//! rejected, unless a release has given it a meaning. In that case it keeps that meaning and
//! produces a *doubt*: a warning that says how it was read and what to type instead. Errors and
//! doubts are full sentences for users.
//!
//! - [`time`], [`duration`] and [`size`] parse one kind of value each.
//! - [`variables`] cleans the `DISTDB_*` variables, names them in messages, and finds typos.
//! - [`flags`] makes enumerated values case-insensitive, and collects a command line's doubts.

#[doc(hidden)]
pub mod address;
pub mod duration;
pub mod flags;
#[doc(hidden)]
pub mod path;
pub mod size;
pub mod time;
pub mod variables;
