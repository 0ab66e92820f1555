//! Reads and writes text formats: .env and properties files, JSON, TOML, YAML, exports and shell
//! quoting. These modules send no requests to a node.

pub(crate) mod commented_json;
pub(crate) mod dollar_quote;
pub(crate) mod dotenv;
pub(crate) mod entries;
pub(crate) mod env_variables;
pub(crate) mod excerpt;
pub(crate) mod export_lines;
pub(crate) mod file_format;
pub(crate) mod import_warnings;
pub(crate) mod json_nesting;
pub(crate) mod json_object;
pub(crate) mod properties;
pub(crate) mod template_syntax;
pub(crate) mod tree;
