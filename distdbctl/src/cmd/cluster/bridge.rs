//! `bridge`: the remote end of `--host`. It relays between stdin/stdout and the daemon's socket.

use std::io::{self, Read};
use std::net::Shutdown;
use std::time::Instant;

use crate::connect::client::connection::NodeConnection;
use crate::connect::client::connection::remote::SshBridgeGreeting;
use crate::connect::client::sockets;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

pub(crate) fn bridge(
    globals: &GlobalFlags,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let deadline = Instant::now() + globals.timeout;
    let mut stream = match sockets::one(globals)
        .and_then(|socket| NodeConnection::open(globals, &socket, deadline))
    {
        Ok(connection) => connection.into_stream(),
        Err(error) => return output.json(&greeting(&error)).map(|()| error.exit()),
    };
    let requests = stream.set_nonblocking(false).and_then(|()| stream.try_clone());
    let mut requests =
        requests.map_err(|error| CliError::new(LocalErrorCode::Input, error.to_string()))?;
    std::thread::spawn(move || {
        // Forward stdin to the daemon. When stdin ends or the copy fails, the remote client is
        // gone, so close the socket to make the daemon end that client's watches.
        let _ = io::copy(&mut io::stdin() as &mut dyn Read, &mut requests);
        let _ = requests.shutdown(Shutdown::Both);
    });
    output.json(&SshBridgeGreeting::Connected)?;
    let mut answers = vec![0; 64 * 1024];
    loop {
        output.flush()?;
        let Ok(length @ 1..) = stream.read(&mut answers) else { return Ok(CliExitCode::DONE) };
        output.bytes(&answers[..length])?;
    }
}

fn greeting(error: &CliError) -> SshBridgeGreeting {
    let hint = error.hint.as_ref().map_or(String::new(), |hint| format!("; {hint}"));
    let message = format!("{error}{hint}");
    match error.code {
        CliErrorCode::Own(LocalErrorCode::NoDaemon) => SshBridgeGreeting::Absent(message),
        CliErrorCode::Node(_) if error.exit() == CliExitCode::NOT_PERMITTED => {
            SshBridgeGreeting::Denied(message)
        }
        CliErrorCode::Own(_) | CliErrorCode::Node(_) => SshBridgeGreeting::Failed(message),
    }
}
