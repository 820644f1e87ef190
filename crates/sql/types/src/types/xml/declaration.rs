//! The declaration with which a value may begin: `<?xml version="1.0"?>`.

use std::fmt;

use super::scanner::Scanner;
use crate::scan::Scan;

const USUAL_VERSION: &str = "1.0";

/// What a declaration says. It is shown without its encoding, and only if it says anything unusual.
#[derive(Clone, Copy, Debug, Default)]
pub struct Declaration<'a> {
    /// The version of XML.
    pub version: Option<&'a str>,
    /// The name of an encoding.
    pub encoding: Option<&'a str>,
    /// `standalone`
    pub is_standalone: Option<bool>,
}

impl<'a> Declaration<'a> {
    /// The declaration of a text, and what follows it. A malformed one is part of the rest.
    pub fn split(text: &'a str) -> (Self, &'a str) {
        Self::read(text).unwrap_or((Self::default(), text))
    }

    fn read(text: &'a str) -> Option<(Self, &'a str)> {
        let mut scanner = Scanner(text.strip_prefix("<?xml")?);
        let mut next = scanner.attribute();
        let mut take = |wanted: &str| {
            let (_, value) = next.filter(|(name, _)| *name == wanted)?;
            next = scanner.attribute();
            Some(value)
        };
        let declaration = Self {
            version: Some(take("version")?),
            encoding: take("encoding"),
            is_standalone: match take("standalone") {
                None => None,
                Some(word @ ("yes" | "no")) => Some(word == "yes"),
                Some(_) => return None,
            },
        };
        scanner.spaces();
        (next.is_none() && scanner.0.eat("?>")).then_some((declaration, scanner.0))
    }
}

impl fmt::Display for Declaration<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.version.unwrap_or(USUAL_VERSION);
        let standalone = match self.is_standalone {
            None if version == USUAL_VERSION => return Ok(()),
            None => "",
            Some(true) => " standalone=\"yes\"",
            Some(false) => " standalone=\"no\"",
        };
        write!(f, "<?xml version=\"{version}\"{standalone}?>")
    }
}
