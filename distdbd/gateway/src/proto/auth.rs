//! The messages of `etcdserverpb.Auth`.

use bytes::Bytes;

use crate::proto::ResponseHeader;

enumerations! {
    PermissionType { READ = 0, WRITE = 1, READWRITE = 2 }
}

messages! {
    /// A login, which exchanges a user's name and password for a token.
    AuthenticateRequest {
        1 name: String,
        2 password: String,
    }

    /// The result of a login. Later calls send `token` as the gRPC metadata of that name.
    AuthenticateResponse {
        1 header: Option<ResponseHeader>,
        2 token: String,
    }

    /// The request of every Auth method that has no arguments.
    AuthRequest {}

    /// The request of UserGet, UserDelete and RoleAdd, which names a user or a role.
    AuthNameRequest {
        1 name: String,
    }

    /// The request of RoleGet and RoleDelete, which names a role.
    AuthRoleRequest {
        1 role: String,
    }

    UserAddOptions {
        1 no_password: bool,
    }

    AuthUserAddRequest {
        1 name: String,
        2 password: String,
        3 options: Option<UserAddOptions>,
    }

    /// Sets a user's password. If `password` is empty, `hashed_password` may have a bcrypt hash in
    /// base64.
    AuthUserChangePasswordRequest {
        1 name: String,
        2 password: String,
        3 hashed_password as "hashedPassword": String,
    }

    AuthUserGrantRoleRequest {
        1 user: String,
        2 role: String,
    }

    AuthUserRevokeRoleRequest {
        1 name: String,
        2 role: String,
    }

    Permission {
        1 perm_type as "permType": PermissionType,
        2 key: Bytes,
        3 range_end: Bytes,
    }

    AuthRoleGrantPermissionRequest {
        1 name: String,
        2 perm: Option<Permission>,
    }

    AuthRoleRevokePermissionRequest {
        1 role: String,
        2 key: Bytes,
        3 range_end: Bytes,
    }

    /// The response of every Auth method that changes something.
    AuthResponse {
        1 header: Option<ResponseHeader>,
    }

    AuthStatusResponse {
        1 header: Option<ResponseHeader>,
        2 enabled: bool,
        3 auth_revision as "authRevision": u64,
    }

    /// The response of UserGet and RoleList: a list of role names.
    AuthRolesResponse {
        1 header: Option<ResponseHeader>,
        2 roles: Vec<String>,
    }

    AuthUserListResponse {
        1 header: Option<ResponseHeader>,
        2 users: Vec<String>,
    }

    AuthRoleGetResponse {
        1 header: Option<ResponseHeader>,
        2 perm: Vec<Permission>,
    }
}
