//! The messages of `etcdserverpb.Auth` that a client needs to log in.

use crate::proto::ResponseHeader;

messages! {
    /// Asks for a token.
    AuthenticateRequest {
        1 name: String,
        2 password: String,
    }

    /// The value for the metadata `token` of later calls.
    AuthenticateResponse {
        1 header: Option<ResponseHeader>,
        2 token: String,
    }
}
