//! The records of databases: their owners, privileges and options.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::load::touch_at;
use super::{INFORMATION_SCHEMA, Object, PG_CATALOG, keys};
use crate::acl::{Acl, DATABASE_OWNER, Granted, Privilege, Privileges, Protected};
use crate::features::Feature;
use crate::store::{Transaction, read_range};
use meridian_sql_types::charset::Charset;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::version::PostgresVersion;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

/// The name of the database that every cluster has.
pub const FIRST: &str = "meridian";
/// Another name of it, because many programs connect to this one to create theirs.
pub const MAINTENANCE: &str = "postgres";

/// A database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// Its number in keys, which no other database gets. The first one has 0.
    pub number: u32,
    /// The user who owns it. `pg_database_owner`: nobody yet.
    pub owner: String,
    /// What was granted to others, or revoked from everyone.
    pub acl: Acl,
    /// ALLOW_CONNECTIONS
    pub allows_connections: bool,
    /// CONNECTION LIMIT
    pub connection_limit: Option<u32>,
    /// Its locale, its comment and the like.
    pub properties: Properties,
    /// Whether the record lacks a list. CREATE is then kept with the schema `pg_catalog`.
    lacks_acl: bool,
}

/// The options of a database that most leave at their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Properties {
    /// LC_COLLATE, unless it is `C`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collate: Option<String>,
    /// LC_CTYPE, unless it is `C.UTF-8`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ctype: Option<String>,
    /// ICU_LOCALE, if the locale provider is ICU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub icu_locale: Option<String>,
    /// The name of the collation that `"default"` stands for, unless it is the built-in one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// Whether its encoding is SQL_ASCII instead of UTF8.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_sql_ascii: bool,
    /// BUILTIN_LOCALE, if the locale provider is the built-in one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub builtin_locale: Option<String>,
    /// `meridian.postgres_version`, unless it is 15.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<u32>,
    /// IS_TEMPLATE
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_template: bool,
    /// ALTER DATABASE … SET: the names and values with which sessions begin.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<(String, String)>,
    /// The text of COMMENT ON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl Default for Database {
    /// The first database, until something is stored about it.
    fn default() -> Self {
        Self {
            lacks_acl: true,
            ..Self::new(FIRST, DATABASE_OWNER)
        }
    }
}

/// How it is stored, under its name.
#[derive(Serialize, Deserialize)]
struct Record {
    number: u32,
    owner: String,
    #[serde(default)]
    acl: Option<Acl>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_closed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    connection_limit: Option<u32>,
    #[serde(flatten)]
    properties: Properties,
}

impl Database {
    /// A database with the default options, before it has a number.
    pub fn new(name: &str, owner: &str) -> Self {
        Self {
            name: name.to_owned(),
            number: 0,
            owner: owner.to_owned(),
            acl: Acl::default(),
            allows_connections: true,
            connection_limit: None,
            properties: Properties::default(),
            lacks_acl: false,
        }
    }

    /// Its OID in `pg_database`.
    pub fn oid(&self) -> Oid {
        Self::oid_of(self.number)
    }

    /// That of the database with this number.
    pub fn oid_of(number: u32) -> Oid {
        match number {
            0 => Oid(5),
            number => Oid(super::FIRST_OID.saturating_add(number)),
        }
    }

    /// The version of PostgreSQL that it presents.
    pub fn postgres_version(&self) -> PostgresVersion {
        self.properties
            .postgres_version
            .map_or(PostgresVersion::V15, |_| PostgresVersion::V18)
    }

    /// How it orders texts that have the collation `"default"`.
    pub fn collation(&self) -> Collation {
        let name = self.properties.collation.as_deref();
        name.and_then(Collation::named).unwrap_or(Collation::DEFAULT)
    }

    /// ENCODING
    pub fn encoding(&self) -> Charset {
        match self.properties.is_sql_ascii {
            true => Charset::SQL_ASCII,
            false => Charset::UTF8,
        }
    }

    /// The context in which its stored expressions are computed outside of a session. Of all
    /// settings, they depend only on its encoding.
    pub fn context(&self) -> Context {
        Context {
            client_encoding: self.encoding().unconverted_if(self.properties.is_sql_ascii),
            ..Context::default()
        }
    }

    /// Whether only ASCII letters of such texts have a case.
    pub fn has_ascii_ctype(&self) -> bool {
        let ctype = self
            .properties
            .builtin_locale
            .as_ref()
            .or(self.properties.ctype.as_ref());
        self.properties.icu_locale.is_none() && matches!(ctype.map(String::as_str), Some("C" | "POSIX"))
    }

    /// Decodes the record of a database.
    pub fn read(key: &[u8], value: &[u8]) -> SqlResult<Self> {
        let damaged = || SqlError::internal("the record of a database is damaged");
        let name = keys::database_name(key).ok_or_else(damaged)?;
        let record: Record = serde_json::from_slice(value).map_err(|_| damaged())?;
        Ok(Self {
            name: if record.number == 0 { FIRST } else { name }.to_owned(),
            number: record.number,
            owner: record.owner,
            lacks_acl: record.acl.is_none(),
            acl: record.acl.unwrap_or_default(),
            allows_connections: !record.is_closed,
            connection_limit: record.connection_limit,
            properties: record.properties,
        })
    }

    async fn put(&self, txn: &dyn Transaction) -> SqlResult<()> {
        let record = Record {
            number: self.number,
            owner: self.owner.clone(),
            acl: (!self.lacks_acl).then(|| self.acl.clone()),
            is_closed: !self.allows_connections,
            connection_limit: self.connection_limit,
            properties: self.properties.clone(),
        };
        let record = serde_json::to_vec(&record).map_err(|error| SqlError::internal(error.to_string()))?;
        txn.put(self.key(), record.into()).await
    }

    /// The key of its record.
    pub fn key(&self) -> Bytes {
        match self.number {
            0 => keys::first_database(),
            _ => keys::database(&self.name),
        }
    }

    /// Stores a changed record, and raises the version of the database's catalog, so that its
    /// sessions follow. `from`: the number of the transaction's database. Returns that version.
    pub async fn store(&self, txn: &dyn Transaction, from: u32) -> SqlResult<u64> {
        self.put(txn).await?;
        touch_at(txn, from, self.number).await
    }

    /// Gives it to another user, together with what the old owner has and has granted.
    pub fn set_owner(&mut self, owner: String) {
        self.acl = Protected::database(self).given_to(&owner);
        self.owner = owner;
    }

    /// Who stands for `pg_database_owner` in a schema. The system's own are for superusers only.
    pub(super) fn owner_of(&self, schema: Oid) -> Option<String> {
        (![PG_CATALOG, INFORMATION_SCHEMA].contains(&schema)).then(|| self.owner.clone())
    }

    /// Completes a record that lacks its list, from the database's schema `pg_catalog`.
    pub(super) fn adopt_grants(&mut self, schema: &Object) {
        if !std::mem::take(&mut self.lacks_acl) {
            return;
        }
        let create: Privileges = [Privilege::Create].into_iter().collect();
        for entry in &schema.acl().0 {
            if entry.privileges.has(Privilege::Create) {
                self.acl.grant(Granted {
                    grantable: entry.grantable.common(create),
                    ..Granted::new(&entry.to, &entry.by, create)
                });
            }
        }
    }

    /// The database with all of its privileges. `from`: the number of the transaction's database.
    pub async fn completed(mut self, txn: &dyn Transaction, from: u32) -> SqlResult<Self> {
        if self.lacks_acl {
            let key = keys::across(from, self.number, &keys::descriptor(PG_CATALOG));
            if let Some(value) = txn.get(vec![key], false).await?.pop().flatten() {
                let schema = serde_json::from_slice(&value);
                self.adopt_grants(&schema.map_err(|error| SqlError::internal(error.to_string()))?);
            }
            self.lacks_acl = false;
        }
        Ok(self)
    }

    /// As [`Self::find`], but it also finds the first database.
    pub async fn named(txn: &dyn Transaction, name: &str, for_update: bool) -> SqlResult<Option<Self>> {
        if ![FIRST, MAINTENANCE].contains(&name) {
            return Self::find(txn, name, for_update).await;
        }
        let key = keys::first_database();
        let found = txn.get(vec![key.clone()], for_update).await?.pop().flatten();
        let found = found.map(|value| Self::read(&key, &value)).transpose()?;
        Ok(Some(found.unwrap_or_default()))
    }

    /// The first database and all others, [completed](Self::completed).
    pub async fn listed(txn: &dyn Transaction, from: u32) -> SqlResult<Vec<Self>> {
        let first = Self::named(txn, FIRST, false).await?;
        let all = first.into_iter().chain(Self::load_all(txn).await?);
        futures::future::try_join_all(all.map(|database| database.completed(txn, from))).await
    }

    /// The database with this name. With `for_update`, it stays until the commit, or the commit
    /// fails.
    pub async fn find(txn: &dyn Transaction, name: &str, for_update: bool) -> SqlResult<Option<Self>> {
        let key = keys::database(name);
        let found = txn.get(vec![key.clone()], for_update).await?.pop().flatten();
        found.map(|value| Self::read(&key, &value)).transpose()
    }

    /// All databases besides the first one, by name.
    pub async fn load_all(txn: &dyn Transaction) -> SqlResult<Vec<Self>> {
        let all = read_range(txn, keys::databases()).await?;
        all.iter().map(|(key, value)| Self::read(key, value)).collect()
    }

    /// Creates this database, with the next number.
    pub async fn add(mut self, txn: &dyn Transaction) -> SqlResult<()> {
        self.number = self.take_number(txn).await?;
        self.put(txn).await
    }

    /// Creates this database, whose keys are stored already under its number.
    pub async fn publish(&self, txn: &dyn Transaction) -> SqlResult<()> {
        self.require_free_name(txn).await?;
        // Whoever must know all databases checks the counter.
        if let Some(next) = txn.get(vec![keys::next_database()], true).await?.pop().flatten() {
            txn.put(keys::next_database(), next).await?;
        }
        self.put(txn).await
    }

    async fn require_free_name(&self, txn: &dyn Transaction) -> SqlResult<()> {
        match Self::named(txn, &self.name, true).await? {
            Some(_) => Err(exists(&self.name)),
            None => Ok(()),
        }
    }

    /// Takes the next number for this database, unless its name is taken.
    pub async fn take_number(&self, txn: &dyn Transaction) -> SqlResult<u32> {
        self.require_free_name(txn).await?;
        if self.postgres_version().is_18() {
            Feature::NewerSql.require(txn, "a database of version 18")?;
        }
        let counter = txn.get(vec![keys::next_database()], true).await?.pop().flatten();
        let number = match counter {
            None => {
                // Once the counter exists, such keys could not be deleted any more.
                super::load::check_unused(txn).await?;
                1
            }
            Some(bytes) => bytes
                .as_ref()
                .try_into()
                .map(u32::from_be_bytes)
                .map_err(|_| SqlError::internal("the next number of a database is damaged"))?,
        };
        let next = number
            .checked_add(1)
            .ok_or_else(|| SqlError::over_limit("too many databases were created"))?;
        txn.put(keys::next_database(), next.to_be_bytes().to_vec().into())
            .await?;
        Ok(number)
    }

    /// Removes a database with everything in it.
    pub async fn remove(&self, txn: &dyn Transaction) -> SqlResult<()> {
        txn.delete(keys::database(&self.name)).await?;
        Self::clear(txn, self.number).await
    }

    /// Deletes everything in the database with this number.
    pub async fn clear(txn: &dyn Transaction, number: u32) -> SqlResult<()> {
        let start = keys::within_database(number);
        let end = keys::prefix_end(&start);
        txn.clear(start.into(), end)
            .await?
            .ok_or_else(|| SqlError::unsupported("DROP DATABASE in this store"))
    }
}

/// The error for a name that is taken.
pub fn exists(name: &str) -> SqlError {
    SqlError::new(
        state::DUPLICATE_DATABASE,
        format!("database \"{name}\" already exists"),
    )
}

/// The error for a database that does not exist.
pub fn unknown(name: &str) -> SqlError {
    SqlError::new(
        state::INVALID_CATALOG_NAME,
        format!("database \"{name}\" does not exist"),
    )
}
