//! The files in the directory `sql`, which psql can run too.
//!
//! Only this much of psql's language is understood: a statement ends with `;` or `\gexec` at the
//! end of a line, and `:rows` and `:warehouses` are variables. Lines that begin with a backslash
//! give them defaults for psql, and are skipped.

/// A file of statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The name of the file.
    pub name: &'static str,
    pub(super) text: &'static str,
}

/// The [`Script`] in a file of the directory `sql`.
macro_rules! script {
    ($name:literal) => {
        Script {
            name: $name,
            text: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/sql/", $name)),
        }
    };
}
pub(super) use script;

/// The values of the variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variables {
    /// The size of the tables. Each file says what it counts.
    pub rows: i32,
    /// The warehouses of TPC-C.
    pub warehouses: i32,
}

/// A statement of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// It runs as it is.
    Plain(String),
    /// `\gexec`: a query that returns the statements to run.
    Generator(String),
}

/// The statements between two empty lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The comment in its first line, if there is one.
    pub name: &'static str,
    /// At least one statement.
    pub steps: Vec<Step>,
}

impl Script {
    /// Its statements, with the values in place of the variables.
    pub fn blocks(self, variables: Variables) -> Vec<Block> {
        let blocks = self.text.split("\n\n").map(|text| block(text, variables));
        blocks.filter(|block| !block.steps.is_empty()).collect()
    }
}

fn block(text: &'static str, variables: Variables) -> Block {
    let name = text.lines().next().and_then(|line| line.strip_prefix("-- "));
    let (mut steps, mut statement) = (Vec::new(), String::new());
    for line in text.lines() {
        if line.starts_with("--") || line.starts_with('\\') {
            continue;
        }
        let line = line.replace(":rows", &variables.rows.to_string());
        statement.push_str(&line.replace(":warehouses", &variables.warehouses.to_string()));
        if let Some(plain) = statement.strip_suffix(';') {
            steps.push(Step::Plain(plain.to_owned()));
            statement.clear();
        } else if let Some(generator) = statement.strip_suffix(" \\gexec") {
            steps.push(Step::Generator(generator.to_owned()));
            statement.clear();
        } else {
            statement.push('\n');
        }
    }
    assert!(statement.is_empty(), "a statement has no end: {statement}");
    Block {
        name: name.unwrap_or_default(),
        steps,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_divided_into_named_blocks_of_statements() {
        let text = "-- A file.\n\\set rows 1\n\n-- first\nbegin;\nselect :rows,\n:warehouses::int;\n\nselect 'x' \\gexec\n";
        let variables = Variables {
            rows: 7,
            warehouses: 2,
        };
        let blocks = Script { name: "", text }.blocks(variables);
        let plain = |text: &str| Step::Plain(text.to_owned());
        let names: Vec<_> = blocks.iter().map(|block| block.name).collect();
        assert_eq!(names, ["first", ""]);
        assert_eq!(blocks[0].steps, [plain("begin"), plain("select 7,\n2::int")]);
        assert_eq!(blocks[1].steps, [Step::Generator("select 'x'".to_owned())]);
    }
}
