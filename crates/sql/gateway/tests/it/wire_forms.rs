//! Parts of answers that a script cannot show: binary values, and the context of errors.

use std::error::Error;
use std::pin::pin;

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::types::{FromSql, Type};

use crate::nodes::Nodes;

/// A value in the binary format.
struct Raw(Vec<u8>);

impl FromSql<'_> for Raw {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(raw.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

#[tokio::test]
async fn the_binary_form_of_a_regclass_is_its_oid() {
    let nodes = Nodes::open().await;
    let query = "SELECT 'pg_class'::regclass, '{int4,NULL}'::regtype[]";
    let row = nodes.a.query_one(query, &[]).await.unwrap();
    assert_eq!(row.get::<_, Raw>(0).0, 1259_u32.to_be_bytes());
    let elements: Vec<Option<Raw>> = row.get(1);
    let elements = Vec::from_iter(elements.into_iter().map(|element| element.map(|raw| raw.0)));
    assert_eq!(elements, [Some(23_u32.to_be_bytes().to_vec()), None]);
    nodes
        .run(&format!("a: {query} => pg_class|{{integer,NULL}}"))
        .await;
}

#[tokio::test]
async fn the_context_of_an_error_says_where_copy_has_found_it() {
    let nodes = Nodes::open().await;
    nodes.run("a: CREATE TABLE t (a int, b int)").await;
    for (data, context) in [
        ("1\t2\n3\tx\n", "COPY t, line 2, column b: \"x\""),
        ("1\n", "COPY t, line 1: \"1\""),
    ] {
        let mut sink = pin!(nodes.a.copy_in::<_, Bytes>("COPY t FROM STDIN").await.unwrap());
        sink.send(Bytes::from(data)).await.unwrap();
        let error = sink.finish().await.unwrap_err();
        assert_eq!(error.as_db_error().unwrap().where_(), Some(context));
    }
}
