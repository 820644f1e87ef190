//! No SQL ends a process whose memory is limited: a statement gets its answer, 53200 or 53400, and
//! other sessions go on.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::process::{PATIENCE, Process};

/// A node with all roles under `ulimit -d`.
struct Capped {
    process: Process,
    port: u16,
}

impl Capped {
    /// Without spilling.
    async fn start(mib: u64) -> Self {
        Self::spilling(mib, 0).await
    }

    async fn spilling(mib: u64, temp_bytes: u64) -> Self {
        let free = || TcpListener::bind("127.0.0.1:0").unwrap();
        let [address, postgres] = [free(), free()].map(|socket| socket.local_addr().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let config = format!(
            "[cluster]\n\n[[node]]\nname = \"all\"\naddress = \"{address}\"\ndata_dir = \"all\"\n\
             roles = [\"journal\", \"adjudicator\", \"storage\", \"query\", \"router\", \"sql\"]\n\
             postgres = \"{postgres}\"\nclock = {{ source = \"fixed\", bound_us = 50 }}\n\
             settings.sql_temp_bytes = {temp_bytes}\n"
        );
        fs::write(dir.path().join("cluster.toml"), config).unwrap();
        let mut process = Process {
            dir,
            address: address.to_string(),
            child: None,
        };
        assert!(process.command("init").status().unwrap().success());
        let mut serve = Command::new("sh");
        serve.args([
            "-c",
            &format!("ulimit -d {} && exec \"$0\" serve --node all", mib << 10),
        ]);
        serve
            .arg(env!("CARGO_BIN_EXE_meridian"))
            .current_dir(process.dir.path());
        // The stacks of threads count too, and their number would depend on the machine.
        serve
            .env("TOKIO_WORKER_THREADS", "4")
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let log = fs::File::create(process.log()).unwrap();
        process.child = Some(serve.stderr(log).spawn().unwrap());
        let mut server = Self {
            process,
            port: postgres.port(),
        };
        let began = Instant::now();
        loop {
            if let Some(client) = server.try_connect().await
                && client.simple_query("SELECT 1").await.is_ok()
            {
                return server;
            }
            let ended = server.process.child.as_mut().unwrap().try_wait().unwrap();
            let log = fs::read_to_string(server.process.log()).unwrap();
            assert!(
                ended.is_none() && began.elapsed() < 4 * PATIENCE,
                "{ended:?}: {log}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn try_connect(&self) -> Option<Client> {
        let config = format!("host=127.0.0.1 port={} user=me dbname=meridian", self.port);
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.ok()?;
        tokio::spawn(connection);
        Some(client)
    }

    async fn connect(&self) -> Client {
        self.try_connect().await.unwrap()
    }
}

/// The first value of the last row, or the code of the error.
async fn answer(client: &Client, text: &str) -> String {
    let shown: String = text.chars().take(200).collect();
    match client.simple_query(text).await {
        Ok(messages) => {
            let mut values = messages.iter().filter_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.get(0),
                _ => None,
            });
            values.next_back().unwrap_or_default().to_owned()
        }
        Err(error) => {
            let error = error
                .as_db_error()
                .unwrap_or_else(|| panic!("{shown}: {error:?}"));
            assert!(error.hint().is_some(), "{shown}: {error:?}");
            error.code().code().to_owned()
        }
    }
}

/// Rows of 1 MB each, 4 GB in all.
const WIDE: &str = "(SELECT g, repeat('x', 1000000 + g) v FROM generate_series(1, 4000) g OFFSET 0) w";
/// The same as `jsonb`.
const DOCUMENTS: &str = "(SELECT g, doc || to_jsonb(g) v FROM item, generate_series(1, 60000) g OFFSET 0) w";

const TOO_LARGE: &[&str] = &[
    "SELECT count(v) FROM (SELECT v FROM DOCUMENTS ORDER BY -g OFFSET 0) x",
    "SELECT cardinality(array_agg(v)) FROM DOCUMENTS",
    "SELECT jsonb_array_length(jsonb_agg(doc)) FROM item, generate_series(1, 60000)",
    "SELECT count(*) FROM (SELECT g FROM generate_series(1, 4000) g ORDER BY repeat('x', 1000000 + g)) x",
    "SELECT count(DISTINCT v) FROM WIDE",
    "SELECT count(*) FROM (SELECT v FROM WIDE GROUP BY v) x",
    "SELECT count(*) FROM (SELECT DISTINCT v FROM WIDE) x",
    "SELECT count(*) FROM (SELECT v FROM WIDE EXCEPT SELECT 'x') x",
    "SELECT length(string_agg(v, '')) FROM WIDE",
    "SELECT cardinality(array_agg(v ORDER BY g)) FROM WIDE",
    "SELECT count(m) FROM (SELECT max(v) m FROM WIDE GROUP BY g) x",
    "SELECT count(a.v) FROM (SELECT * FROM WIDE) b FULL JOIN (SELECT * FROM WIDE) a ON a.v = b.v",
    "SELECT count(l) FROM (SELECT lag(repeat('x', 1000000 + g)) OVER () l FROM generate_series(1, 4000) g) x",
    "SELECT count(a) FROM (SELECT array_agg(g) OVER (ORDER BY g) a FROM generate_series(1, 20000) g) x",
    "WITH c AS (SELECT * FROM WIDE) SELECT count(*) FROM c, c d",
    "WITH RECURSIVE r (v) AS (SELECT 'x' UNION ALL SELECT v || v FROM r) SELECT count(*) FROM r",
    "SELECT cardinality(ARRAY(SELECT v FROM WIDE))",
    "SELECT 'x' > ALL (SELECT v FROM WIDE)",
    "SELECT length(repeat('x', 1000000000))",
    "SELECT length(lpad('x', 1000000000))",
    "SELECT length(format('%1000000000s', 'x'))",
    "SELECT length(replace(repeat('x', 30000), 'x', repeat('y', 30000)))",
    "SELECT length(regexp_replace(repeat('x', 100000), '.+', repeat('\\&', 9000)))",
    "SELECT cardinality(array_fill(1, ARRAY[20000000]))",
    "SELECT length(array_fill(repeat('x', 100000), ARRAY[9000])::text)",
    "SELECT length(array_to_string(array_fill(1, ARRAY[1000]), repeat('x', 1000000)))",
    "SELECT cardinality(string_to_array(repeat('x', 8000000), NULL))",
    "SELECT jsonb_array_length(('[' || repeat('1,', 5000000) || '1]')::jsonb)",
    "SELECT length(array_fill('x'::text, ARRAY[1000])::char(10000000)[]::text)",
    "INSERT INTO sink SELECT * FROM WIDE WHERE NOT EXISTS (SELECT FROM sink WHERE g < 0)",
    "INSERT INTO sink SELECT g, (SELECT repeat('x', 5000000)) FROM generate_series(1, 1000) g",
    "UPDATE sink SET v = repeat('x', 5000000 + g)",
    "DECLARE held CURSOR WITH HOLD FOR SELECT * FROM WIDE",
    "DECLARE lazy CURSOR FOR SELECT * FROM WIDE; FETCH ALL lazy",
];

fn expanded(text: &str) -> String {
    text.replace("WIDE", WIDE).replace("DOCUMENTS", DOCUMENTS)
}

#[tokio::test]
async fn statements_that_need_too_much_are_refused() {
    let server = Capped::start(768).await;
    let client = server.connect().await;
    let setup = "CREATE TABLE item AS SELECT jsonb_agg(jsonb_build_object('size', g, 'sku', 'a-' || g)) doc
        FROM generate_series(1, 300) g;
        CREATE TABLE sink AS SELECT g, '' v FROM generate_series(1, 1000) g;
        ALTER TABLE sink ALTER v SET STORAGE EXTERNAL";
    assert_eq!(answer(&client, setup).await, "");
    // With most of the budget in use, the statements reach its end sooner.
    let other = server.connect().await;
    let keep = expanded("DECLARE c CURSOR WITH HOLD FOR SELECT * FROM WIDE LIMIT 155");
    assert_eq!(answer(&other, &keep).await, "");
    let generated = [
        format!("SELECT {}v FROM repeat('x', 5000000) v", "v, ".repeat(500)),
        format!(
            "SELECT length(concat({}v)) FROM repeat('x', 5000000) v",
            "v, ".repeat(98)
        ),
        format!("SELECT {}1", "repeat('x', 5000000), ".repeat(500)),
        format!("SELECT length({}'\"'{}::text)", "ROW(".repeat(33), ")".repeat(33)),
        format!("SELECT length('{}')", "x".repeat(60 << 20)),
    ];
    for text in TOO_LARGE.iter().map(|text| expanded(text)).chain(generated) {
        assert_eq!(answer(&client, &text).await, "53200", "{text:.200}");
    }
    assert_eq!(answer(&other, "CLOSE c").await, "");
    // All their memory is free again, and rows that are not kept need none.
    let answered = [
        (
            "SELECT count(v) FROM (SELECT v FROM WIDE WHERE g <= 100 ORDER BY -g OFFSET 0) x",
            "100",
        ),
        ("SELECT count(v) FROM WIDE", "4000"),
        (
            "DECLARE lazy CURSOR FOR SELECT g, v FROM WIDE; MOVE 20 lazy; FETCH lazy",
            "21",
        ),
        (
            "SELECT count(a) FROM (SELECT a FROM array_fill(1, ARRAY[20000]) a, unnest(a) n ORDER BY n OFFSET 0) x",
            "20000",
        ),
    ];
    for (text, expected) in answered {
        assert_eq!(answer(&client, &expanded(text)).await, expected, "{text}");
    }
}

#[tokio::test]
async fn json_that_fills_a_third_of_the_memory_is_expanded_and_changed() {
    let server = Capped::start(1024).await;
    let client = server.connect().await;
    let setup = r#"CREATE TYPE item AS (id int);
        CREATE TABLE j (k int PRIMARY KEY, v jsonb);
        INSERT INTO j SELECT 1, ('[' || repeat('{"id":123456},', n) || '{"id":1}]')::jsonb
        FROM generate_series(699999, 699999) n"#;
    assert_eq!(answer(&client, setup).await, "");
    for text in [
        "SELECT count(*) FROM j, jsonb_array_elements(v)",
        "SELECT count(*) FROM j, json_array_elements(v::json)",
        "SELECT count(id) FROM j, jsonb_to_recordset(v) x (id int)",
        "SELECT count(id) FROM j, jsonb_populate_recordset(NULL::item, v)",
        "UPDATE j SET v = jsonb_set(v, '{0,id}', '700000') WHERE k = 1 RETURNING v -> 0 ->> 'id'",
    ] {
        assert_eq!(answer(&client, text).await, "700000", "{text}");
    }
    // Each call copies an element of about 12 MiB.
    let nested = r#"INSERT INTO j SELECT 2, ('[[' || repeat('{"id":1},', 100000) || '1]]')::jsonb"#;
    assert_eq!(answer(&client, nested).await, "");
    for (count, expected) in [(2, "1"), (100, "53200")] {
        let calls = vec!["jsonb_array_elements(v)"; count].join(", ");
        let text = format!("SELECT count(*) FROM j, ROWS FROM ({calls}) x WHERE k = 2");
        assert_eq!(answer(&client, &text).await, expected);
    }
}

/// Each gives 200000 for an array of so many objects.
const ON_LARGE_JSON: &[&str] = &[
    "SELECT count(*) FROM j, jsonb_path_query(v, '$[*]')",
    "SELECT count(*) FROM j, jsonb_path_query(v, '$[*] ? (@.ok == true).name')",
    "SELECT jsonb_array_length(jsonb_path_query_array(v, '$[*]')) FROM j",
    "SELECT jsonb_path_query_first(v, '$.size()') FROM j",
    "SELECT jsonb_array_length(jsonb_path_query_first(v, '$.**')) FROM j",
    "SELECT count(*) FROM j, jsonb_path_query(v, '$[*].keyvalue() ? (@.key == \"id\").value')",
    "SELECT jsonb_array_length(jsonb_path_query_first(jsonb_build_object('a', v), '$.keyvalue().value')) FROM j",
    "SELECT 200000 FROM j WHERE length(j::text) > 10000000",
    "SELECT 200000 FROM j WHERE jsonb_path_exists(v, '$[*] ? (@.id == 123456)')",
    "SELECT 200000 FROM j WHERE v @? '$[*].name' AND v @@ '$[*].id > 5'",
    "SELECT jsonb_array_length(jsonb_strip_nulls(v)) FROM j",
    "SELECT 200000 FROM j WHERE v @> '[{\"ok\": true}]' AND NOT v ? 'id' AND v >= v -> 0 -> 'id'",
    "SELECT 200000 FROM j WHERE v[1] = jsonb_array_element(v, 2) AND jsonb_typeof(v) = 'array'",
    "SELECT 200000 FROM j WHERE length(jsonb_pretty(v)) > length(v::text)",
    "SELECT 200000 FROM j WHERE length(concat(v, 'x')) = length(v || 'x'::text)",
    "SELECT jsonb_array_length(to_jsonb(v)) FROM j",
    "SELECT jsonb_array_length(to_jsonb(j) -> 'v') FROM j",
    "SELECT json_array_length(row_to_json(j) -> 'v') FROM j",
    "SELECT jsonb_array_length(jsonb_build_object('a', v) -> 'a') FROM j",
    "SELECT json_array_length(json_build_array(v) -> 0) FROM j",
    "SELECT jsonb_array_length(jsonb_agg(v) -> 0) FROM j",
    "SELECT jsonb_array_length(jsonb_agg(e)) FROM j, jsonb_array_elements(v) e",
    "SELECT json_array_length(json_agg(e)) FROM j, jsonb_array_elements(v) e",
    "SELECT jsonb_array_length((jsonb_populate_record(NULL::j, to_jsonb(j))).v) FROM j",
    "SELECT jsonb_array_length(v) FROM (SELECT DISTINCT v FROM j) x",
    "SELECT json_array_length(json_agg(j) -> 0 -> 'v') FROM j",
    "CREATE INDEX ON j USING gin (v); SELECT 200000 FROM j WHERE v @> '[{\"id\": 123456}]'",
];

const LARGE_JSON: &str = r#"CREATE TABLE j (k int PRIMARY KEY, v jsonb);
    INSERT INTO j SELECT 1, ('[' || repeat(item || ',', n) || item || ']')::jsonb
    FROM generate_series(199999, 199999) n,
        concat('{"id":123456,"name":"abcdefgh","ok":true,"no":null}') item"#;

#[tokio::test]
async fn json_of_many_small_objects_is_searched_and_converted() {
    let server = Capped::start(1024).await;
    let client = server.connect().await;
    assert_eq!(answer(&client, LARGE_JSON).await, "");
    let mut failed = Vec::new();
    for text in ON_LARGE_JSON {
        let found = answer(&client, text).await;
        failed.extend((found != "200000").then_some((text, found)));
    }
    assert!(failed.is_empty(), "{failed:#?}");
    // A path can lead to the whole document any number of times.
    let repeated = format!("'$[{}0]'", "0, ".repeat(100));
    for function in ["jsonb_path_query", "jsonb_path_query_array"] {
        let text = format!("SELECT {function}(jsonb_build_array(v), {repeated}) FROM j");
        assert_eq!(answer(&client, &text).await, "53200", "{text}");
    }
}

#[tokio::test]
async fn json_paths_count_what_they_copy_and_not_what_they_share() {
    let server = Capped::start(1024).await;
    let client = server.connect().await;
    assert_eq!(answer(&client, LARGE_JSON).await, "");
    let repeated = format!("[{}0]", "0, ".repeat(100));
    for (function, path) in [
        ("query_first", format!("${repeated}.keyvalue()")),
        ("exists", format!("$ ? (exists(@.keyvalue(){repeated}))")),
    ] {
        let call = format!("jsonb_path_{function}(jsonb_build_object('a', v), '{path}', silent => true)");
        let text = format!("SELECT {call} IS NULL FROM j");
        let error = client.simple_query(&text).await.unwrap_err();
        // The guard on the resident memory has the same code.
        let error = error.as_db_error().unwrap();
        assert_eq!(error.code().code(), "53200", "{text}");
        assert!(!error.message().contains("the server uses"), "{error:?}");
    }
    let nested = r#"(repeat('[', 30) || '"' || repeat('x', 10000000) || '"' || repeat(']', 30))::jsonb"#;
    let text = format!("SELECT count(*) FROM jsonb_path_query({nested}, 'strict $.**')");
    assert_eq!(answer(&client, &text).await, "31");
    // Printed, the string is no longer shared.
    let text = format!("SELECT length(jsonb_path_query_array({nested}, 'strict $.**')::text)");
    assert_eq!(answer(&client, &text).await, "53200");
}

#[tokio::test]
async fn json_of_many_small_objects_is_sorted_and_sent_in_a_record() {
    let server = Capped::spilling(1024, 600 << 20).await;
    let client = server.connect().await;
    assert_eq!(answer(&client, LARGE_JSON).await, "");
    let mut failed = Vec::new();
    for (text, start) in [
        ("SELECT v FROM j ORDER BY v", "[{"),
        ("SELECT v FROM j ORDER BY jsonb_typeof(v)", "[{"),
        ("SELECT j FROM j", "(1,"),
        ("SELECT j::text FROM j", "(1,"),
    ] {
        let found = answer(&client, text).await;
        failed.extend((!found.starts_with(start)).then_some((text, found)));
    }
    assert!(failed.is_empty(), "{failed:#?}");
    // A merge has several of them in memory.
    let merged = "SELECT count(v) FROM (SELECT v FROM j, generate_series(1, 3) g ORDER BY -g OFFSET 0) x";
    assert_eq!(answer(&client, merged).await, "3");
    let found = answer(&client, &merged.replace('3', "8")).await;
    assert!(["8", "53200"].contains(&found.as_str()), "{found}");
}

#[tokio::test]
async fn rows_beyond_the_memory_are_spilled_within_the_quota() {
    let server = Capped::spilling(768, 600 << 20).await;
    let client = server.connect().await;
    for text in [
        "SELECT count(v) FROM (SELECT v FROM WIDE ORDER BY -g OFFSET 0) x",
        "SELECT count(m) FROM (SELECT max(v) m FROM WIDE GROUP BY g) x",
        "SELECT count(a.v) FROM (SELECT * FROM WIDE) b FULL JOIN (SELECT * FROM WIDE) a ON a.g = b.g AND a.v >= b.v",
    ] {
        // 220 MB are more than a statement may keep.
        let fewer = expanded(text).replace("4000", "220");
        assert_eq!(answer(&client, &fewer).await, "220", "{text}");
    }
    let all = expanded("SELECT count(*) FROM (SELECT DISTINCT v FROM WIDE) x");
    assert_eq!(answer(&client, &all).await, "53400");
}

#[tokio::test]
async fn the_allocator_leaves_room_for_threads() {
    // Its default arena has 1,024 MiB.
    let server = Capped::start(1_036).await;
    let long = expanded("SELECT count(v) FROM WIDE").replace("4000", "50");
    assert_eq!(answer(&server.connect().await, &long).await, "50");
}

#[tokio::test]
async fn sessions_together_stay_within_the_memory_of_the_process() {
    let server = Capped::start(768).await;
    let other = server.connect().await;
    let keep = expanded("DECLARE c CURSOR WITH HOLD FOR SELECT * FROM WIDE LIMIT 60");
    let mut sessions = JoinSet::new();
    for _ in 0..24 {
        let (client, keep) = (server.connect().await, keep.clone());
        sessions.spawn(async move { (answer(&client, &keep).await, client) });
    }
    let sessions = sessions.join_all().await;
    assert!(
        sessions
            .iter()
            .all(|(answer, _)| ["", "53200"].contains(&answer.as_str()))
    );
    // One after another, until the budget is used up.
    let mut refused = Vec::new();
    for (_, client) in sessions.iter().filter(|(answer, _)| !answer.is_empty()) {
        if answer(client, &keep).await == "53200" {
            refused.push(client);
        }
    }
    assert!((15..24).contains(&refused.len()), "{}", refused.len());
    let small = "CREATE TABLE t (a int); INSERT INTO t VALUES (2), (1); SELECT a FROM t ORDER BY a";
    assert_eq!(answer(&other, small).await, "2");
    // As the hint says.
    for (_, client) in &sessions {
        assert_eq!(answer(client, "CLOSE ALL").await, "");
    }
    assert_eq!(answer(refused[0], &keep).await, "");
}

#[tokio::test]
async fn nested_expressions_do_not_overflow_the_stack() {
    let server = Capped::start(768).await;
    let client = server.connect().await;
    for (open, close) in [
        ("abs(", ")"),
        ("ROW(", ")"),
        ("CASE WHEN true THEN ", " END"),
        ("(1 + ", ")"),
        ("(SELECT ", ")"),
    ] {
        for depth in [35, 55, 110] {
            let text = format!("SELECT {}1{} IS NULL", open.repeat(depth), close.repeat(depth));
            let found = answer(&client, &text).await;
            assert!(
                found == "f" || depth > 35 && found == "54001",
                "{open} {depth}: {found}"
            );
        }
    }
    let chain = format!("SELECT 1{}", " + 1".repeat(4_900));
    assert_eq!(answer(&client, &chain).await, "54001");
}

#[tokio::test]
async fn a_report_with_many_groups_is_answered() {
    let server = Capped::start(3_072).await;
    let report = "SELECT count(s) FROM
        (SELECT g, count(*), sum(g) s FROM generate_series(1, 1200000) g GROUP BY g) x";
    assert_eq!(answer(&server.connect().await, report).await, "1200000");
}
