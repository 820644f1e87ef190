//! Shows a session the statements that have arrived behind the one that it runs next.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use meridian_sql_types::session::{Given, Invocation, Prepared, Statement, Upcoming};
use meridian_sql_types::{Context, SqlResult};

use crate::values::parameters;
use crate::wire::request::{self, Request};

/// So much of the input is copied.
const MAX_BYTES: usize = 32 << 10;

/// The statements of a simple query, from a position on.
pub(super) struct RestOfQuery {
    pub(super) statements: Arc<[Arc<Statement>]>,
    pub(super) position: usize,
}

impl Upcoming for RestOfQuery {
    fn read(
        &mut self,
        describe: &dyn Fn(Given<'_>) -> SqlResult<Arc<Prepared>>,
        _context: &Context,
    ) -> SqlResult<Option<Invocation>> {
        let Some(statement) = self.statements.get(self.position) else {
            return Ok(None);
        };
        self.position += 1;
        Ok(Some((describe(Given::Parsed(statement))?, Vec::new())))
    }
}

/// The messages of the extended protocol up to Sync.
pub(super) struct RestOfPipeline {
    input: BytesMut,
    /// The unnamed statement, and those that the messages have prepared so far.
    statements: BTreeMap<String, Arc<Prepared>>,
}

impl RestOfPipeline {
    /// `None`: no further Execute has arrived before Sync.
    pub(super) fn new(input: &[u8], unnamed: Option<Arc<Prepared>>) -> Option<Self> {
        let input = input.get(..MAX_BYTES).unwrap_or(input);
        let mut rest = input;
        while b"PBDCH".contains(rest.first()?) {
            rest = rest.get(request::next_length(rest)?..)?;
        }
        rest.starts_with(b"E").then(|| Self {
            input: BytesMut::from(input),
            statements: BTreeMap::from_iter(unnamed.map(|prepared| (String::new(), prepared))),
        })
    }
}

impl Upcoming for RestOfPipeline {
    fn read(
        &mut self,
        describe: &dyn Fn(Given<'_>) -> SqlResult<Arc<Prepared>>,
        context: &Context,
    ) -> SqlResult<Option<Invocation>> {
        let mut bound: Option<(String, Invocation)> = None;
        loop {
            match request::next(&mut self.input, context.client_encoding)? {
                Some(Request::Parse { name, text, types }) => {
                    self.statements
                        .insert(name, describe(Given::Text(&text, &types))?);
                }
                Some(Request::Bind(bind)) => {
                    let prepared = match self.statements.get(&bind.statement) {
                        Some(prepared) => prepared.clone(),
                        None => describe(Given::Name(&bind.statement))?,
                    };
                    let values = parameters(&bind, &prepared, context)?;
                    bound = Some((bind.portal, (prepared, values)));
                }
                Some(Request::Execute { portal, .. }) => {
                    let executed = bound.filter(|(name, _)| *name == portal);
                    return Ok(executed.map(|(_, invocation)| invocation));
                }
                Some(Request::Describe(_) | Request::Close(_) | Request::Flush) => {}
                _ => return Ok(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(text: &str) -> Arc<Prepared> {
        Arc::new(Prepared {
            statement: Arc::new(Statement::empty(text)),
            parameters: Vec::new(),
            columns: None,
        })
    }

    /// The texts that these messages execute. Each is its type, followed by its body.
    fn upcoming(messages: &[&str]) -> Vec<String> {
        let mut input = Vec::new();
        for message in messages {
            let (kind, body) = message.as_bytes().split_at(1);
            input.extend_from_slice(kind);
            input.extend_from_slice(&u32::try_from(body.len() + 4).unwrap().to_be_bytes());
            input.extend_from_slice(body);
        }
        let describe = |given: Given<'_>| -> SqlResult<Arc<Prepared>> {
            match given {
                Given::Text(text, _) | Given::Name(text) => Ok(prepared(text)),
                Given::Parsed(_) => panic!("a pipeline has no parsed statement"),
            }
        };
        let mut rest = RestOfPipeline::new(&input, Some(prepared("old")));
        std::iter::from_fn(|| rest.as_mut()?.read(&describe, &Context::default()).unwrap())
            .map(|(prepared, _)| prepared.statement.text.to_string())
            .collect()
    }

    #[test]
    fn a_pipeline_is_read_as_far_as_its_statements_are_certain() {
        let (bind, execute) = ("B\0\0\0\0\0\0\0\0", "E\0\0\0\0\0");
        let (parse, bind_named) = ("P\0new\0\0\0", "B\0named\0\0\0\0\0\0\0");
        let all = [bind, execute, parse, bind, "DP\0", execute, bind_named, execute];
        assert_eq!(upcoming(&all), ["old", "new", "named"]);
        assert_eq!(upcoming(&[bind, execute, "S", bind, execute]), ["old"]);
        assert_eq!(upcoming(&[bind, execute, execute]), ["old"]);
        assert!(upcoming(&[bind, "Eother\0\0\0\0\0"]).is_empty());
        assert!(upcoming(&[parse, bind]).is_empty());
    }
}
