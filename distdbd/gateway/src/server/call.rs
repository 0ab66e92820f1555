//! Runs one etcd call: reads its headers, authorizes it, runs its handler and builds the response.

use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::body::Incoming;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::api::auth::{self, MethodAuthRequirement};
use crate::metrics::{self, GaugeIncrementGuard};
use crate::node::caller::CallPrincipal;
use crate::node::{CallContext, NodeHandle, TIMEOUT};
use crate::proto::chunked::ChunkedProtobufEncode;
use crate::proto::{Json, Message};
use crate::server::identity::token_of;
use crate::server::{CALLS_MAX, ClientConnection};
use crate::status::{Code, Status};
use crate::wire::backlog::{ACCOUNT_BYTES_MAX, ResponseBacklogShare};
use crate::wire::requests::RequestReader;
use crate::wire::response::{self, HttpResponse, ResponseSink, WireFormat};

/// The longest time for which a request to the daemon is retried, even if the client's deadline is
/// later.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// When the gateway closes its port, a lease renewal through the JSON API gets this long to finish.
const RENEWAL_GRACE: Duration = Duration::from_secs(1);

type StreamHandler<F> = fn(CallContext, RequestReader, ResponseSink) -> F;

/// A call that is within the limit of concurrent calls, and whose handler has not run yet.
pub(super) struct AdmittedCall {
    connection: Arc<ClientConnection>,
    context: CallContext,
    format: WireFormat,
    requests: RequestReader,
    needs_leader: bool,
    record: CallMetricsGuard,
    /// The client's auth token, if it is not in the cache and the daemon must still verify it. The
    /// caller counts as anonymous until then.
    new_token: Option<Box<[u8]>>,
}

/// Records a call's status code and duration in the metrics when dropped.
struct CallMetricsGuard {
    method: &'static str,
    code: Code,
    /// When the handler started; `None` for a stream, whose duration is not recorded.
    began: Option<Instant>,
    _counted: GaugeIncrementGuard,
}

impl AdmittedCall {
    pub(super) fn admit(
        connection: &Arc<ClientConnection>,
        method: &'static str,
        rule: MethodAuthRequirement,
        format: WireFormat,
        request: hyper::Request<Incoming>,
    ) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        let names = ["hasleader", "grpc-metadata-hasleader"];
        let needs_leader = head.headers.get(names[usize::from(format == WireFormat::Json)]);
        let needs_leader = needs_leader.is_some_and(|value| value == "true");
        let counted = metrics::CALLS.hold(1, CALLS_MAX.into()).ok_or(Status::TOO_MANY_REQUESTS)?;
        let allowed = timeout_of(&head.headers);
        let timeout = allowed.map_or(TIMEOUT, |time| time.min(TIMEOUT_MAX));
        let deadline = allowed.and_then(|time| Instant::now().checked_add(time));
        let (caller, new_token) = identify(connection, rule, format, &head.headers);
        Ok(Self {
            new_token,
            connection: Arc::clone(connection),
            context: CallContext { node: Arc::clone(&connection.node), timeout, deadline, caller },
            format,
            requests: RequestReader::new(body, format),
            needs_leader,
            record: CallMetricsGuard {
                method,
                code: Code::Canceled,
                began: None,
                _counted: counted,
            },
        })
    }

    /// Whether the call can skip [`Self::authorize`], because there is nothing to check. That needs
    /// all of:
    /// - no unverified token;
    /// - the client does not require a leader;
    /// - the method's `rule` demands neither a login nor the role root.
    pub(super) fn is_authorized(&self, rule: MethodAuthRequirement) -> bool {
        self.new_token.is_none()
            && !self.needs_leader
            && matches!(rule, MethodAuthRequirement::Open | MethodAuthRequirement::Checked)
    }

    /// Runs the checks that precede the handler: that there is a leader if the client requires one,
    /// that a new token is verified, and that the caller meets the method's `rule`.
    pub(super) async fn authorize(&mut self, rule: MethodAuthRequirement) -> Result<(), Status> {
        let outcome = async {
            if self.needs_leader {
                self.context.node.leader.require(&self.context.node.stopping).await?;
            }
            if let Some(token) = self.new_token.take() {
                let identity = self.connection.server.tokens.verify(&self.context, &token).await?;
                self.context.caller = CallPrincipal::Known(identity);
            }
            auth::require(&self.context, rule).await
        };
        outcome.await.inspect_err(|status| self.record.code = status.code)
    }

    /// Runs the handler of a unary call: one request, one response. If the client disconnects, the
    /// handler's future is dropped.
    pub(super) async fn unary<Q, A, F>(self, handler: fn(CallContext, Q) -> F) -> HttpResponse
    where
        Q: Message + Json + Default + 'static,
        A: Message + Json + ChunkedProtobufEncode,
        F: Future<Output = Result<A, Status>>,
    {
        let Self { connection, context, format, mut requests, mut record, .. } = self;
        record.began = Some(Instant::now());
        let outcome = async { handler(context, requests.only().await?).await }.await;
        record.conclude(&outcome);
        let answer = match outcome {
            Ok(answer) => answer,
            Err(status) => return format.refusal(&status),
        };
        let pieces = if let Some(length) = answer.long_length() {
            Box::pin(format.encode_long(answer, length)).await
        } else {
            let mut bytes = Vec::new();
            format.encode(&answer, &mut bytes);
            if bytes.len() < ACCOUNT_BYTES_MAX {
                return format.answer(vec![bytes.into()]);
            }
            vec![bytes]
        };
        let account = connection.server.answers.open(Arc::clone(&connection.evicted));
        format.answer(pieces.into_iter().map(|piece| account.charge(piece)).collect())
    }

    /// Runs the handler of a streaming call, which ends when the gateway closes its port.
    pub(super) async fn stream<F>(self, handler: StreamHandler<F>) -> HttpResponse
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        // A lease renewal through the JSON API is really one short request, so give it time to
        // finish.
        let is_short = self.format == WireFormat::Json && self.record.method == "LeaseKeepAlive";
        let grace = if is_short { RENEWAL_GRACE } else { Duration::ZERO };
        let account = self.connection.server.streams.open(Arc::clone(&self.connection.evicted));
        self.spawn_stream(handler, account, grace).await
    }

    /// Runs the handler of a call that sends one answer as a stream of chunks. Like a unary call,
    /// it may finish when the gateway stops, and its unsent chunks take no memory from watches and
    /// lease renewals.
    pub(super) async fn chunked<F>(self, handler: StreamHandler<F>) -> HttpResponse
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let account = self.connection.server.answers.open(Arc::clone(&self.connection.evicted));
        self.spawn_stream(handler, account, Duration::MAX).await
    }

    /// Runs the handler of a streaming call in its own task. The task ends when the handler
    /// returns, the client disconnects, the deadline passes, a required leader is lost, or the port
    /// has been closed for `grace`.
    async fn spawn_stream<F>(
        self,
        handler: StreamHandler<F>,
        account: Arc<ResponseBacklogShare>,
        grace: Duration,
    ) -> HttpResponse
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let Self { connection, context, format, requests, needs_leader, mut record, .. } = self;
        let (sender, mut pieces) = mpsc::unbounded_channel();
        let deadline = context.deadline;
        let handling =
            handler(context, requests, ResponseSink::new(format, sender.clone(), account));
        tokio::spawn(async move {
            let expiry = async {
                Box::pin(sleep_until(deadline?)).await;
                Some(())
            };
            let outcome = tokio::select! {
                biased;
                outcome = handling => outcome,
                () = sender.closed() => return,
                status = interruption(&connection.node, needs_leader, grace) => Err(status),
                Some(()) = expiry => Err(Status::DEADLINE_EXCEEDED),
            };
            record.conclude(&outcome);
            if let Err(status) = outcome {
                let _ = sender.send(Err(status));
            }
        });
        if format == WireFormat::Grpc {
            return format.stream(None, pieces);
        }
        // For JSON, delay the HTTP status until the first message or error, so that a call that
        // fails at once gets an error status. Patroni depends on this. If a lease renewal fails
        // with the status 200, Patroni concludes that its lease has expired.
        match pieces.recv().await.transpose() {
            Ok(first) => format.stream(first, pieces),
            Err(status) => response::plain(
                status.code.http(),
                "application/json",
                response::stream_error(&status),
            ),
        }
    }
}

impl CallMetricsGuard {
    fn conclude<T>(&mut self, outcome: &Result<T, Status>) {
        self.code = outcome.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
    }
}

impl Drop for CallMetricsGuard {
    fn drop(&mut self) {
        metrics::count_call(self.method, self.code, self.began.map(|began| began.elapsed()));
    }
}

/// Determines who is calling, from the auth token or the client's TLS certificate. If the token is
/// not in the cache of verified tokens, this returns an anonymous caller together with the token,
/// which must then be verified.
fn identify(
    connection: &ClientConnection,
    rule: MethodAuthRequirement,
    format: WireFormat,
    headers: &HeaderMap,
) -> (CallPrincipal, Option<Box<[u8]>>) {
    let settings = &connection.node.settings;
    let anonymous = CallPrincipal::Anonymous(connection.client.ip());
    let (identity, token) = match token_of(headers, format) {
        _ if rule == MethodAuthRequirement::Open => (None, None),
        Some(token) => (connection.server.tokens.known(token, settings.token_ttl), Some(token)),
        None => (connection.certified.get().filter(|_| format == WireFormat::Grpc).cloned(), None),
    };
    identity.map_or_else(
        || (anonymous, token.map(Box::from)),
        |known| (CallPrincipal::Known(known), None),
    )
}

/// Waits until a stream must end, because the port has closed or a required leader is lost. Returns
/// the status to end it with.
async fn interruption(node: &NodeHandle, needs_leader: bool, grace: Duration) -> Status {
    let stopped = async {
        node.stopping.cancelled().await;
        sleep(grace).await;
    };
    tokio::select! {
        () = stopped => Status::STOPPED,
        () = node.leader.lost(), if needs_leader => Status::NO_LEADER,
    }
}

fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_a_number_and_a_unit() {
        for (text, ms) in
            [("4999000u", Some(4_999)), ("2M", Some(120_000)), ("5", None), ("", None)]
        {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.try_into().expect("it is ASCII"));
            assert_eq!(timeout_of(&headers), ms.map(Duration::from_millis), "{text}");
        }
    }
}
