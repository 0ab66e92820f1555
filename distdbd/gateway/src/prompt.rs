//! Reads passwords from stdin.

#![expect(clippy::print_stderr, reason = "a prompt on a terminal")]

use std::io::{BufRead, Read, stdin};

use anyhow::{Context, Result};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// Far more than a password may have.
const LINE_BYTES_MAX: u64 = 4_096;

/// Reads a line for each prompt from the terminal, without an echo.
pub(crate) fn read_passwords<const N: usize>(prompts: [&str; N]) -> Result<[Result<String>; N]> {
    let before = tcgetattr(stdin())?;
    let mut silent = before.clone();
    silent.local_flags = silent.local_flags.difference(LocalFlags::ECHO) | LocalFlags::ECHONL;
    tcsetattr(stdin(), SetArg::TCSANOW, &silent)?;
    let lines = prompts.map(|prompt| {
        eprint!("{prompt}: ");
        read_line()
    });
    tcsetattr(stdin(), SetArg::TCSANOW, &before)?;
    Ok(lines)
}

pub(crate) fn read_line() -> Result<String> {
    let line = stdin().lock().take(LINE_BYTES_MAX).lines().next().transpose();
    Ok(line.context("can't read the password")?.unwrap_or_default())
}
