//! The RPCs for logins, and for changes of users and roles.

use meridian_rpc::v1::access_server::{Access as AccessRpcs, AccessServer};
use meridian_rpc::v1::change_access_request::Change;
use meridian_rpc::v1::{
    ChangeAccessRequest, ChangeAccessResponse, Grant, ListAccessRequest, ListAccessResponse, LoginRequest,
    LoginResponse, grant,
};
use meridian_rpc::{Connection, Env, KvError};
use meridian_types::NodeName;
use tonic::{Request, Response, Status};

use crate::store::Store;
use crate::{Access, Catalogue, Rights};

/// Serves logins and changes of users and roles.
#[derive(Clone)]
pub struct AccessService {
    access: Access,
    store: Store,
}

impl AccessService {
    /// `queries`: the query processors, the nearest first.
    pub fn new(access: &Access, env: &Env, queries: Vec<NodeName>) -> Self {
        Self {
            access: access.clone(),
            store: Store::new(env.network.clone(), queries),
        }
    }

    /// As a gRPC service.
    pub fn server(self) -> AccessServer<Self> {
        AccessServer::new(self)
    }
}

/// The change as the audit log names it.
fn described(change: &Change) -> String {
    let grant = |verb: &str, grant: &Grant| {
        let to = match &grant.to {
            Some(grant::To::User(name)) => format!("user {name}"),
            Some(grant::To::Role(name)) => format!("role {name}"),
            None => String::new(),
        };
        let what = match &grant.what {
            Some(grant::What::Permission(permission)) => {
                let action = permission.action().as_str_name();
                let (start, end) = (permission.start.escape_ascii(), permission.end.escape_ascii());
                format!("{action} [{start}, {end})")
            }
            Some(grant::What::MemberOf(role)) => format!("role {role}"),
            None => String::new(),
        };
        format!("{verb} {to}: {what}")
    };
    match change {
        Change::AddUser(new) => format!("add user {}", new.name),
        Change::RemoveUser(name) => format!("remove user {name}"),
        Change::SetPassword(new) => format!("set password of {}", new.user),
        Change::AddRole(name) => format!("add role {name}"),
        Change::RemoveRole(name) => format!("remove role {name}"),
        Change::Grant(granted) => grant("grant", granted),
        Change::Revoke(revoked) => grant("revoke", revoked),
    }
}

#[tonic::async_trait]
impl AccessRpcs for AccessService {
    async fn login(&self, request: Request<LoginRequest>) -> Result<Response<LoginResponse>, Status> {
        let rights = Rights::of(request.extensions());
        let remote = request.extensions().get::<Connection>().map(Connection::remote);
        if remote.is_some_and(|remote| remote.peer.is_none()) {
            return Err(KvError::unauthenticated("passwords are accepted only over TLS").into());
        }
        let address = remote.and_then(|remote| remote.address);
        if !self.access.has_private_key()? {
            self.access.learn(
                self.store
                    .change(None, true, self.access.now(), |_| Ok(()))
                    .await?,
            );
        }
        let LoginRequest { user, password } = request.into_inner();
        let login = self
            .access
            .login(&user, password, address.map(|address| address.ip()))
            .await;
        let shown = user.chars().take(64).collect::<String>();
        match &login {
            Ok(_) => rights.audit("login", &format!("{shown} with a password")),
            Err(error) => rights.audit("login refused", &format!("{shown}: {error}")),
        }
        Ok(Response::new(login?))
    }

    async fn list_access(
        &self,
        _: Request<ListAccessRequest>,
    ) -> Result<Response<ListAccessResponse>, Status> {
        let stored = self.store.read(None).await?;
        let catalogue = stored.map(|stored| stored.catalogue).unwrap_or_default();
        Ok(Response::new(ListAccessResponse {
            users: catalogue.users().cloned().collect(),
            roles: catalogue.roles().to_vec(),
        }))
    }

    async fn change_access(
        &self,
        request: Request<ChangeAccessRequest>,
    ) -> Result<Response<ChangeAccessResponse>, Status> {
        let rights = Rights::of(request.extensions());
        let change = request.into_inner().change;
        let change = change.ok_or_else(|| KvError::invalid("the request names no change"))?;
        let is_private = self.access.is_required();
        let check = |catalogue: &Catalogue| rights.may_change(catalogue, &change);
        let changed = self
            .store
            .change(Some(&change), is_private, self.access.now(), check)
            .await?;
        rights.audit("admin", &described(&change));
        self.access.learn(changed);
        Ok(Response::new(ChangeAccessResponse {}))
    }
}
