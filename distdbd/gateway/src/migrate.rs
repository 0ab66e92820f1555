//! `distdb-etcd migrate`: reads a running etcd at one revision, and writes a distdb backup of it.

#![expect(clippy::print_stderr, reason = "a command for a terminal")]

mod accounts;
mod endpoints;
mod source;

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use distdb_service::privacy;
use distdb_store::backup::Contents;
use tempfile::NamedTempFile;

use crate::client::EtcdCallError;
use crate::migrate::endpoints::EndpointArgs;
use crate::migrate::source::EtcdContents;
use crate::prompt;

/// The exit codes of `migrate`, as listed in the manual's table of exit codes.
const USAGE: u8 = 2;
const BAD_DATA: u8 = 65;
const UNAVAILABLE: u8 = 69;
const NO_OUTPUT: u8 = 73;
const NOT_PERMITTED: u8 = 77;

// The variables are those of etcdctl, so a shell that is set up for it needs no further flag.
/// Write a distdb backup of a running etcd
#[derive(Debug, clap::Parser)]
#[command(name = "distdb-etcd migrate", bin_name = "distdb-etcd migrate")]
pub struct MigrateArgs {
    #[command(flatten)]
    endpoints: EndpointArgs,
    /// A user of etcd who can read all keys; to copy the users and roles, one with the role root
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// That user's password
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// The Unix user who will run the gateways. With access rules, only that user can use the
    /// leases
    #[arg(long, value_name = "USER", default_value = "distdb-etcd", value_parser = user_name)]
    lease_owner: String,
    /// The backup, for distdbd --restore; '-' is stdout
    #[arg(value_parser = distdb_input::path::backup())]
    file: PathBuf,
}

/// Where the backup is written. A file appears complete or not at all, and only its owner can read
/// it.
enum BackupTarget {
    File(NamedTempFile, PathBuf),
    Stream(Box<dyn Write>),
}

impl MigrateArgs {
    /// Runs the migration, reports the result on stderr, and returns the exit code.
    pub async fn run(mut self) -> ExitCode {
        let Err((code, error)) = self.migrate().await else { return ExitCode::SUCCESS };
        eprintln!("distdb-etcd: {}", format!("{error:#}").replace(char::is_control, " "));
        code.into()
    }

    async fn migrate(&mut self) -> Result<(), (u8, anyhow::Error)> {
        if self.file == Path::new("-") && io::stdout().is_terminal() {
            return Err((USAGE, anyhow::anyhow!("a backup is not written to a terminal")));
        }
        if self.user.is_some() && self.credentials().is_none() {
            self.password = Some(prompt_for_password().map_err(|error| (USAGE, error))?);
        }
        self.endpoints.check().map_err(|error| (USAGE, error))?;
        let unwritable = |error: io::Error| {
            (
                NO_OUTPUT,
                anyhow::Error::from(error).context(format!("can't write {}", self.file.display())),
            )
        };
        let target = BackupTarget::open(&self.file).map_err(unwritable)?;
        let (copy, users) = self.read().await.map_err(|error| (code_of(&error), error))?;
        let EtcdContents { builder, revision, latest, keys, leases, shortened, refused } = copy;
        refused.report().map_err(|error| (BAD_DATA, error))?;
        let mut contents = builder.finish().map_err(|error| (BAD_DATA, error.into()))?;
        contents.state.accounts = users.accounts;
        target.write(&contents).map_err(unwritable)?;
        eprintln!("distdb-etcd: wrote {keys} keys and {leases} leases as of revision {revision}");
        eprintln!("distdb-etcd: not copied: history, members, alarms, and keys of the v2 API");
        source::report_shortened(&shortened);
        for notice in &users.notices {
            eprintln!("distdb-etcd: {notice}");
        }
        if latest > revision {
            eprintln!(
                "distdb-etcd: warning: etcd has changed meanwhile, and the backup lacks revisions \
                 {} to {latest}; stop etcd's clients, and run this again",
                revision + 1
            );
        }
        Ok(())
    }

    async fn read(&self) -> Result<(EtcdContents, accounts::MigratedEtcdAccounts)> {
        let (url, mut client) = self.endpoints.connect().await?;
        if let Some((name, password)) = self.credentials() {
            let login = client.authenticate(name.to_owned(), password.to_owned()).await;
            login.with_context(|| format!("can't log in at {url}"))?;
        }
        let both = async {
            let copy = source::copy(&client, &self.lease_owner).await?;
            anyhow::Ok((copy, accounts::copy(&client, self.credentials()).await?))
        };
        both.await.map_err(|error| {
            let hint = match error.downcast_ref::<EtcdCallError>() {
                Some(refusal) if refusal.message.contains("compacted") => {
                    " (stop etcd's clients first)"
                }
                Some(refusal) if refusal.message.ends_with("user name is empty") => " (add --user)",
                Some(_) | None => "",
            };
            error.context(format!("can't read {url}{hint}"))
        })
    }

    fn credentials(&self) -> Option<(&str, &str)> {
        let user = self.user.as_deref()?;
        self.password.as_deref().map(|password| (user, password)).or_else(|| user.split_once(':'))
    }
}

fn prompt_for_password() -> Result<String> {
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    anyhow::ensure!(has_terminal, "--user needs NAME:PASSWORD, or --password");
    let [password] = prompt::read_passwords(["Password"])?;
    password
}

fn user_name(text: &str) -> Result<String, String> {
    let is_name =
        (1..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    if is_name { Ok(text.to_owned()) } else { Err("expected the name of a user".to_owned()) }
}

fn code_of(error: &anyhow::Error) -> u8 {
    // These gRPC codes are InvalidArgument, PermissionDenied and Unauthenticated. etcd uses the
    // first for a missing user and for a wrong password.
    let is_denied = |refusal: &EtcdCallError| [3, 7, 16].contains(&refusal.code);
    if error.downcast_ref().is_some_and(is_denied) { NOT_PERMITTED } else { UNAVAILABLE }
}

impl BackupTarget {
    fn open(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            let with_hint = |error| io::Error::other(format!("{error}; {}", privacy::HINT));
            privacy::make_private(io::stdout()).map_err(with_hint)?;
            return Ok(Self::Stream(Box::new(io::stdout())));
        }
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(Self::Stream(Box::new(File::options().write(true).open(path)?)));
        }
        // Resolve symbolic links, so that the backup replaces a link's target and not the link.
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        Ok(Self::File(NamedTempFile::new_in(path.parent().unwrap_or(&path))?, path))
    }

    fn write(self, contents: &Contents) -> io::Result<()> {
        let write = |to: &mut dyn Write| {
            let mut to = BufWriter::new(to);
            contents.write(false, &mut to).and_then(|()| to.flush())
        };
        match self {
            Self::Stream(mut stream) => write(&mut stream),
            Self::File(mut file, path) => {
                write(&mut file)?;
                file.as_file().sync_all()?;
                file.persist(&path)?;
                File::open(path.parent().unwrap_or(&path))?.sync_all()
            }
        }
    }
}
