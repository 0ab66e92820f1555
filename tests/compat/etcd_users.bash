# Leaves etcd's users and roles for a recording. It needs common.bash.
# shellcheck shell=bash disable=SC2016

# It has the form of a bcrypt hash. The daemon only compares it.
HASH='$2a$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy'

# Makes the changes of etcd's users and roles that are on stdin.
change_etcd_auth() {
    jq -c '{op: "etcd_auth_change", change: .}' | ctl batch
}

enable_etcd_auth() {
    change_etcd_auth <<END
{"add_user":{"user":"root","hash":"$HASH"}}
{"add_role":{"role":"root"}}
{"grant_role":{"user":"root","role":"root"}}
{"enable":{"secret":"$(head -c 32 /dev/urandom | base64)"}}
END
}

fill_etcd_users() {
    local it=$1
    change_etcd_auth <<END
{"add_role":{"role":"$it"}}
{"grant_permission":{"role":"$it","permission":{"access":"read_write",
    "key":"$(printf %s "$it/" | base64)","range_end":"$(printf %s "${it}0" | base64)"}}}
{"grant_permission":{"role":"$it","permission":{"access":"read","key":"AP8=","range_end":""}}}
{"add_user":{"user":"$it","hash":"$HASH"}}
{"grant_role":{"user":"$it","role":"$it"}}
{"add_user":{"user":"$it-no-password"}}
{"add_user":{"user":"$it-gone"}}
{"delete_user":{"user":"$it-gone"}}
END
    jq -cn --arg it "$it" '{op: "transact", etcd_user: $it,
        "then": [{op: "put", key: "\($it)/raft/by-etcd-user", value: "v"}]}' | ctl batch
}
