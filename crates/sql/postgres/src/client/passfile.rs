//! libpq's password file, whose lines are `host:port:database:user:password`.

use std::os::unix::fs::PermissionsExt;

use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_types::SqlResult;

use super::environment::SOCKET_DIRECTORIES;
use super::refused;

/// The password that the `passfile` of one host has for it.
pub(super) fn password(to: &Conninfo) -> SqlResult<Option<String>> {
    let Some(file) = to.get("passfile") else {
        return Ok(None);
    };
    let unreadable = |error| refused(format!("the password file {file} cannot be read: {error}"));
    let metadata = std::fs::metadata(file).map_err(unreadable)?;
    if !metadata.is_file() || metadata.permissions().mode() & 0o077 != 0 {
        let what =
            format!("the password file {file} must be a plain file to which only its owner has access");
        return Err(refused(what).hint(format!("Run: chmod 600 {file}")));
    }
    let text = std::fs::read(file).map_err(unreadable)?;
    let text = String::from_utf8_lossy(&text);
    let host = to.get("host").or(to.get("hostaddr")).unwrap_or_default();
    let user = to.get("user").unwrap_or_default();
    let port = to.port().to_string();
    let find = |host: &str| {
        let wanted = [host, &port, to.get("dbname").unwrap_or(user), user];
        text.lines().find_map(|line| password_in(line, wanted))
    };
    let local = SOCKET_DIRECTORIES.contains(&host).then_some("localhost");
    Ok(local.and_then(find).or_else(|| find(host)))
}

fn password_in(mut line: &str, wanted: [&str; 4]) -> Option<String> {
    for value in wanted {
        let (found, rest) = field(line);
        if found != value && !line.starts_with("*:") {
            return None;
        }
        line = rest?;
    }
    Some(field(line).0)
}

/// The first field without its escapes, and what follows its colon.
fn field(line: &str) -> (String, Option<&str>) {
    let mut value = String::new();
    let mut chars = line.chars();
    while let Some(next) = chars.next() {
        match next {
            ':' => return (value, Some(chars.as_str())),
            '\\' => value.push(chars.next().unwrap_or('\\')),
            _ => value.push(next),
        }
    }
    (value, None)
}
