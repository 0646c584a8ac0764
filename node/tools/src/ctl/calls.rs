//! The unary gRPC methods of etcd's API.
use detcd_node::proto::etcdserverpb as pb;
use prost::Message;

/// Says whether a request may be sent again when the outcome of the previous attempt is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    Repeat,
    Once,
}

pub trait Call: Message {
    const PATH: &'static str;
    const RETRY: Retry;
    type Response: Response;
}

pub trait Response: Message + Default {
    /// The name of the Rust type.
    const NAME: &'static str;

    fn header(&self) -> pb::ResponseHeader;
}

macro_rules! calls {
    ($($path:literal $retry:ident $request:ident $response:ident)*) => {$(
        impl Call for pb::$request {
            const PATH: &'static str = concat!("/etcdserverpb.", $path);
            const RETRY: Retry = Retry::$retry;
            type Response = pb::$response;
        }

        impl Response for pb::$response {
            const NAME: &'static str = stringify!($response);

            fn header(&self) -> pb::ResponseHeader {
                self.header.unwrap_or_default()
            }
        }
    )*};
}

calls! {
    "KV/Range" Repeat RangeRequest RangeResponse
    "KV/Put" Once PutRequest PutResponse
    "KV/DeleteRange" Once DeleteRangeRequest DeleteRangeResponse
    "KV/Txn" Once TxnRequest TxnResponse
    "KV/Compact" Once CompactionRequest CompactionResponse
    "Lease/LeaseGrant" Repeat LeaseGrantRequest LeaseGrantResponse
    "Lease/LeaseRevoke" Repeat LeaseRevokeRequest LeaseRevokeResponse
    "Lease/LeaseKeepAlive" Repeat LeaseKeepAliveRequest LeaseKeepAliveResponse
    "Lease/LeaseTimeToLive" Repeat LeaseTimeToLiveRequest LeaseTimeToLiveResponse
    "Lease/LeaseLeases" Repeat LeaseLeasesRequest LeaseLeasesResponse
    "Cluster/MemberAdd" Once MemberAddRequest MemberAddResponse
    "Cluster/MemberRemove" Once MemberRemoveRequest MemberRemoveResponse
    "Cluster/MemberUpdate" Once MemberUpdateRequest MemberUpdateResponse
    "Cluster/MemberPromote" Once MemberPromoteRequest MemberPromoteResponse
    "Cluster/MemberList" Repeat MemberListRequest MemberListResponse
    "Maintenance/Alarm" Repeat AlarmRequest AlarmResponse
    "Maintenance/Status" Repeat StatusRequest StatusResponse
    "Maintenance/HashKV" Repeat HashKvRequest HashKvResponse
    "Maintenance/Defragment" Once DefragmentRequest DefragmentResponse
    "Maintenance/MoveLeader" Repeat MoveLeaderRequest MoveLeaderResponse
    "Maintenance/Downgrade" Once DowngradeRequest DowngradeResponse
    "Auth/AuthEnable" Once AuthEnableRequest AuthEnableResponse
    "Auth/AuthDisable" Once AuthDisableRequest AuthDisableResponse
    "Auth/AuthStatus" Repeat AuthStatusRequest AuthStatusResponse
    "Auth/Authenticate" Repeat AuthenticateRequest AuthenticateResponse
    "Auth/UserAdd" Once AuthUserAddRequest AuthUserAddResponse
    "Auth/UserGet" Repeat AuthUserGetRequest AuthUserGetResponse
    "Auth/UserList" Repeat AuthUserListRequest AuthUserListResponse
    "Auth/UserDelete" Once AuthUserDeleteRequest AuthUserDeleteResponse
    "Auth/UserChangePassword" Once AuthUserChangePasswordRequest AuthUserChangePasswordResponse
    "Auth/UserGrantRole" Once AuthUserGrantRoleRequest AuthUserGrantRoleResponse
    "Auth/UserRevokeRole" Once AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse
    "Auth/RoleAdd" Once AuthRoleAddRequest AuthRoleAddResponse
    "Auth/RoleGet" Repeat AuthRoleGetRequest AuthRoleGetResponse
    "Auth/RoleList" Repeat AuthRoleListRequest AuthRoleListResponse
    "Auth/RoleDelete" Once AuthRoleDeleteRequest AuthRoleDeleteResponse
    "Auth/RoleGrantPermission" Once AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse
    "Auth/RoleRevokePermission" Once AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse
}
