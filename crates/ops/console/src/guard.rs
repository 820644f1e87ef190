//! Keeps other web sites from using the console through a browser that can reach it.
//!
//! - A site can point its own name at the console's address (DNS rebinding), so the name in `Host`
//!   must be known.
//! - A site can send requests without seeing the answers (cross-site request forgery), so they must
//!   come from the console's origin, and have a content type that needs a preflight, which is never
//!   granted.
//!
//! Both matter most in a cluster without users, where everyone gets a token.

use std::net::{Ipv4Addr, Ipv6Addr};

use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, Method, StatusCode};

use crate::failure::Failure;

/// The host names that the console accepts.
pub(crate) struct Guard {
    pub(crate) hosts: Vec<String>,
    /// Whether the operator can add names.
    pub(crate) is_configurable: bool,
}

/// Whether the text can be an entry of [`Config::hosts`](crate::Config::hosts).
pub fn is_host_name(text: &str) -> bool {
    is_name(text.strip_prefix("*.").unwrap_or(text))
}

fn is_name(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(fits);
    text.len() <= 253 && text.split('.').all(is_label)
}

impl Guard {
    /// Returns the request's `Host`, if the request may be served.
    pub(crate) fn check<'a>(
        &self,
        method: &Method,
        headers: &'a HeaderMap,
        is_encrypted: bool,
    ) -> Result<&'a str, Failure> {
        let host = self.host(headers)?;
        if !is_own_origin(headers, host, is_encrypted) || !is_own_site(method, headers) {
            let what = "the console refuses requests from other web sites";
            return Err(Failure::request(StatusCode::FORBIDDEN, what)
                .hint("Open its address in the browser. A proxy must pass the header Host on."));
        }
        Ok(host)
    }

    fn host<'a>(&self, headers: &'a HeaderMap) -> Result<&'a str, Failure> {
        let found = single(headers, HOST.as_str()).and_then(|host| Some((host, without_port(host)?)));
        let Some((host, name)) = found else {
            let what = "the request needs one header Host, as NAME or NAME:PORT";
            return Err(Failure::request(StatusCode::BAD_REQUEST, what));
        };
        let is_known = is_address(name)
            || name.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().any(|known| covers(known, name));
        if is_known {
            return Ok(host);
        }
        let hint = match self.is_configurable {
            true => format!(
                "Use its IP address, or add console_hosts = [\"{name}\"] to the node's section of the configuration."
            ),
            false => "Use its IP address, or localhost.".to_owned(),
        };
        let what = format!("the console does not know the host name {name}");
        Err(Failure::request(StatusCode::FORBIDDEN, what).hint(hint))
    }
}

/// Refuses a body that a form of another site could send.
pub(crate) fn require_json(headers: &HeaderMap) -> Result<(), Failure> {
    let media_type = single(headers, CONTENT_TYPE.as_str()).and_then(|text| text.split(';').next());
    if media_type.is_some_and(|text| text.trim().eq_ignore_ascii_case("application/json")) {
        return Ok(());
    }
    let what = "the request needs the header Content-Type: application/json";
    Err(Failure::request(StatusCode::UNSUPPORTED_MEDIA_TYPE, what))
}

/// The value of a header that occurs exactly once.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut all = headers.get_all(name).iter();
    let first = all.next()?.to_str().ok()?;
    all.next().is_none().then_some(first)
}

/// The name or address in a `Host`. `None` if it is malformed.
fn without_port(host: &str) -> Option<&str> {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    (is_name(name) || is_address(name)).then_some(name)
}

fn is_address(name: &str) -> bool {
    match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => name.parse::<Ipv4Addr>().is_ok(),
    }
}

fn covers(known: &str, name: &str) -> bool {
    match (known.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => known.eq_ignore_ascii_case(name),
    }
}

/// Programs other than browsers send no `Origin`. A proxy may have ended the encryption.
fn is_own_origin(headers: &HeaderMap, host: &str, is_encrypted: bool) -> bool {
    if !headers.contains_key(ORIGIN) {
        return true;
    }
    match single(headers, ORIGIN.as_str()).and_then(|origin| origin.split_once("://")) {
        Some(("https", origin)) => origin.eq_ignore_ascii_case(host),
        Some(("http", origin)) => !is_encrypted && origin.eq_ignore_ascii_case(host),
        _ => false,
    }
}

/// Another port of the same machine counts as `same-site`. Other sites may only link to a page.
fn is_own_site(method: &Method, headers: &HeaderMap) -> bool {
    const SITE: &str = "sec-fetch-site";
    let is_link = *method == Method::GET
        && single(headers, "sec-fetch-mode") == Some("navigate")
        && single(headers, "sec-fetch-dest") == Some("document");
    is_link || !headers.contains_key(SITE) || matches!(single(headers, SITE), Some("same-origin" | "none"))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for &(name, value) in lines {
            headers.append(name, HeaderValue::from_static(value));
        }
        headers
    }

    fn guard() -> Guard {
        Guard {
            hosts: vec!["db.example".to_owned(), "*.nodes.example".to_owned()],
            is_configurable: true,
        }
    }

    fn is_served(method: &Method, lines: &[(&'static str, &'static str)], is_encrypted: bool) -> bool {
        guard().check(method, &headers(lines), is_encrypted).is_ok()
    }

    #[test]
    fn only_addresses_and_known_names_are_served() {
        for host in [
            "localhost",
            "LocalHost:7480",
            "127.0.0.1:7480",
            "[::1]",
            "[::1]:7480",
            "db.example.:1",
            "a.nodes.example",
        ] {
            assert!(is_served(&Method::GET, &[("host", host)], false), "{host}");
        }
        for host in [
            "",
            "other.example",
            "localhost.other.example",
            "127.0.0.1.other.example",
            "xdb.example",
            "nodes.example",
            ".nodes.example",
            "a.b.nodes.example",
            "other.example/.nodes.example",
            "other.example@localhost",
            "localhost:1@other.example",
            "localhost:99999",
            "[other.example]",
            "::1",
        ] {
            assert!(!is_served(&Method::GET, &[("host", host)], false), "{host}");
        }
        assert!(!is_served(&Method::GET, &[], false));
        assert!(!is_served(&Method::GET, &[("host", "localhost"); 2], false));
    }

    #[test]
    fn the_refusal_of_a_name_says_how_to_add_it() {
        let request = headers(&[("host", "other.example:7480")]);
        let hint = guard().check(&Method::GET, &request, false).unwrap_err().hint;
        assert!(hint.unwrap().contains(r#"console_hosts = ["other.example"]"#));
    }

    #[test]
    fn only_the_own_origin_is_served() {
        let is_own = |origin, is_encrypted| {
            let lines = [("host", "localhost:7480"), ("origin", origin)];
            is_served(&Method::POST, &lines, is_encrypted)
        };
        assert!(is_own("http://localhost:7480", false));
        assert!(is_own("https://localhost:7480", true));
        assert!(!is_own("http://localhost:7480", true));
        for origin in [
            "null",
            "",
            "http://localhost",
            "http://localhost:8080",
            "http://127.0.0.1:7480",
            "http://localhost:7480.other.example",
            "file://localhost:7480",
        ] {
            assert!(!is_own(origin, false), "{origin}");
        }
    }

    #[test]
    fn other_sites_may_only_link_to_it() {
        let is_allowed = |method: &Method, site, destination| {
            let lines = [
                ("host", "localhost"),
                ("sec-fetch-site", site),
                ("sec-fetch-mode", "navigate"),
                ("sec-fetch-dest", destination),
            ];
            is_served(method, &lines, false)
        };
        assert!(is_allowed(&Method::POST, "same-origin", "empty"));
        for site in ["cross-site", "same-site"] {
            assert!(is_allowed(&Method::GET, site, "document"));
            assert!(!is_allowed(&Method::GET, site, "iframe"));
            assert!(!is_allowed(&Method::POST, site, "document"));
        }
    }

    #[test]
    fn only_json_is_taken() {
        let is_taken = |text| require_json(&headers(&[("content-type", text)])).is_ok();
        assert!(is_taken("application/json") && is_taken("Application/JSON ; charset=utf-8"));
        assert!(!is_taken("text/plain; application/json") && !is_taken("application/x-www-form-urlencoded"));
        assert!(require_json(&HeaderMap::new()).is_err());
    }

    #[test]
    fn configured_names_have_neither_scheme_nor_port() {
        assert!(is_host_name("db.example") && is_host_name("*.example"));
        for text in ["", "*", "db.example:7480", "https://db.example", "a.*.example"] {
            assert!(!is_host_name(text), "{text}");
        }
    }
}
