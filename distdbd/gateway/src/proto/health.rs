//! The messages of the service `grpc.health.v1.Health`.

enumerations! {
    ServingStatus { UNKNOWN = 0, SERVING = 1, NOT_SERVING = 2, SERVICE_UNKNOWN = 3 }
}

messages! {
    HealthCheckRequest {
        1 service: String,
    }

    HealthCheckResponse {
        1 status: ServingStatus,
    }
}
