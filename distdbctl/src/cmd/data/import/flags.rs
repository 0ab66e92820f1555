//! The flags of `import`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, ValueEnum};
use distdb_protocol::ops::permission::Permission;

#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// The input file; default, or '-': stdin
    pub(crate) file: Option<PathBuf>,
    /// What to do if a key exists
    #[arg(long, value_enum, default_value_t = ImportConflictPolicy::Fail)]
    pub(crate) on_conflict: ImportConflictPolicy,
    /// Accept an incomplete export, and skip leased keys without a TTL, and etcd or Consul entries above the limits
    #[arg(long)]
    pub(crate) partial: bool,
    /// The format of the input; default: detect it
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub(crate) from: Option<ImportFormat>,
    /// Prepend this to each key, such as app/
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

impl ImportArgs {
    /// Returns the permissions for `--prefix`. Without that flag, they depend on the input.
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let prefix = self.prefix.as_ref()?.to_str().filter(|prefix| !prefix.is_empty())?;
        Some(vec![Permission::to_change(prefix)])
    }
}

/// The formats that `import` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportFormat {
    /// The output of etcdctl get -w json
    Etcd,
    /// The output of consul kv export
    Consul,
    /// Lines of NAME=VALUE
    #[value(alias = "dotenv")]
    Env,
    /// Objects with key and value, or flat objects; only value_b64 is decoded as base64
    #[value(alias = "ndjson")]
    Json,
    /// Objects in which each field is a key; nested ones are stored as JSON
    Flat,
    /// A Java properties file, which only its name identifies.
    #[value(skip)]
    Properties,
}

/// What `import` does with a key that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportConflictPolicy {
    /// Keep the existing value
    Skip,
    /// Replace it
    Overwrite,
    /// Stop with exit code 3, and name the key
    Fail,
}
