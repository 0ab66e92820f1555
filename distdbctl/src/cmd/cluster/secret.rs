//! `secret`: generates a cluster secret, or manages the accepted ones.

use std::fs::File;
use std::io::{self, stdin};
use std::path::{Path, PathBuf};

use clap::{Args as ClapArgs, Subcommand};
use distdb_input::text;
use distdb_protocol::identity::InvitationId;
use distdb_protocol::invitation::{Verifier, secret};
use distdb_protocol::ops::forming::{SecretList, Secrets};
use distdb_protocol::ops::request::Request;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use serde::Serialize;

use crate::cmd::changed_field::IfExistsFlag;
use crate::cmd::prepared_request::PreparedRequest;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::files::privacy::make_private;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct SecretArgs {
    #[command(subcommand)]
    pub(crate) action: Option<SecretCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Print the ids of the secrets that the cluster accepts
    #[command(visible_alias = "ls")]
    List,
    /// Let nodes join with a secret, and print its id
    Add {
        /// The file with the secret; '-' is stdin
        file: PathBuf,
    },
    /// Refuse a secret from now on; members stay members
    #[command(visible_alias = "rm")]
    Remove {
        /// The file with the secret, or its id
        #[arg(value_name = "FILE|ID")]
        file: PathBuf,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
}

#[derive(Serialize)]
struct GeneratedSecret {
    secret: String,
    id: InvitationId,
}

pub(crate) fn generate(output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    make_private(io::stdout())?;
    let mut secret = secret::ClusterSecret([0; 32]);
    SystemRandom::new().fill(&mut secret.0).expect("the system has random numbers");
    let generated = GeneratedSecret { secret: secret.to_string(), id: verifier(secret).id() };
    output.answer(&CommandOutput::new(TextOutput::plain(secret), generated))
}

pub(crate) fn manage(action: &SecretCommand) -> Result<PreparedRequest, CliError> {
    let mut request = Secrets::new();
    match action {
        SecretCommand::List => {}
        SecretCommand::Add { file } => {
            request.add = Some(read(file)?.0.map(|byte| format!("{byte:02x}")).concat());
        }
        SecretCommand::Remove { file, .. } => {
            let id = file.to_str().filter(|text| text.len() == 16 && !file.exists());
            let id = id.and_then(|text| u64::from_str_radix(text, 16).ok()).map(InvitationId);
            request.remove = Some(id.map_or_else(|| read(file).map(|verifier| verifier.id()), Ok)?);
        }
    }
    let added = request.added().map(|verifier| verifier.id());
    let removed = request.remove;
    let is_list = matches!(action, SecretCommand::List);
    let prepared = PreparedRequest::new(Request::Secrets(request), move |reply: SecretList| {
        let shown = reply.secrets.iter().filter(|id| is_list || Some(**id) == added);
        let text = TextOutput::Cells(shown.map(|id| vec![id.to_string().into()]).collect());
        let warning = removed.map(|id| removal_summary(id, &reply));
        CommandOutput::new(text, reply).with_warning(warning)
    });
    Ok(if let SecretCommand::Remove { if_exists, .. } = action {
        prepared.if_exists(*if_exists)
    } else {
        prepared
    })
}

/// Formats the output of `secret remove`. It lists the ids of the remaining secrets, so that an
/// operator notices if the wrong secret was removed.
fn removal_summary(removed: InvitationId, reply: &SecretList) -> String {
    if reply.secrets.is_empty() {
        return "no secret is left, so new machines need a token".to_owned();
    }
    let remaining: Vec<_> = reply.secrets.iter().map(InvitationId::to_string).collect();
    let state = if reply.changed { "is removed" } else { "was already removed" };
    format!("secret {removed} {state}; the cluster still accepts {}", remaining.join(", "))
}

fn read(path: &Path) -> Result<Verifier, CliError> {
    let text = match path.to_str() {
        Some("-") => text::read_to_string(stdin().lock(), secret::FILE_BYTES_MAX),
        Some(word) if word.starts_with(secret::PREFIX) => {
            return Err(CliError::usage("expected a file, not the secret itself"));
        }
        _ => File::open(path).and_then(|file| text::read_to_string(file, secret::FILE_BYTES_MAX)),
    };
    let wrong = |why: String| {
        CliError::new(
            LocalErrorCode::Input,
            format!("can't read a secret from {}: {why}", path.display()),
        )
    };
    let secret = text.map_err(|error| wrong(error.to_string()))?.parse::<secret::ClusterSecret>();
    secret.map(verifier).map_err(|error| wrong(error.to_string()))
}

fn verifier(secret: secret::ClusterSecret) -> Verifier {
    Verifier(digest(&SHA256, &secret.0).as_ref().try_into().expect("256 bits"))
}
