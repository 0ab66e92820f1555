//! Translates the flags that etcdctl and Consul accept with every command.

use std::ffi::OsStr;
use std::net::IpAddr;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::translation::{CliTranslationError, CliTranslationResult, no_equivalent};
use crate::flags::arguments::host_of;

/// etcdctl's flags that only tune the connection. They change no result, so they are dropped.
const TIMES_WITHOUT_EFFECT: &[&str] =
    &["--dial-timeout", "--keepalive-time", "--keepalive-timeout"];

const ENDPOINTS: &[&str] = &["--endpoints", "--endpoint", "--peers", "-C", "-http-addr"];

const CREDENTIALS: &[&str] = &[
    "--cacert",
    "--cert",
    "--key",
    "--ca-file",
    "--cert-file",
    "--key-file",
    "--user",
    "--username",
    "-u",
    "--password",
    "--insecure-transport",
    "--insecure-skip-tls-verify",
    "-token",
    "-token-file",
    "-ca-file",
    "-client-cert",
    "-client-key",
];

const DISCOVERY: &[&str] =
    &["-d", "-D", "--discovery-srv", "--discovery-srv-name", "--insecure-discovery", "-datacenter"];

pub(super) fn translate(line: &mut RewritableCommandLine) -> CliTranslationResult {
    // Detect a timeout flag without a value, as in `--dial-timeout --prefix`. The next flag has
    // been read as its value, and would be silently dropped with it below.
    let lacks_value = |name: &&str| {
        line.has(&[name])
            && line
                .peek_value(&[name])
                .is_none_or(|value| value.as_encoded_bytes().starts_with(b"-"))
    };
    if TIMES_WITHOUT_EFFECT.iter().any(lacks_value) {
        return Err(CliTranslationError::Unknown);
    }
    line.discard(TIMES_WITHOUT_EFFECT);
    line.discard(&["--debug", "--no-sync"]);
    line.rename_with_value(&["--command-timeout", "--total-timeout"], "--timeout");
    translate_endpoints(line);
    translate_output_format(line);
    if line.discard(CREDENTIALS) {
        line.suggest("distdb identifies clients by their Unix user, and takes no credentials");
    }
    // Refuse etcdctl's and Consul's cluster discovery flags. One of them is `-d`, which
    // `distdbctl top` uses for something else, so skip this check for `top`.
    if line.command != "top" && line.has(DISCOVERY) {
        return no_equivalent(
            "distdbctl does not discover clusters; it talks to the node on this machine",
            "for a node on another machine, use --host HOST",
        );
    }
    if line.take_switch(&["--hex"]) {
        line.set_output("raw");
        line.append("| od -An -tx1");
        line.suggest("distdbctl has no --hex");
    }
    Ok(())
}

/// Whether `name` is a long flag that tells etcdctl how to reach its cluster.
pub(super) fn is_connection_flag(name: &str) -> bool {
    let lists = [ENDPOINTS, CREDENTIALS, TIMES_WITHOUT_EFFECT, &["--command-timeout"]];
    name.starts_with("--") && lists.iter().any(|names| names.contains(&name))
}

/// Removes etcdctl's `--endpoints` and its synonyms, and marks the command to be suggested rather
/// than run. Running it without the endpoints could change a different cluster than the user meant.
fn translate_endpoints(line: &mut RewritableCommandLine) {
    let Some(endpoints) = line.take_value(ENDPOINTS) else { return };
    let endpoints = endpoints.to_string_lossy();
    let hosts: Option<Vec<_>> = endpoints.split(',').map(remote_host).collect();
    let is_chosen = line.has(&["--host", "-H", "--socket"]);
    if let Some(host) = hosts.and_then(|all| all.first().copied()).filter(|_| !is_chosen) {
        line.add("--host", Some(host.as_ref()));
        line.suggest("distdb has no client port; --host reaches another machine over ssh");
    } else {
        line.suggest("distdb has no client port; distdbctl finds the socket of the local node");
    }
}

/// Returns the host of a URL or HOST:PORT, or `None` if the endpoint is on this machine.
fn remote_host(endpoint: &str) -> Option<&str> {
    let host = host_of(endpoint);
    let is_local = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
    let is_socket = endpoint.starts_with("unix:") || endpoint.starts_with("unixs:");
    (!is_local && !is_socket && !host.is_empty() && host != "localhost").then_some(host)
}

/// Translates etcdctl's output format flags. With a machine-readable format, as in `-w json`, the
/// command is only suggested, not run: a script written for etcdctl would find none of its fields
/// in distdbctl's JSON. `-o json` is distdbctl's own flag, and is left alone.
fn translate_output_format(line: &mut RewritableCommandLine) {
    for names in [["-w", "--write-out"], ["-o", "--output"]] {
        match line.peek_value(&names).and_then(OsStr::to_str) {
            Some("simple" | "table") => {
                line.discard(&names);
            }
            Some("json") if names[0] == "-o" => {}
            Some("json" | "fields" | "protobuf" | "extended") => {
                line.discard(&names);
                line.set_output("json");
                line.suggest("distdbctl has its own JSON: an object per line, without base64");
            }
            Some(_) | None => {}
        }
    }
}
