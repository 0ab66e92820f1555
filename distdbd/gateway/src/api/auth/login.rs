//! etcd's Authenticate call, which exchanges a user's password for a token.
//!
//! etcd's Go client never retries this call, and ends its watches if the call fails. So a login has
//! no timeout of its own in the queues: it waits for as long as the client does.

use std::net::IpAddr;
use std::sync::LazyLock;

use distdb_protocol::ops::etcd_auth::{AuthQuestion, AuthRefusal, NAME_BYTES_MAX};

use crate::api::auth::login_cache::LoginDigests;
use crate::api::auth::login_limits::LoginAttempt;
use crate::api::auth::{query, query_locally};
use crate::cpu_queue::CpuQueue;
use crate::log_throttle::ThrottledWarning;
use crate::metrics::AtomicMetric;
use crate::node::CallContext;
use crate::node::caller::CallPrincipal;
use crate::password;
use crate::proto::{AuthenticateRequest, AuthenticateResponse};
use crate::status::{Code, Status};

/// The most logins in progress at a time. This is half of the gateway's limit for all calls, so
/// that a flood of logins leaves capacity for other calls.
const LOGINS_MAX: usize = 8_192;

static LOGINS: AtomicMetric = AtomicMetric::new();
static THREADS: LazyLock<CpuQueue> = LazyLock::new(CpuQueue::new);
static REPEATED: ThrottledWarning = ThrottledWarning::new("a login repeats a refused password");

pub(crate) async fn authenticate(
    context: CallContext,
    AuthenticateRequest { mut name, mut password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let CallPrincipal::Anonymous(client) = context.caller else {
        return Err(Status::AUTH_NOT_ENABLED);
    };
    let _counted = LOGINS.hold(1, LOGINS_MAX).ok_or(Status::TOO_MANY_REQUESTS)?;
    // Truncate an overlong name or password, so that a login that waits in a queue holds little
    // memory. This can't change the result: the truncated name is still too long to be valid, and
    // bcrypt uses only the first 72 bytes of a password.
    for text in [&mut name, &mut password] {
        *text = text.chars().take(NAME_BYTES_MAX + 1).collect();
    }
    for _ in 0..ATTEMPTS_MAX {
        if let Some(token) = attempt(&context, client, name.clone(), password.clone()).await? {
            return Ok(AuthenticateResponse { header: context.node.latest_header(), token });
        }
    }
    Err(Status::own(Code::Unavailable, "the password keeps being set; try again"))
}

/// The most login attempts for one Authenticate call. An attempt fails if the user's password is
/// set at the same time, because that changes the bcrypt salt. The client's password may still be
/// correct, so the login is retried with the new salt.
const ATTEMPTS_MAX: usize = 4;

/// Tries to log in once. Returns the token, or `None` if the user's salt has changed in the
/// meantime and the login must start again.
async fn attempt(
    context: &CallContext,
    client: IpAddr,
    name: String,
    password: String,
) -> Result<Option<String>, Status> {
    let own = context.as_gateway();
    let facts = query(&own, AuthQuestion::Salt(name.clone())).await?;
    let digests = LoginDigests::new(client, &name, &password, &facts);
    let begun = LoginAttempt::begin(client, &name, || digests.was_refused());
    let Some(attempt) = context.until_deadline(begun).await?? else {
        REPEATED.log(client, format_args!("user {name:?}"));
        return Err(AuthRefusal::WrongPassword.into());
    };
    let login = AdmittedLogin { client, user: name, password, salt: facts.salt, digests, attempt };
    // Verify the password in a separate task, so that the check finishes even if the client
    // disconnects. If it were cancelled, the rate limit on password guesses would count a correct
    // password as a failed guess.
    let token = context.until_deadline(tokio::spawn(login.check(own))).await?;
    token.map_err(|error| Status::own(Code::Internal, error))?
}

/// Runs a bcrypt computation on another thread, so that the gateway keeps serving other calls.
pub(super) async fn run_on_hash_thread<T: Send + 'static>(
    hash: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    THREADS.run(hash).await.map_err(|error| Status::own(Code::Internal, error))
}

/// A login that has passed the rate limit on password guesses, and is ready to be checked.
struct AdmittedLogin {
    client: IpAddr,
    user: String,
    password: String,
    salt: Option<String>,
    digests: LoginDigests,
    attempt: LoginAttempt,
}

impl AdmittedLogin {
    /// Hashes the password, and has the daemon verify the hash. Returns the auth token, or `None`
    /// if the login must be retried because the user's password was set, with a new salt, in the
    /// meantime.
    async fn check(self, context: CallContext) -> Result<Option<String>, Status> {
        let Self { client, user, password, salt, digests, attempt } = self;
        let used_salt = salt.clone();
        let (hash, digests) = match digests.hash() {
            Some(hash) => (hash, digests),
            // The password's hash is not cached, so run bcrypt on a worker thread. A concurrent
            // login may cache the hash while this one waits for the thread, so check the cache
            // again first.
            None => {
                let compute = move || password::hash_like(&password, salt.as_deref());
                run_on_hash_thread(move || (digests.hash().unwrap_or_else(compute), digests))
                    .await?
            }
        };
        let question = AuthQuestion::Login { user: user.clone(), hash: hash.clone() };
        let facts = query_locally(&context, question).await;
        match facts.and_then(|facts| Ok(facts.login.ok_or(AuthRefusal::WrongPassword)?)) {
            Ok(login) => {
                digests.on_accepted(hash);
                attempt.forgive();
                Ok(Some(login.token))
            }
            Err(error) => {
                let now = query_locally(&context, AuthQuestion::Salt(user.clone())).await;
                if now.is_ok_and(|facts| facts.salt != used_salt) {
                    attempt.forgive();
                    return Ok(None);
                }
                tracing::warn!(%client, ?user, %error, "a login has failed");
                // If a concurrent login has already failed with the same wrong password, don't
                // count this one towards the rate limit: it is not a new guess.
                if error == AuthRefusal::WrongPassword.into() && !digests.on_refused() {
                    attempt.forgive();
                }
                Err(error)
            }
        }
    }
}
