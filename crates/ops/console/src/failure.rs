//! Why a request fails, as the page gets it.

use http::StatusCode;
use meridian_rpc::KvError;
use meridian_sql_types::SqlError;
use serde::Serialize;

use crate::sql::Note;

/// What the page is to do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Log in again.
    Login,
    /// Stop asking: the user lacks a permission or privilege.
    Denied,
    /// Try again: the cluster does not answer.
    Unavailable,
    /// Try again: a limit is reached.
    Busy,
    /// Open another session for the SQL box. Nothing has run.
    Ended,
    /// Correct the statement.
    Sql,
    /// Correct the request.
    Request,
}

/// Why a request fails.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    pub(crate) kind: Kind,
    pub(crate) message: String,
    /// The SQLSTATE.
    code: Option<String>,
    detail: Option<String>,
    pub(crate) hint: Option<String>,
    position: Option<u32>,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Self {
        let status = match kind {
            Kind::Login => StatusCode::UNAUTHORIZED,
            Kind::Denied => StatusCode::FORBIDDEN,
            Kind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Kind::Busy => StatusCode::TOO_MANY_REQUESTS,
            Kind::Ended => StatusCode::GONE,
            Kind::Sql | Kind::Request => StatusCode::BAD_REQUEST,
        };
        Self {
            status,
            kind,
            message: message.into(),
            code: None,
            detail: None,
            hint: None,
            position: None,
        }
    }

    /// A wrong request for which HTTP has a status of its own.
    pub(crate) fn request(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            ..Self::new(Kind::Request, message)
        }
    }

    /// Adds what to do.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<KvError> for Failure {
    fn from(error: KvError) -> Self {
        let kind = match error.reason() {
            "UNAUTHENTICATED" => Kind::Login,
            "PERMISSION_DENIED" => Kind::Denied,
            "OVERLOADED" => Kind::Busy,
            "INVALID" | "LIMIT_EXCEEDED" => Kind::Request,
            _ => Kind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        match KvError::from_status(&status) {
            Some(error) => error.into(),
            None => Self::new(Kind::Unavailable, status.message()),
        }
    }
}

impl From<Note> for Failure {
    fn from(note: Note) -> Self {
        let kind = kind_of(&note.code);
        Self {
            code: Some(note.code),
            detail: note.detail,
            hint: note.hint,
            position: note.position,
            ..Self::new(kind, note.message)
        }
    }
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Self {
        let error = error.into_fields();
        Self {
            code: Some(error.code.to_owned()),
            detail: error.detail,
            hint: error.hint,
            position: error.position,
            ..Self::new(kind_of(error.code), error.message)
        }
    }
}

/// Decides by the class of the SQLSTATE. A role that may not log in is `Denied`, because another
/// login would not help.
fn kind_of(code: &str) -> Kind {
    match code.get(..2) {
        _ if code == "42501" => Kind::Denied,
        Some("28") => Kind::Denied,
        Some("08" | "40" | "57" | "58") => Kind::Unavailable,
        Some("53") => Kind::Busy,
        _ => Kind::Sql,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_can_tell_a_refusal_from_an_outage() {
        for (code, kind) in [
            ("42501", Kind::Denied),
            ("28000", Kind::Denied),
            ("57P03", Kind::Unavailable),
            ("53300", Kind::Busy),
            ("42601", Kind::Sql),
            ("", Kind::Sql),
        ] {
            assert_eq!(Failure::from(SqlError::new(code, "")).kind, kind, "{code}");
        }
        assert_eq!(Failure::from(KvError::denied("x")).status, StatusCode::FORBIDDEN);
        assert_eq!(Failure::from(KvError::unauthenticated("x")).kind, Kind::Login);
        assert_eq!(Failure::from(KvError::unavailable("x")).kind, Kind::Unavailable);
    }
}
