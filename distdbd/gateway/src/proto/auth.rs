//! The messages of `etcdserverpb.Auth`.

use bytes::Bytes;

use crate::proto::ResponseHeader;

enumerations! {
    PermissionType { READ = 0, WRITE = 1, READWRITE = 2 }
}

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

    /// For the methods without arguments.
    AuthRequest {}

    /// For UserGet, UserDelete and RoleAdd.
    AuthNameRequest {
        1 name: String,
    }

    /// For RoleGet and RoleDelete.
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

    /// Without a password, it may have a bcrypt hash in base64.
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

    /// For all changes.
    AuthResponse {
        1 header: Option<ResponseHeader>,
    }

    AuthStatusResponse {
        1 header: Option<ResponseHeader>,
        2 enabled: bool,
        3 auth_revision as "authRevision": u64,
    }

    /// For UserGet and RoleList.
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
