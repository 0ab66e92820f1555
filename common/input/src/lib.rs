//! Parsers for the values of flags and environment variables. All programs of distdb use them.
//!
//! Common variations of a value give the same result as its canonical form. Input that has two
//! plausible readings is refused, with a message that gives the spelling of each.
//!
//! - [`time`], [`duration`] and [`size`] parse one kind of value each.
//! - [`variables`] cleans the `DISTDB_*` variables, names them in messages, and finds typos.
//! - [`text`] decodes the files and streams that people write.
//! - [`flags`] makes enumerated values case-insensitive.

pub mod address;
pub mod duration;
pub mod flags;
pub mod path;
pub mod size;
pub mod text;
pub mod time;
pub mod variables;
