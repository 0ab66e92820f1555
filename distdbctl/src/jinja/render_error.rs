//! Why a template has given no text, in either language of `render`.

use crate::term::error::CliError;

/// Why a template has given no text.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum RenderError {
    /// The keys could not be read.
    #[error("{0}")]
    Read(CliError),
    /// A key is missing, or its value does not fit. A change of the keys may help.
    #[error("{0}")]
    Data(CliError),
    /// The template is wrong, whatever the keys hold.
    #[error("{0}")]
    Template(CliError),
}

impl RenderError {
    pub(crate) fn into_cli_error(self) -> CliError {
        let (Self::Read(error) | Self::Data(error) | Self::Template(error)) = self;
        error
    }
}
