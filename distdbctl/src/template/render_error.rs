//! The error of rendering a template, for both template languages of `render`.

use crate::error::CliError;

/// Why a template could not be rendered.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum RenderError {
    /// The keys could not be read.
    #[error("{0}")]
    Read(CliError),
    /// A key is missing, or the template can't use its value. A change of the keys may fix this.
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
