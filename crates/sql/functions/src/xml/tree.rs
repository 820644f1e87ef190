//! A parsed document: its nodes in document order, so that a subtree is a range of them.

use std::borrow::Cow;
use std::ops::{Index, Range};

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::types::xml::{self, Form, Part};
use meridian_sql_types::{Context, SqlError, SqlResult};

/// The position of a node.
pub(super) type NodeId = usize;

pub(super) const ROOT: NodeId = 0;
/// The namespace of the prefix `xml`, which needs no declaration.
pub(super) const XML_NAMESPACE: &str = "http://www.w3.org/XML/1998/namespace";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Root,
    Element,
    /// The declaration of a namespace. Those of an element come right after it.
    Namespace,
    /// The attributes of an element come after its namespaces, and before its children.
    Attribute,
    Text,
    /// A CDATA section.
    Section,
    Comment,
    Instruction,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Kind,
    /// A name with its prefix, the prefix of a namespace, or the target of an instruction.
    pub(super) name: Box<str>,
    /// Its own text. That of the root is the document type declaration.
    pub(super) value: String,
    pub(super) parent: Option<NodeId>,
    /// The sibling before it.
    pub(super) previous: Option<NodeId>,
    /// The first node after its subtree.
    pub(super) end: NodeId,
    /// The declaration of its name's namespace.
    pub(super) namespace: Option<NodeId>,
}

impl Node {
    pub(super) fn is_child(&self) -> bool {
        !matches!(self.kind, Kind::Root | Kind::Namespace | Kind::Attribute)
    }

    pub(super) fn is_text(&self) -> bool {
        matches!(self.kind, Kind::Text | Kind::Section)
    }

    pub(super) fn local_name(&self) -> &str {
        self.name.split_once(':').map_or(&self.name, |(_, local)| local)
    }
}

pub(super) struct Tree<'c> {
    nodes: Vec<Node>,
    memory: Scratch<'c>,
}

impl Index<NodeId> for Tree<'_> {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id]
    }
}

impl<'c> Tree<'c> {
    pub(super) fn parse(text: &str, context: &'c Context) -> SqlResult<Self> {
        let mut builder = Builder {
            tree: Self {
                nodes: Vec::new(),
                memory: context.memory.scratch(),
            },
            parent: None,
            previous: None,
            in_scope: Vec::new(),
        };
        builder.parent = Some(builder.push(Kind::Root, "", "")?);
        xml::read(text, Form::Document, &mut |part| builder.add(part)).map_err(|error| match error.code {
            state::INVALID_XML_DOCUMENT => malformed(error.into_fields().detail.unwrap_or_default()),
            _ => error,
        })?;
        builder.end();
        Ok(builder.tree)
    }

    /// The nodes after this one in its subtree, also attributes and namespaces.
    pub(super) fn within(&self, id: NodeId) -> Range<NodeId> {
        id + 1..self[id].end
    }

    /// The namespaces and attributes of an element.
    pub(super) fn properties(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        self.within(id)
            .paced()
            .take_while(|inner| !self[*inner].is_child())
    }

    pub(super) fn children(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let first = self.within(id).paced().find(|inner| self[*inner].is_child());
        std::iter::successors(first, |child| self.next_sibling(*child))
    }

    pub(super) fn next_sibling(&self, id: NodeId) -> Option<NodeId> {
        let node = &self[id];
        (node.is_child() && node.end < self[node.parent?].end).then_some(node.end)
    }

    /// The node and its ancestors.
    pub(super) fn lineage(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        std::iter::successors(Some(id), |inner| self[*inner].parent)
    }

    /// The URI of a node's namespace; empty if it has none.
    pub(super) fn uri(&self, id: NodeId) -> &str {
        match self[id].namespace {
            Some(declaration) => &self[declaration].value,
            None if self[id].name.starts_with("xml:") => XML_NAMESPACE,
            None => "",
        }
    }

    /// The string-value of XPath.
    pub(super) fn string(&self, id: NodeId) -> Cow<'_, str> {
        if !matches!(self[id].kind, Kind::Root | Kind::Element) {
            tick(8 + self[id].value.len());
            return Cow::Borrowed(&self[id].value);
        }
        let texts = self.nodes[self.within(id)]
            .iter()
            .paced()
            .filter(|node| node.is_text());
        Cow::Owned(
            texts
                .map(|node| node.value.as_str())
                .inspect(|text| tick(text.len()))
                .collect(),
        )
    }
}

fn malformed(detail: String) -> SqlError {
    SqlError::new(state::INVALID_XML_DOCUMENT, "could not parse XML document").detail(detail)
}

/// The prefix that an attribute declares, which is empty for the default namespace.
fn declared_prefix(name: &str) -> Option<&str> {
    if name == "xmlns" {
        Some("")
    } else {
        name.strip_prefix("xmlns:")
    }
}

struct Builder<'c> {
    tree: Tree<'c>,
    /// The innermost open node.
    parent: Option<NodeId>,
    /// Its last child so far.
    previous: Option<NodeId>,
    /// The namespaces that the open elements declare.
    in_scope: Vec<NodeId>,
}

impl Builder<'_> {
    fn add(&mut self, part: Part<'_>) -> SqlResult<()> {
        match part {
            Part::Start(name, attributes) => self.start(name, attributes)?,
            Part::End => self.end(),
            Part::Text(text) => self.text(Kind::Text, text)?,
            Part::Section(text) => self.text(Kind::Section, text)?,
            Part::Comment(text) => self.previous = Some(self.push(Kind::Comment, "", text)?),
            Part::Instruction(target, data) => {
                self.previous = Some(self.push(Kind::Instruction, target, data)?)
            }
            Part::Doctype(text) => self.tree.nodes[ROOT].value.push_str(text),
        }
        Ok(())
    }

    fn push(&mut self, kind: Kind, name: &str, value: &str) -> SqlResult<NodeId> {
        // The list of nodes has spare room, and so have texts that grow.
        self.tree
            .memory
            .add(2 * (size_of::<Node>() + name.len() + value.len()))?;
        let id = self.tree.nodes.len();
        self.tree.nodes.push(Node {
            kind,
            name: name.into(),
            value: value.to_owned(),
            parent: self.parent,
            previous: self.previous,
            end: id + 1,
            namespace: None,
        });
        Ok(id)
    }

    fn text(&mut self, kind: Kind, text: &str) -> SqlResult<()> {
        match self.previous.filter(|previous| self.tree[*previous].kind == kind) {
            Some(previous) => {
                self.tree.memory.add(2 * text.len())?;
                self.tree.nodes[previous].value.push_str(text);
            }
            None => self.previous = Some(self.push(kind, "", text)?),
        }
        Ok(())
    }

    fn start(&mut self, name: &str, attributes: &[(&str, String)]) -> SqlResult<()> {
        let element = self.push(Kind::Element, name, "")?;
        (self.parent, self.previous) = (Some(element), None);
        for (name, uri) in attributes {
            if let Some(prefix) = declared_prefix(name).filter(|prefix| *prefix != "xml") {
                let declaration = self.push(Kind::Namespace, prefix, uri)?;
                self.in_scope.push(declaration);
            }
        }
        self.resolve(element)?;
        for (name, value) in attributes
            .iter()
            .filter(|(name, _)| declared_prefix(name).is_none())
        {
            let attribute = self.push(Kind::Attribute, name, value)?;
            if name.contains(':') {
                self.resolve(attribute)?;
            }
        }
        Ok(())
    }

    /// Finds the namespace of a node's name.
    fn resolve(&mut self, id: NodeId) -> SqlResult<()> {
        let tree = &self.tree;
        let prefix = tree[id].name.split_once(':').map_or("", |(prefix, _)| prefix);
        let found = self
            .in_scope
            .iter()
            .rev()
            .paced()
            .find(|declared| *tree[**declared].name == *prefix);
        let found = found
            .copied()
            .filter(|declared| !tree[*declared].value.is_empty());
        if found.is_none() && !matches!(prefix, "" | "xml") {
            return Err(malformed(format!(
                "The namespace prefix {prefix:.100} is not declared."
            )));
        }
        self.tree.nodes[id].namespace = found;
        Ok(())
    }

    fn end(&mut self) {
        let id = self.parent.unwrap_or(ROOT);
        self.tree.nodes[id].end = self.tree.nodes.len();
        self.in_scope
            .truncate(self.in_scope.partition_point(|declared| *declared < id));
        (self.parent, self.previous) = (self.tree[id].parent, Some(id));
    }
}
