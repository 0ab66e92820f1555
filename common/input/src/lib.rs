//! Reads what people type into flags and variables. All programs of distdb use these parsers.
//!
//! Ordinary input gives the same result as clean input. Ambiguous input is refused, unless a
//! release has given it a meaning: then it keeps that meaning, and has a *doubt*, a warning that
//! says how it was read and what to type instead. Errors and doubts are sentences for people.
//!
//! - [`time`], [`duration`] and [`size`] read one kind of value each.
//! - [`variables`] cleans the `DISTDB_*` variables, names them in messages, and finds typos.
//! - [`flags`] lets enumerations ignore case, and collects the doubts of a command line.

pub mod duration;
pub mod flags;
pub mod size;
pub mod time;
pub mod variables;
