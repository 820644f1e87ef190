//! Uses a cluster with tokio-postgres: driver URL
#![forbid(unsafe_code)]

use std::error::Error;

use chrono::{DateTime, NaiveDate, Utc};
use futures::{SinkExt, TryStreamExt, pin_mut};
use tokio_postgres::types::{FromSql, Kind, ToSql, Type};
use tokio_postgres::{Client, IsolationLevel, NoTls, binary_copy::BinaryCopyInWriter, error::SqlState};
use uuid::Uuid;

/// The driver asks the catalogue about types that it does not know: here an enum and its arrays.
async fn use_types(client: &Client) -> Result<(), Box<dyn Error>> {
    let create = "CREATE SCHEMA driver; CREATE TYPE driver.mood AS ENUM ('sad', 'ok');
        CREATE TABLE driver.person (id int PRIMARY KEY, mood driver.mood, moods driver.mood[],
            born date, seen timestamptz, token uuid, settings jsonb, tags text[], ratio float8)";
    client.batch_execute(create).await?;
    let insert = client
        .prepare("INSERT INTO driver.person VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)")
        .await?;
    let mood = &insert.params()[1];
    assert_eq!((mood.schema(), mood.name()), ("driver", "mood"));
    assert_eq!(mood.kind(), &Kind::Enum(vec!["sad".to_owned(), "ok".to_owned()]));
    assert!(matches!(insert.params()[2].kind(), Kind::Array(element) if element == mood));
    let born = NaiveDate::from_ymd_opt(1970, 1, 31);
    let seen: DateTime<Utc> = "2030-01-01T12:00:00Z".parse()?;
    let (token, settings) = (Uuid::new_v4(), serde_json::json!([1, {"a": null}]));
    let tags = vec![Some("a"), None];
    let values: [&(dyn ToSql + Sync); 9] =
        [&1, &Mood("ok".to_owned()), &vec![Mood("sad".to_owned())], &born, &seen, &token, &settings, &tags, &0.1];
    assert_eq!(client.execute(&insert, &values).await?, 1);
    let row = client.query_one("SELECT * FROM driver.person WHERE mood = $1", &values[1..2]).await?;
    assert_eq!(row.get::<_, Vec<Mood>>("moods")[0].0, "sad");
    assert_eq!(row.get::<_, Option<NaiveDate>>("born"), born);
    assert_eq!((row.get::<_, DateTime<Utc>>("seen"), row.get::<_, Uuid>("token")), (seen, token));
    assert_eq!(row.get::<_, serde_json::Value>("settings"), settings);
    assert_eq!(row.get::<_, Vec<Option<&str>>>("tags"), tags);
    Ok(())
}

#[derive(Clone, Debug)]
struct Mood(String);

impl ToSql for Mood {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut tokio_postgres::types::private::BytesMut,
    ) -> Result<tokio_postgres::types::IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(tokio_postgres::types::IsNull::No)
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Enum(_))
    }

    tokio_postgres::types::to_sql_checked!();
}

impl<'a> FromSql<'a> for Mood {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(std::str::from_utf8(raw)?.to_owned()))
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Enum(_))
    }
}

async fn use_copy(client: &mut Client) -> Result<(), Box<dyn Error>> {
    client.batch_execute("CREATE TABLE driver.line (n int, t text)").await?;
    let sink = client.copy_in("COPY driver.line FROM STDIN BINARY").await?;
    let writer = BinaryCopyInWriter::new(sink, &[Type::INT4, Type::TEXT]);
    pin_mut!(writer);
    for n in 0..500_i32 {
        writer.as_mut().write(&[&n, &(n % 7 > 0).then(|| format!("line {n}"))]).await?;
    }
    assert_eq!(writer.finish().await?, 500);
    let sink = client.copy_in("COPY driver.line FROM STDIN").await?;
    pin_mut!(sink);
    sink.send(bytes(b"500\tlast\n")).await?;
    assert_eq!(sink.finish().await?, 1);

    let transaction = client
        .build_transaction()
        .isolation_level(IsolationLevel::Serializable)
        .read_only(true)
        .start()
        .await?;
    let portal = transaction.bind("SELECT n FROM driver.line ORDER BY n", &[]).await?;
    assert_eq!(transaction.query_portal(&portal, 200).await?.len(), 200);
    assert_eq!(transaction.query_portal(&portal, 0).await?[0].get::<_, i32>(0), 200);
    let out: Vec<_> = transaction.copy_out("COPY driver.line TO STDOUT CSV").await?.try_collect().await?;
    assert_eq!(out.concat().iter().filter(|byte| **byte == b'\n').count(), 501);
    transaction.commit().await?;
    Ok(())
}

fn bytes(text: &'static [u8]) -> std::io::Cursor<&'static [u8]> {
    std::io::Cursor::new(text)
}

async fn use_pipeline(client: &Client) -> Result<(), Box<dyn Error>> {
    // Pipelining: all are sent before the first answer arrives.
    let query = async |n: i32| client.query_one("SELECT t FROM driver.line WHERE n = $1", &[&n]).await;
    let found = futures::future::try_join_all((1..6).map(query)).await?;
    assert_eq!(found[4].get::<_, &str>(0), "line 5");
    let slow = client.cancel_token();
    let (result, _) = tokio::join!(client.execute("SELECT pg_sleep(30)", &[]), async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        slow.cancel_query(NoTls).await
    });
    let error = result.expect_err("the query was not cancelled");
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).ok_or("which server?")?;
    let (mut client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    use_types(&client).await?;
    use_copy(&mut client).await?;
    use_pipeline(&client).await?;
    println!("tokio-postgres: types, COPY, portals, pipelining, cancelling");
    Ok(())
}
