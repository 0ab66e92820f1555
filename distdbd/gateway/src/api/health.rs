//! gRPC's standard health service. As in etcd, it reports only on the server as a whole, not on
//! single services, and it works without a majority.

use crate::node::CallContext;
use crate::proto::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use crate::status::{Code, Status};
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

pub(crate) async fn check(
    context: CallContext,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    let known = request.service.is_empty().then(|| response(&context, &request));
    known.ok_or(Status::new(Code::NotFound, "unknown service"))
}

pub(crate) async fn watch(
    context: CallContext,
    mut requests: RequestReader,
    mut sink: ResponseSink,
) -> Result<(), Status> {
    let request = requests.only().await?;
    let first = response(&context, &request);
    sink.send(&first).await;
    context.node.stopping.cancelled().await;
    if first.status == ServingStatus::SERVING {
        sink.push(&response(&context, &request));
    }
    Err(Status::STOPPED)
}

fn response(context: &CallContext, request: &HealthCheckRequest) -> HealthCheckResponse {
    let status = match (request.service.is_empty(), context.node.stopping.is_cancelled()) {
        (false, _) => ServingStatus::SERVICE_UNKNOWN,
        (true, false) => ServingStatus::SERVING,
        (true, true) => ServingStatus::NOT_SERVING,
    };
    HealthCheckResponse { status }
}
