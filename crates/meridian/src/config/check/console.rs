//! Checks where the nodes serve the web console.

use meridian_console::is_host_name;

use super::{Checker, own_address_problem};
use crate::config::{NodeSection, Role};

pub(super) fn check(checker: &mut Checker<'_>) {
    let file = checker.file;
    for (index, node) in file.nodes.iter().enumerate() {
        if let Some(what) = address_problem(node) {
            checker.node_problem(true, index, &["console"], what);
        }
        if let Some(what) = hosts_problem(node) {
            checker.node_problem(true, index, &["console_hosts"], what);
        }
    }
    checker.shared_ports("console", |node| node.console.clone());
}

fn address_problem(node: &NodeSection) -> Option<String> {
    let console = node.console.as_deref()?;
    if !node.has(Role::Sql) {
        return Some(
            "needs the role sql: add it to roles, or move the console to a node that has it".to_owned(),
        );
    }
    own_address_problem(node, console).or_else(|| {
        let others = [("postgres", &node.postgres), ("metrics", &node.metrics)];
        let (name, _) = others
            .into_iter()
            .find(|(_, other)| other.as_deref().is_some_and(|other| overlaps(console, other)))?;
        Some(format!("is the node's address for {name}: choose another port"))
    })
}

/// Whether a process cannot listen at both addresses.
fn overlaps(one: &str, other: &str) -> bool {
    let (Some((one, port)), Some((other, other_port))) = (one.rsplit_once(':'), other.rsplit_once(':'))
    else {
        return false;
    };
    let is_everywhere = |host: &str| matches!(host, "0.0.0.0" | "[::]");
    port == other_port && (one == other || is_everywhere(one) || is_everywhere(other))
}

fn hosts_problem(node: &NodeSection) -> Option<String> {
    if node.console.is_none() && !node.console_hosts.is_empty() {
        return Some(
            "has no effect without an address: add, for example, console = \"0.0.0.0:7480\"".to_owned(),
        );
    }
    let wrong = node.console_hosts.iter().find(|name| !is_host_name(name))?;
    Some(format!(
        "{wrong:?} is not a host name: write db.example.com or *.example.com, without scheme and port"
    ))
}

#[cfg(test)]
mod tests {
    use crate::config::File;
    use crate::config::check::check;

    fn problems(lines: &str) -> Vec<String> {
        let text = format!("[cluster]\n[[node]]\nname = 'n'\naddress = 'h:7400'\n{lines}");
        let all = check(&File::parse(&text).unwrap(), &text).into_iter();
        let own = all.filter(|problem| problem.field.contains("console"));
        own.map(|problem| problem.to_string()).collect()
    }

    #[test]
    fn a_console_needs_sql_a_port_of_its_own_and_plain_names() {
        let sql = "roles = ['sql']\npostgres = '0.0.0.0:5433'\n";
        let good = format!("{sql}console = 'h:7480'\nconsole_hosts = ['db.example', '*.example']");
        assert_eq!(problems(&good), Vec::<String>::new());
        for (lines, expected) in [
            (
                "roles = ['router']\nconsole = 'h:7480'".to_owned(),
                "line 6: error: node \"n\", console: needs",
            ),
            (format!("{sql}console = '7480'"), "has no port"),
            (format!("{sql}console = 'h:7400'"), "the node's own address"),
            (format!("{sql}console = 'h:5433'"), "address for postgres"),
            (format!("{sql}console_hosts = ['h']"), "has no effect"),
            (good.replace("db.example", "https://db"), "is not a host name"),
        ] {
            let found = problems(&lines);
            assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        }
    }
}
