//! The text of nodes, as PostgreSQL returns it.

use std::collections::BTreeSet;

use super::tree::{Kind, NodeId, Tree};
use crate::args::grow;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, SqlResult};

/// Which characters of a text become references.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Escape {
    Nothing,
    /// A value of SQL, or a text node by itself.
    Value,
    /// The text within a printed element.
    Text,
    Attribute,
    /// An attribute in a whole document. That declares UTF-8, so it need not keep to ASCII.
    Utf8Attribute,
}

impl Escape {
    pub(super) fn write(self, text: &str, context: &Context, out: &mut String) -> SqlResult<()> {
        let mut memory = context.memory.scratch();
        for (count, c) in text.chars().enumerate() {
            if count % 256 == 0 {
                grow(&mut memory, out.len())?;
            }
            match (self, c) {
                (Self::Nothing, _) => out.push(c),
                (_, '<') => out.push_str("&lt;"),
                (_, '>') => out.push_str("&gt;"),
                (_, '&') => out.push_str("&amp;"),
                (Self::Value, '\r') => out.push_str("&#x0d;"),
                (_, '\r') => out.push_str("&#13;"),
                (Self::Attribute | Self::Utf8Attribute, '"') => out.push_str("&quot;"),
                (Self::Attribute | Self::Utf8Attribute, '\n') => out.push_str("&#10;"),
                (Self::Attribute | Self::Utf8Attribute, '\t') => out.push_str("&#9;"),
                // In SQL_ASCII such a character stands for a byte, which has no reference.
                (Self::Attribute, '\u{80}'..) if !context.client_encoding.is_unconverted() => {
                    out.push_str(&format!("&#x{:X};", u32::from(c)))
                }
                _ => out.push(c),
            }
        }
        Ok(())
    }
}

/// A node as a value of type `xml`. That of an attribute is its value.
pub(super) fn node(tree: &Tree<'_>, id: NodeId, context: &Context) -> SqlResult<String> {
    let mut printer = Printer {
        tree,
        context,
        attributes: match tree[id].kind {
            Kind::Root => Escape::Utf8Attribute,
            _ => Escape::Attribute,
        },
        out: String::new(),
    };
    match tree[id].kind {
        Kind::Text | Kind::Attribute => Escape::Value.write(&tree[id].value, context, &mut printer.out)?,
        _ => printer.node(id, &inherited_namespaces(tree, id))?,
    }
    Ok(printer.out)
}

/// The declarations outside a subtree that its names use, in the order of their first use.
fn inherited_namespaces(tree: &Tree<'_>, id: NodeId) -> Vec<NodeId> {
    let mut seen = BTreeSet::new();
    let used = (id..tree[id].end)
        .paced()
        .filter_map(|inner| tree[inner].namespace);
    used.filter(|declaration| *declaration < id && seen.insert(*declaration))
        .collect()
}

struct Printer<'a> {
    tree: &'a Tree<'a>,
    context: &'a Context,
    attributes: Escape,
    out: String,
}

impl Printer<'_> {
    fn node(&mut self, id: NodeId, inherited: &[NodeId]) -> SqlResult<()> {
        let tree = self.tree;
        let (name, value) = (&*tree[id].name, tree[id].value.as_str());
        match tree[id].kind {
            Kind::Root => {
                self.out.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
                self.out.extend([value, if value.is_empty() { "" } else { "\n" }]);
                for child in tree.children(id) {
                    self.node(child, &[])?;
                    self.out.push('\n');
                }
            }
            Kind::Element => with_stack(|| self.element(id, inherited))?,
            Kind::Namespace if name.is_empty() => self.attribute(["xmlns", name], value)?,
            Kind::Namespace => self.attribute(["xmlns:", name], value)?,
            Kind::Attribute => self.attribute(["", name], value)?,
            Kind::Text => Escape::Text.write(value, self.context, &mut self.out)?,
            // Sections that were joined may have the end mark between them.
            Kind::Section => self
                .out
                .extend(["<![CDATA[", &value.replace("]]>", "]]]]><![CDATA[>"), "]]>"]),
            Kind::Comment => self.out.extend(["<!--", value, "-->"]),
            Kind::Instruction => {
                self.out
                    .extend(["<?", name, if value.is_empty() { "" } else { " " }, value, "?>"])
            }
        }
        Ok(())
    }

    fn attribute(&mut self, name: [&str; 2], value: &str) -> SqlResult<()> {
        self.out.extend([" ", name[0], name[1], "=\""]);
        self.attributes.write(value, self.context, &mut self.out)?;
        self.out.push('"');
        Ok(())
    }

    fn element(&mut self, id: NodeId, inherited: &[NodeId]) -> SqlResult<()> {
        let tree = self.tree;
        let own = |kind| tree.properties(id).filter(move |inner| tree[*inner].kind == kind);
        self.out.extend(["<", &tree[id].name]);
        for property in own(Kind::Namespace)
            .chain(inherited.iter().copied())
            .chain(own(Kind::Attribute))
        {
            self.node(property, &[])?;
        }
        if tree.children(id).next().is_none() {
            self.out.push_str("/>");
            return Ok(());
        }
        self.out.push('>');
        for child in tree.children(id).paced() {
            self.node(child, &[])?;
        }
        self.out.extend(["</", &tree[id].name, ">"]);
        Ok(())
    }
}
