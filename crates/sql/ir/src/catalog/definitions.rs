//! The versions of the SQL that descriptors hold: views, defaults, checks, generated columns, index
//! expressions and predicates.
//!
//! The version is a comment in the text, not a field beside it. A node of an earlier release skips
//! the comment when it reads the text, keeps it when it copies the text, and loses it just when it
//! prints the text in its own way. A field would be dropped with any change of the descriptor.

/// Begins a definition of version 2. Those of version 1 have no mark.
pub const DEFINITION_MARK: &str = "/*2*/";

/// Whether a definition has the grammar and the laxer rules of version 1.
pub fn is_legacy_definition(text: &str) -> bool {
    !text.starts_with(DEFINITION_MARK)
}

/// The SQL of a definition without its version, for messages.
pub fn definition_text(text: &str) -> &str {
    text.strip_prefix(DEFINITION_MARK).unwrap_or(text)
}
