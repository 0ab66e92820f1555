//! `distdb-etcd passwd`: sets the password of an etcd user through the daemon's socket.

#![expect(clippy::print_stderr, reason = "a command for a terminal")]

use std::ffi::OsString;
use std::io::{IsTerminal, stdin};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use distdb_client::tokio::Client;
use distdb_input::flags;
use distdb_protocol::client::Error;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::etcd_auth::{
    AuthChange, AuthChanged, AuthFacts, AuthQuery, AuthQuestion,
};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::request::{Call, Request};

use crate::args::Args;
use crate::{password, prompt};

/// Set the password of an etcd user, from the terminal or the first line of stdin. It needs no
/// login, but the permission admin
#[derive(Debug, Parser)]
#[command(name = "distdb-etcd passwd", bin_name = "distdb-etcd passwd")]
pub struct PasswdArgs {
    /// The daemon's control socket; by default the only one in the runtime directory
    #[arg(long, env = "DISTDB_SOCKET", value_name = "PATH")]
    socket: Option<PathBuf>,

    /// The node's name, instead of --socket
    #[arg(long, env = "DISTDB_NODE", value_name = "NAME")]
    node: Option<NodeName>,

    /// The directory with the nodes' sockets
    #[arg(long, env = "DISTDB_RUNTIME_DIR", value_name = "DIR")]
    runtime_dir: Option<PathBuf>,

    /// The etcd user
    user: String,
}

impl PasswdArgs {
    /// Parses the command line `words`. Exits after printing the help or a usage error.
    pub fn read(words: &[OsString]) -> Self {
        let (args, ..) = flags::read::<Self>(words, |args, matches| {
            args.socket.take_if(|_| flags::is_socket_overridden(matches));
        });
        args.unwrap_or_else(|error| error.exit())
    }

    /// Sets the password, reports any error on stderr, and returns the exit code.
    pub async fn run(self) -> ExitCode {
        let Err(error) = self.set().await else { return ExitCode::SUCCESS };
        eprintln!("distdb-etcd: {}", format!("{error:#}").replace(char::is_control, " "));
        exit_code(error.downcast_ref()).into()
    }

    async fn set(self) -> Result<()> {
        let Self { socket, node, runtime_dir, user } = self;
        let args = Args { socket, node, runtime_dir, ..Args::try_parse_from(["distdb-etcd"])? };
        let client = Client::new(args.config()?);
        let password = if stdin().is_terminal() { prompt_twice()? } else { prompt::read_line()? };
        ensure!(!password.is_empty(), "the password is empty");
        let stored = stored_hash(&client, &user, &password).await;
        let hash = stored.map_or_else(|| password::hash(&password), Ok)?;
        let failed = format!("can't set the password of {user}");
        let change = AuthChange::SetPassword { user, hash: Some(hash), force: true };
        let call = Call::new(Request::EtcdAuthChange(change));
        client.request::<AuthChanged>(call).await.map(drop).context(failed)
    }
}

/// Returns the etcd user's stored bcrypt hash if `password` is already the user's password. Returns
/// `None` if it is not, or if the check fails.
///
/// This lets `passwd` keep the old hash when the same password is set again. A fresh hash would
/// have a new salt, and logins in progress with the old salt would fail.
async fn stored_hash(client: &Client, user: &str, password: &str) -> Option<String> {
    let ask = async |question| {
        let call = Call::new(Request::EtcdAuth(AuthQuery::new(question)));
        client.request::<AuthFacts>(call).await.ok()?.0.result
    };
    let salt = ask(AuthQuestion::Salt(user.to_owned())).await?.salt?;
    let hash = password::hash_again(password, &salt)?;
    ask(AuthQuestion::Login { user: user.to_owned(), hash: hash.clone() })
        .await?
        .login
        .map(|_| hash)
}

/// Returns the exit code of a failed `passwd` command, as listed in the manual. `error` is the
/// error from the daemon, or `None` if the user's input was wrong.
fn exit_code(error: Option<&Error>) -> u8 {
    match error.map(|error| (error.applied(), error.code())) {
        None => 2,
        Some((Applied::Yes | Applied::Unknown, _)) => 74,
        Some((_, Some(ErrorCode::NotFound))) => 1,
        Some((_, Some(ErrorCode::Denied))) => 77,
        Some(_) => 69,
    }
}

fn prompt_twice() -> Result<String> {
    let [first, second] = prompt::read_passwords(["New password", "Repeat it"])?;
    let password = first?;
    ensure!(password == second?, "the passwords differ");
    Ok(password)
}
