//! The formats of files of settings, and the file names that stand for them.

use std::path::Path;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConfigFileFormat {
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Json,
    #[value(alias = "dotenv")]
    Env,
    /// A Java properties file, which only its name identifies.
    #[value(skip)]
    Properties,
}

impl ConfigFileFormat {
    /// Returns the format of the last extension that names one, so that `.env.production` is `Env`.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
        name.rsplit('.').find_map(|extension| match extension {
            "properties" if name.contains(".properties") => Some(Self::Properties),
            _ => Self::from_str(extension, false).ok(),
        })
    }
}

/// Whether the operand `path` names a regular file, which may be empty on purpose. An empty pipe is
/// more likely the output of a command that has failed.
pub(crate) fn is_regular_file(path: &Path) -> bool {
    path != Path::new("-") && path.is_file()
}
