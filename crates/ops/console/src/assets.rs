//! The files of the pages. They are part of the program, and served as they are written.

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../assets/", $name)))),*]
    };
}

/// The names and texts of all files in `assets`.
const FILES: &[(&str, &str)] = files! {
    "api.js" "chart.js" "console.css" "contention.js" "databases.js" "dom.js" "format.js"
    "icon.svg" "index.html" "jobs.js" "login.js" "main.js" "monitor.js" "overview.js" "poll.js"
    "queries.js" "ranges.js" "rates.js" "regions.js" "replication.js" "sessions.js" "sql.js"
    "statements.js" "table.js" "tables.js" "theme.js" "waterfall.js" "widgets.js"
};

/// The media type and the text of the file at this path.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let name = match path.strip_prefix('/')? {
        "" => "index.html",
        name => name,
    };
    let media_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    let &(_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    Some((media_type, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_served() {
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/assets")).unwrap() {
            let path = format!("/{}", entry.unwrap().file_name().display());
            assert!(
                path.starts_with("/.") || find(&path).is_some(),
                "add {path} to FILES"
            );
        }
        assert_eq!(find("/"), find("/index.html"));
    }
}
