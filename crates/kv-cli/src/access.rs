//! `user` and `role`: access control.

use std::os::unix::ffi::OsStrExt;

use clap::{Args, Subcommand, ValueEnum};
use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, ListAccessResponse, NewPassword, NewUser, Permission, grant};
use meridian_client::{AccessChange, Client, KeyRange, password_verifier};
use meridian_rpc::convert::{range_from_bytes, range_to_bytes};

use crate::args::RangeArgs;
use crate::failure::Failure;
use crate::login::new_password;
use crate::output::Printer;
use crate::shell::remark;
use crate::text::escape;

/// `user`.
#[derive(Clone, Debug, Subcommand)]
pub enum UserAction {
    /// Add a user, who logs in with a password or a certificate.
    Add {
        /// The user's name. With a certificate: its common name.
        name: String,
        /// Without a password: the user needs a certificate from `meridian cert client`.
        #[arg(long)]
        no_password: bool,
    },
    /// Change a password. Ends the sessions that were opened with the old one.
    Passwd {
        /// The user's name.
        name: String,
    },
    /// Remove a user, with all privileges in SQL. All nodes refuse the user within two seconds.
    Remove {
        /// The user's name.
        name: String,
    },
    /// Grant a permission or a role.
    Grant(GrantArgs),
    /// Revoke a permission or a role.
    Revoke(GrantArgs),
    /// Show all users.
    List,
}

/// `role`.
#[derive(Clone, Debug, Subcommand)]
pub enum RoleAction {
    /// Add a role.
    Add {
        /// Its name.
        name: String,
    },
    /// Remove a role, with all privileges in SQL, and take it from all users.
    Remove {
        /// Its name.
        name: String,
    },
    /// Grant a permission to everyone with the role.
    Grant(GrantArgs),
    /// Revoke a permission.
    Revoke(GrantArgs),
    /// Show all roles.
    List,
}

/// What to grant or revoke.
#[derive(Clone, Debug, Args)]
pub struct GrantArgs {
    /// The user or role.
    pub name: String,
    /// The permission.
    #[arg(value_enum)]
    pub what: What,
    /// read, write: which keys. role: the name of the role.
    #[command(flatten)]
    pub range: RangeArgs,
}

/// The permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum What {
    /// Read these keys. All keys include the tables of SQL.
    Read,
    /// Write and delete these keys.
    Write,
    /// Read status and metrics.
    Status,
    /// Change ranges, regions, users and roles.
    Admin,
    /// Start, stop and check the archive. Includes status and reading all keys.
    Archive,
    /// All permissions of a role.
    Role,
}

impl GrantArgs {
    fn grant(&self, to: grant::To) -> Result<Grant, Failure> {
        let permission = |action: Action, range: KeyRange| {
            let (start, end) = range_to_bytes(range);
            let action = action.into();
            grant::What::Permission(Permission { action, start, end })
        };
        let has_keys = self.range.start.is_some();
        let what = match self.what {
            What::Read => permission(Action::Read, self.range.to_range()),
            What::Write => permission(Action::Write, self.range.to_range()),
            What::Status | What::Admin | What::Archive if has_keys => {
                return Err(Failure::usage("only read and write are granted for certain keys"));
            }
            What::Status => permission(Action::Status, KeyRange::all()),
            What::Admin => permission(Action::Admin, KeyRange::all()),
            What::Archive => permission(Action::Archive, KeyRange::all()),
            What::Role => match &self.range {
                RangeArgs {
                    start: Some(role),
                    end: None,
                } => grant::What::MemberOf(String::from_utf8_lossy(role.as_bytes()).into_owned()),
                _ => return Err(Failure::usage("name the role: user grant NAME role ROLE")),
            },
        };
        Ok(Grant {
            to: Some(to),
            what: Some(what),
        })
    }
}

/// Runs `user`.
pub async fn user(client: &Client, action: &UserAction, printer: &mut Printer) -> Result<(), Failure> {
    let to = |grant: &GrantArgs| grant.grant(grant::To::User(grant.name.clone()));
    let change = match action {
        UserAction::Add { name, no_password } => {
            let verifier = match no_password {
                true => String::new(),
                false => password_verifier(&new_password(name)?),
            };
            AccessChange::AddUser(NewUser {
                name: name.clone(),
                verifier,
            })
        }
        UserAction::Passwd { name } => AccessChange::SetPassword(NewPassword {
            user: name.clone(),
            verifier: password_verifier(&new_password(name)?),
        }),
        UserAction::Remove { name } => AccessChange::RemoveUser(name.clone()),
        UserAction::Grant(grant) => AccessChange::Grant(to(grant)?),
        UserAction::Revoke(grant) => AccessChange::Revoke(to(grant)?),
        UserAction::List => {
            let access = client.access().await?;
            return Ok(printer.columns(None, &["user", "login", "roles", "permissions"], &users(&access))?);
        }
    };
    apply(client, change).await
}

/// Runs `role`.
pub async fn role(client: &Client, action: &RoleAction, printer: &mut Printer) -> Result<(), Failure> {
    let to = |grant: &GrantArgs| grant.grant(grant::To::Role(grant.name.clone()));
    let change = match action {
        RoleAction::Add { name } => AccessChange::AddRole(name.clone()),
        RoleAction::Remove { name } => AccessChange::RemoveRole(name.clone()),
        RoleAction::Grant(grant) => AccessChange::Grant(to(grant)?),
        RoleAction::Revoke(grant) => AccessChange::Revoke(to(grant)?),
        RoleAction::List => {
            let roles = client.access().await?.roles;
            let rows = roles
                .iter()
                .map(|role| vec![role.name.clone(), shown(&role.permissions)]);
            return Ok(printer.columns(None, &["role", "permissions"], &rows.collect::<Vec<_>>())?);
        }
    };
    apply(client, change).await
}

async fn apply(client: &Client, change: AccessChange) -> Result<(), Failure> {
    let warning = match &change {
        AccessChange::Grant(grant) if opens_tables(client, grant).await? => Some(
            "WARNING: this grant also reads the tables of SQL (keys that begin with \\xffS), whatever their \
             privileges say. To avoid that, revoke it and grant read on prefixes.",
        ),
        _ => None,
    };
    client.change_access(change).await?;
    warning.into_iter().for_each(remark);
    Ok(())
}

/// Whether the grant lets its grantee read keys of SQL, directly or through a role.
async fn opens_tables(client: &Client, grant: &Grant) -> Result<bool, Failure> {
    Ok(match &grant.what {
        Some(grant::What::Permission(permission)) => reads_tables(permission),
        Some(grant::What::MemberOf(name)) => {
            let roles = client.access().await?.roles;
            let role = roles.iter().find(|role| role.name == *name);
            role.is_some_and(|role| role.permissions.iter().any(reads_tables))
        }
        None => false,
    })
}

fn reads_tables(permission: &Permission) -> bool {
    let keys = range_from_bytes(permission.start.clone(), permission.end.clone());
    let tables = KeyRange::prefix(meridian_sql::catalog::keys::PREFIX.into());
    matches!(permission.action(), Action::Read | Action::Archive) && keys.overlaps(&tables)
}

fn users(access: &ListAccessResponse) -> Vec<Vec<String>> {
    let row = |user: &meridian_client::proto::User| {
        let login = if user.has_password {
            "password or certificate"
        } else {
            "certificate"
        };
        vec![
            user.name.clone(),
            login.to_owned(),
            user.roles.join(", "),
            shown(&user.permissions),
        ]
    };
    access.users.iter().map(row).collect()
}

/// Permissions as they are typed for `grant` and `revoke`.
fn shown(permissions: &[Permission]) -> String {
    let one = |permission: &Permission| {
        let name = match permission.action() {
            Action::Read => "read",
            Action::Write => "write",
            Action::Status => "status",
            Action::Admin => "admin",
            Action::Archive => "archive",
            Action::Unspecified => "unknown",
        };
        let (start, end) = (&permission.start, &permission.end);
        let is_prefix = range_to_bytes(KeyRange::prefix(start.clone().into())).1 == *end;
        match (start.is_empty() && end.is_empty(), is_prefix) {
            (true, _) => name.to_owned(),
            (_, true) => format!("{name} {}", escape(start)),
            _ => format!("{name} {} {}", quoted(start), quoted(end)),
        }
    };
    permissions.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn quoted(key: &[u8]) -> String {
    if key.is_empty() {
        "''".to_owned()
    } else {
        escape(key)
    }
}
