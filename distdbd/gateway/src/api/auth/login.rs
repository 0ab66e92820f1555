//! etcd's Authenticate call.
//!
//! Go's client never repeats it, and ends its watches if it fails. So a login waits in the queues
//! for as long as its client does.

use std::net::IpAddr;
use std::sync::LazyLock;

use common::ops::etcd_auth::{AuthQuestion, AuthRefusal, NAME_BYTES_MAX};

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

/// Half of the calls that the gateway takes at a time, so that others still get in.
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
    // The rest makes no difference, and must take no memory in the queue.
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

/// So often a login begins again, because the password was set meanwhile, perhaps to the same.
const ATTEMPTS_MAX: usize = 4;

/// Returns the token, or `None` if the salt has changed meanwhile.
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
    // It goes on if the client leaves, so that a right password is not counted as a guess.
    let token = context.until_deadline(tokio::spawn(login.check(own))).await?;
    token.map_err(|error| Status::own(Code::Internal, error))?
}

/// Runs bcrypt on another thread.
pub(super) async fn off_the_loop<T: Send + 'static>(
    hash: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    THREADS.run(hash).await.map_err(|error| Status::own(Code::Internal, error))
}

/// A login that has passed the limit on guesses.
struct AdmittedLogin {
    client: IpAddr,
    user: String,
    password: String,
    salt: Option<String>,
    digests: LoginDigests,
    attempt: LoginAttempt,
}

impl AdmittedLogin {
    /// Returns the token, or `None` if the salt has changed.
    async fn check(self, context: CallContext) -> Result<Option<String>, Status> {
        let Self { client, user, password, salt, digests, attempt } = self;
        let used_salt = salt.clone();
        let (hash, digests) = match digests.hash() {
            Some(hash) => (hash, digests),
            // Another client's login may have been accepted while this one waited for a thread.
            None => {
                let compute = move || password::hash_like(&password, salt.as_deref());
                off_the_loop(move || (digests.hash().unwrap_or_else(compute), digests)).await?
            }
        };
        let question = AuthQuestion::Login { user: user.clone(), hash: hash.clone() };
        let facts = query_locally(&context, question).await;
        match facts.and_then(|it| Ok(it.login.ok_or(AuthRefusal::WrongPassword)?)) {
            Ok(login) => {
                digests.on_accepted(hash);
                attempt.forgive();
                Ok(Some(login.token))
            }
            Err(error) => {
                let now = query_locally(&context, AuthQuestion::Salt(user.clone())).await;
                if now.is_ok_and(|it| it.salt != used_salt) {
                    attempt.forgive();
                    return Ok(None);
                }
                tracing::warn!(%client, ?user, %error, "a login has failed");
                // Several clients may have tried it side by side.
                if error == AuthRefusal::WrongPassword.into() && !digests.on_refused() {
                    attempt.forgive();
                }
                Err(error)
            }
        }
    }
}
