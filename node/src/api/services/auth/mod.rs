//! The service `etcdserverpb.Auth`: users, roles and log-ins. etcd serves it in `server/etcdserver/api/v3rpc/auth.go`.
pub mod passwords;

use std::mem::take;

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    state_machine::{
        Response as Outcome,
        auth::{Action, Auth},
        command::{AuthChange, Caller, Command},
    },
    types::TraceId,
};
use prost::Message;
use tonic::{Status, body::Body};

use self::passwords::Password;
use crate::{
    api::{
        Api,
        deadline::Deadline,
        grpc::{answer::Answer, status::status, unary, unary::decode},
        trace,
    },
    config::Tokens,
    gate::Credentials,
    long_work::budget::Budget,
    peers::calls::version::member_without_users,
    proto::{etcdserverpb as pb, etcdserverpb::ResponseHeader},
    shared::tokens::{jwt, simple},
};

/// Decodes a request into the change to users, roles or authentication that it asks for. Returns `None` if the method
/// makes no such change.
async fn change_of(method: &str, message: Bytes, decoders: &Budget) -> Result<Option<AuthChange>, Status> {
    Ok(Some(match method {
        "AuthEnable" => AuthChange::Enable,
        "AuthDisable" => AuthChange::Disable,
        "UserAdd" => AuthChange::AddUser(decode(message, decoders).await?),
        "UserDelete" => AuthChange::DeleteUser(decode(message, decoders).await?),
        "UserChangePassword" => AuthChange::ChangePassword(decode(message, decoders).await?),
        "UserGrantRole" => AuthChange::GrantRole(decode(message, decoders).await?),
        "UserRevokeRole" => AuthChange::RevokeRole(decode(message, decoders).await?),
        "RoleAdd" => AuthChange::AddRole(decode(message, decoders).await?),
        "RoleDelete" => AuthChange::DeleteRole(decode(message, decoders).await?),
        "RoleGrantPermission" => AuthChange::GrantPermission(decode(message, decoders).await?),
        "RoleRevokePermission" => AuthChange::RevokePermission(decode(message, decoders).await?),
        _ => return Ok(None),
    }))
}

impl Api {
    /// Answers a call of this service.
    pub async fn auth(&self, request: http::Request<Body>) -> http::Response<Body> {
        let answer = async {
            let method = request.uri().path().trim_start_matches("/etcdserverpb.Auth/").to_owned();
            let (metadata, message) = unary::receive_bytes(request, self.message_bytes_max, &self.decoders).await?;
            self.check_leader(&metadata).await?;
            let who = self.credentials(&metadata);
            let answer = if method == "Authenticate" {
                let pb::AuthenticateRequest { name, password } = decode(message, &self.decoders).await?;
                self.authenticate(name, Password::new(password), trace(&metadata)).await?
            } else if let Some(change) = change_of(&method, message.clone(), &self.decoders).await? {
                Answer::with_header(&self.change_auth(&who, change, trace(&metadata)).await?)
            } else {
                self.describe(&who, &method, message).await?
            };
            self.send(answer).await
        };
        answer.await.map_or_else(Status::into_http, unary::respond)
    }

    async fn describe(&self, who: &Credentials, method: &str, message: Bytes) -> Result<Answer, Status> {
        let read = async |action: Action<'_>| {
            let view = self.gate.linearizable_view(who, action).await.map_err(status)?;
            Ok::<_, Status>((Some(self.header_at(view.store.revision())), view.auth.clone()))
        };
        Ok(Answer::encoded(match method {
            "AuthStatus" => {
                let (header, auth) = read(Action::Administer).await?;
                pb::AuthStatusResponse { header, enabled: auth.is_enabled(), auth_revision: auth.revision() }
                    .encode_to_vec()
            }
            "UserList" => {
                let (header, auth) = read(Action::Administer).await?;
                pb::AuthUserListResponse { header, users: auth.user_names() }.encode_to_vec()
            }
            "RoleList" => {
                let (header, auth) = read(Action::Administer).await?;
                pb::AuthRoleListResponse { header, roles: auth.role_names() }.encode_to_vec()
            }
            "UserGet" => {
                let pb::AuthUserGetRequest { name } = decode(message, &self.decoders).await?;
                let (header, auth) = read(Action::ReadUser(&name)).await?;
                pb::AuthUserGetResponse { header, roles: auth.roles_of(&name).map_err(status)? }.encode_to_vec()
            }
            "RoleGet" => {
                let pb::AuthRoleGetRequest { role } = decode(message, &self.decoders).await?;
                let (header, auth) = read(Action::ReadRole(&role)).await?;
                pb::AuthRoleGetResponse { header, perm: auth.permissions_of(&role).map_err(status)? }.encode_to_vec()
            }
            _ => return Err(Status::unimplemented(format!("unknown method {method} for service etcdserverpb.Auth"))),
        }))
    }

    async fn change_auth(
        &self,
        who: &Credentials,
        mut change: AuthChange,
        trace: TraceId,
    ) -> Result<ResponseHeader, Status> {
        // Replace passwords by their hashes, so that no password gets into the log.
        let hashed = match &mut change {
            AuthChange::AddUser(user) if user.options.unwrap_or_default().no_password => {
                user.password.clear();
                None
            }
            AuthChange::AddUser(user) => Some((take(&mut user.password), &mut user.hashed_password)),
            AuthChange::ChangePassword(user) if !user.password.is_empty() => {
                Some((take(&mut user.password), &mut user.hashed_password))
            }
            _ => None,
        };
        let mut deadline = self.deadline();
        if let Some((password, hash)) = hashed {
            self.gate.admit_root(who).await.map_err(status)?;
            *hash = deadline.pause_for(self.hash_password(password)).await?;
        }
        if !self.overview.auth().is_enabled()
            && let Some(member) = member_without_users(&self.host, &self.overview).await
        {
            return Err(Status::failed_precondition(format!(
                "etcdserver: member {member} runs a release without users and roles, and would stop; upgrade it first"
            )));
        }
        Ok(self.apply_within(deadline, who, Command::Auth(change), None, trace).await.map_err(status)?.0)
    }

    async fn authenticate(&self, name: String, password: Password, trace: TraceId) -> Result<Answer, Status> {
        let refuse = |error| match error {
            RequestError::AuthFailed | RequestError::UserWithoutPassword => status(self.gate.refuse(&name, error)),
            _ => status(error),
        };
        loop {
            let mut deadline = self.deadline();
            let checked = self.gate.current_auth().await.map_err(status)?;
            let hash = checked.password_of(&name).map_err(refuse)?;
            let checked_revision = checked.revision();
            drop(checked);
            deadline.pause_for(self.check_password(password.clone(), hash)).await.map_err(refuse)?;
            let token = self.issue_token(deadline, &self.overview.auth(), &name, trace).await?;
            // Return the token only if the password has not changed since it was checked. Otherwise loop, and check the
            // password again.
            if self.overview.auth().accepts_login(&name, checked_revision) {
                let response = pb::AuthenticateResponse { header: Some(self.present_header()), token };
                return Ok(Answer::encoded(response.encode_to_vec()));
            }
        }
    }

    async fn issue_token(
        &self,
        deadline: Deadline<'_>,
        auth: &Auth,
        user: &str,
        trace: TraceId,
    ) -> Result<String, Status> {
        let issuer = &self.overview.issuer;
        match issuer.config.tokens.clone() {
            Tokens::Simple { .. } => {
                let command = Command::LogIn { user: user.to_owned(), secret: simple::secret(issuer.random()) };
                let applied = self.apply_within(deadline, &Credentials::default(), command, None, trace).await;
                match applied.map_err(status)?.1 {
                    Outcome::LoggedIn(login) => Ok(simple::token_of(&login)),
                    other => unreachable!("a log-in returns itself, not {other:?}"),
                }
            }
            Tokens::Signed { key, ttl } => {
                let caller = Caller { user: user.to_owned(), auth_revision: auth.revision() };
                let expiry = self.host.clock.wall().saturating_add(ttl);
                let token = self.compute_slowly(move || jwt::sign(&*key, &caller, expiry)).await.map_err(status)?;
                token.ok_or_else(|| Status::unknown("auth: token signing attempted with verify-only key"))
            }
            Tokens::Never => Err(status(RequestError::AuthFailed)),
        }
    }
}
