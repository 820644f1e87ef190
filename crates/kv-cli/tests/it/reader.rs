//! The parser of imported files, with generated and with unusual input.

use std::io::{self, Read, Write};

use kv_cli::output::{write_csv, write_csv_header, write_json};
use kv_cli::transfer::{Options, Problem, Reader};
use rand::prelude::*;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Gives one byte at a time, so that every record arrives in parts.
struct Slow<'a>(&'a [u8]);

impl Read for Slow<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(1).read(buffer)
    }
}

/// The records and the problems, reading on wherever that is possible.
fn read(input: impl Read, options: Options) -> (Pairs, Vec<Problem>) {
    let (mut pairs, mut problems) = (Vec::new(), Vec::new());
    let mut reader = match Reader::open(input, None, options) {
        Ok(reader) => reader,
        Err(problem) => return (pairs, vec![problem]),
    };
    while problems.last().is_none_or(|last: &Problem| last.record.is_some()) {
        match reader.read() {
            Ok(Some(record)) => pairs.push((record.key.0.to_vec(), record.value.to_vec())),
            Ok(None) => break,
            Err(problem) => problems.push(problem),
        }
        assert!(problems.len() < 1_000, "no progress: {:?}", problems.last());
    }
    (pairs, problems)
}

/// `a=1 b=2`, followed by the problems.
fn shown(input: impl Read, options: &[&str]) -> String {
    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }
    let line: Line = clap::Parser::parse_from([&["import"], options].concat());
    let (pairs, problems) = read(input, line.options);
    let pairs = pairs
        .into_iter()
        .map(|(key, value)| String::from_utf8([key, value].join(&b'=')).unwrap());
    pairs
        .chain(problems.iter().map(Problem::to_string))
        .collect::<Vec<_>>()
        .join(" ")
}

fn text(random: &mut StdRng) -> String {
    let parts = [
        "a", "007", " ", ",", ";", "\t", "\"", "\n", "\r\n", "\\", "{", "]", "Zoë", "5 €",
    ];
    (0..random.random_range(0..5))
        .map(|_| *parts.choose(random).unwrap())
        .collect()
}

/// Random records, written by other libraries in a random layout.
fn sample(random: &mut StdRng) -> (Pairs, String) {
    let rows: Vec<_> = (0..4)
        .map(|n| [format!("k{n}{}", text(random)), text(random)])
        .collect();
    let pairs = rows
        .iter()
        .map(|[key, value]| (key.clone().into(), value.clone().into()))
        .collect();
    let names = [
        ["key", "value"],
        ["KEY", "Value"],
        ["id", "data"],
        ["Schlüssel", "Wert"],
    ];
    let names = *names.choose(random).unwrap();
    if random.random_bool(0.3) {
        let objects = rows
            .iter()
            .map(|row| serde_json::json!({ names[0]: row[0], names[1]: row[1] }));
        let text = match random.random_range(0..4) {
            0 => objects.map(|object| format!("{object}\r\n")).collect(),
            1 => objects.map(|object| format!("{object:#}")).collect(),
            2 => serde_json::Value::from_iter(objects).to_string(),
            _ => format!("{:#}", serde_json::Value::from_iter(objects)),
        };
        return (pairs, text);
    }
    let ends = [
        csv::Terminator::CRLF,
        csv::Terminator::Any(b'\n'),
        csv::Terminator::Any(b'\r'),
    ];
    let mut csv = csv::WriterBuilder::new()
        .delimiter(*b",;\t|".choose(random).unwrap())
        .terminator(*ends.choose(random).unwrap())
        .quote_style(
            *[csv::QuoteStyle::Always, csv::QuoteStyle::Necessary]
                .choose(random)
                .unwrap(),
        )
        .from_writer(Vec::from(*["", "\n", "Our list\n\n"].choose(random).unwrap()));
    let first = random.random_range(0..2);
    for row in [names.map(str::to_owned)].iter().chain(&rows) {
        csv.write_record([&row[first], &row[1 - first]]).unwrap();
    }
    (pairs, String::from_utf8(csv.into_inner().unwrap()).unwrap())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

#[test]
fn every_way_to_save_records_gives_the_same_records() {
    for seed in 0..600 {
        let (pairs, text) = sample(&mut StdRng::seed_from_u64(seed));
        let marked = format!("\u{feff}{text}");
        let bytes: Vec<u8> = match seed % 6 {
            0 => text.clone().into(),
            1 => marked.into(),
            2 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            3 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            4 => encoding_rs::WINDOWS_1252.encode(&text).0.into(),
            _ => gzip(text.as_bytes()),
        };
        assert_eq!(
            read(Slow(&bytes), Options::default()),
            (pairs, vec![]),
            "seed {seed}: {text:?}"
        );
    }
}

#[test]
fn a_damaged_file_is_read_alike_however_it_arrives() {
    for seed in 0..1_500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut bytes = sample(random).1.into_bytes();
        bytes.retain(u8::is_ascii);
        for _ in 0..2 {
            *bytes.choose_mut(random).unwrap() = *b"\"\n\r,:[]{}\\-1 \xff".choose(random).unwrap();
        }
        bytes.truncate(random.random_range(0..bytes.len() * 2));
        let places = |(pairs, problems): (Pairs, Vec<Problem>)| {
            (
                pairs,
                problems.iter().map(|problem| problem.place).collect::<Vec<_>>(),
            )
        };
        let whole = places(read(&bytes[..], Options::default()));
        assert_eq!(
            places(read(Slow(&bytes), Options::default())),
            whole,
            "{}",
            bytes.escape_ascii()
        );
    }
}

#[test]
fn any_exported_bytes_are_read_back() {
    let every: Vec<u8> = (0..=255).collect();
    let texts: [&[u8]; 8] = [
        b"key",
        b"value",
        b" ",
        b"a,b\"c\r\nd",
        b"null",
        b"\0",
        "日本".as_bytes(),
        &every,
    ];
    let mut pairs = vec![(b" ".to_vec(), vec![]), (b"longest".to_vec(), vec![1; 2 << 20])];
    pairs.extend(
        texts
            .iter()
            .flat_map(|key| texts.map(|value| (key.to_vec(), value.to_vec()))),
    );
    let (mut json, mut csv) = (vec![], vec![]);
    write_csv_header(&mut csv, false).unwrap();
    for (key, value) in &pairs {
        write_json(&mut json, key, Some(value)).unwrap();
        write_csv(&mut csv, key, Some(value)).unwrap();
    }
    for file in [json, csv] {
        let (found, problems) = read(&file[..], Options::default());
        assert!(found == pairs && problems.is_empty(), "{problems:?}");
    }
}

#[test]
fn unusual_files_are_read_as_meant() {
    let check = |text: &[u8], options: &[&str], meant: &str| assert_eq!(shown(Slow(text), options), meant);
    check(b"key:value\na:1", &["--delimiter", ":"], "a=1");
    check(b"key,value\na,\xe4\xe0", &["--encoding", "cp1251"], "a=да");
    check(
        b"x,a,1\ny,b,2",
        &["--no-header", "--key", "2", "--value", "1"],
        "a=x b=y",
    );
    check(b"id,zip\n1,007", &["--value", "*"], r#"1={"zip":"007"}"#);
    check(
        br#"{"z":1.50,"id":1,"a":[ null ]}"#,
        &["--value", "*"],
        r#"1={"z":1.50,"a":[null]}"#,
    );
    check(
        br#"{"n":1,"rows":[{"key":"a","value":1}],"next":null}"#,
        &[],
        "a=1",
    );
    check(br#"{"a":-1.5e3,"b":true}"#, &["--map"], "a=-1.5e3 b=true");
    check(b"key,value\na,1\nkey,value\nb,2\n", &[], "a=1 b=2");
    check(b",,\n,key,value\n,a,1\n", &[], "a=1");
    check(b"key1,value1\nkey2,value2\n", &[], "key1=value1 key2=value2");
    check(b"email,customer_id\na@x,1\n", &[], "1=a@x");
}

#[test]
fn problems_name_the_place_and_the_reason() {
    let check = |text: &[u8], expected: &str| {
        let found = shown(text, &[]);
        assert!(found.starts_with(expected), "{found}");
    };
    let good = r#"{"key":"a","value":1}"#;
    for (line, why) in [
        (r#"{"key":"a"}"#, ": the record has no field value"),
        (r#"{"key":"","value":1}"#, ": the key is empty"),
        (r#"{"key":"a","value":null}"#, ": the field value is null"),
        (r#"{"key":"a","key_base64":"YQ=="}"#, ": the record has both"),
        (r#"{"key":"a","value":1,"value":2}"#, ": the record has both"),
        (r#"{"key":"a","value":"#, ", column 20: the line ends within"),
        ("not json", ", column 2: not JSON"),
    ] {
        check(
            format!("{good}\r\n\r\n{line}\n{good}\n").as_bytes(),
            &format!("a=1 a=1 line 3{why}"),
        );
    }
    check(
        format!("[{good},\n").as_bytes(),
        "a=1 line 2: the file ends before the closing ]",
    );
    check(
        b"key,value\na,M\x9fller",
        "line 2, column 4: M\\x9fller is not UTF-8",
    );
    check(
        b"name,Ann\nage,30\n",
        "line 1: this may be the header or a record",
    );
    check(b"key,value,\nb,Smith, John\n", "line 2, column 9: 3 fields");
    // The lines of a text with a wrong quote must not become records.
    check(
        b"key,value\na,\"say \"hi\nx,y\nthe end\"\n",
        "line 2, column 9: text follows",
    );
    check(b"PK\x03\x04", "line 1: the file is an archive or a spreadsheet");
    let packed = gzip(b"key,value\na,1\nb,2\nc,34");
    check(
        &packed[..packed.len() - 4],
        "a=1 b=2 line 4, column 5: reading failed",
    );
}

#[test]
fn endless_records_are_refused() {
    for (start, byte, why) in [
        ("key,value\na,\"", b'x', "16 MiB"),
        ("{\"key\":\"", b'x', "16 MiB"),
        ("key,value\n", b',', "16384 columns"),
    ] {
        let found = shown(start.as_bytes().chain(io::repeat(byte)), &[]);
        assert!(found.contains(why), "{found}");
    }
}

#[test]
fn the_shell_reads_quoted_words_and_json_back() {
    let random = &mut StdRng::seed_from_u64(0);
    for _ in 0..500 {
        let key = text(random);
        let value = format!("{:#}", serde_json::json!({ text(random): [text(random), 1] }));
        let line = format!("put {} {value}; exit", kv_cli::words::quote(key.as_bytes()));
        let statements = kv_cli::words::split(&line).unwrap();
        let words: Vec<_> = statements.iter().flatten().map(|word| &word.bytes).collect();
        assert_eq!(words, ["put", &key, &value, "exit"].map(str::as_bytes));
    }
}
