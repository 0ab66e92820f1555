//! Compiles a template so that it behaves as in Jinja2. All uses of MiniJinja's unstable
//! `machinery` are below this module.

pub(crate) mod header;
pub(crate) mod literals;
pub(crate) mod name_check;
mod original_code;
pub(crate) mod program;
mod size_check;
mod statements;
