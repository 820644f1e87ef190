//! Keeps what programs and nodes of other versions rely on: every message, field, value and call of
//! the protos, and every public item of the client library. Each has a line in `protos.txt` or
//! `client.txt`, and an existing line must stay true forever.
//!
//! New items are promised once they are on `main`: these tests add them to the lists, which are
//! committed with the change. If `CI` is set, the tests fail instead.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
};

/// Compares the current lines with the list in this directory.
pub(super) fn assert_kept(list: &str, now: &BTreeSet<String>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/it/released")
        .join(list);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let promised: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    let shown = |lines: &mut dyn Iterator<Item = &String>| {
        lines.map(|line| format!("\n  {line}")).collect::<String>()
    };
    let gone = shown(&mut promised.difference(now));
    assert!(
        gone.is_empty(),
        "released programs rely on these lines of {list}, which are gone or have changed:{gone}"
    );
    let new = shown(&mut now.difference(&promised));
    if new.is_empty() {
        return;
    }
    assert!(
        std::env::var_os("CI").is_none(),
        "{list} lacks new items. Run this test without CI in the environment and commit the list:{new}"
    );
    println!("added to {list}, commit it:{new}");
    let all: String = now.iter().map(|line| format!("{line}\n")).collect();
    fs::write(&path, all).unwrap();
}

#[test]
fn protos_keep_every_field_and_call() {
    let set = FileDescriptorSet::decode(meridian_rpc::DESCRIPTORS).unwrap();
    let mut lines = BTreeSet::new();
    for file in &set.file {
        let package = file.package();
        for message in &file.message_type {
            list_message(package, message, &mut lines);
        }
        for values in &file.enum_type {
            list_enum(package, values, &mut lines);
        }
        for service in &file.service {
            list_service(package, service, &mut lines);
        }
    }
    assert!(lines.len() > 500, "{} lines", lines.len());
    assert_kept("protos.txt", &lines);
}

fn list_message(scope: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{scope}.{}", message.name());
    lines.insert(format!("message {name}"));
    for field in &message.field {
        lines.insert(format!("{name} {}", shown(message, field)));
    }
    for nested in &message.nested_type {
        list_message(&name, nested, lines);
    }
    for values in &message.enum_type {
        list_enum(&name, values, lines);
    }
}

/// `key = 2: bytes`, with everything that determines the encoding and the generated names.
fn shown(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let kind = match field.r#type() {
        Type::Message | Type::Enum => field.type_name().trim_start_matches('.').to_owned(),
        plain => plain.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    let oneof = field
        .oneof_index
        .and_then(|index| message.oneof_decl.get(index as usize));
    let label = match (field.label(), oneof) {
        (Label::Repeated, _) => "repeated ".to_owned(),
        (_, _) if field.proto3_optional() => "optional ".to_owned(),
        (_, Some(oneof)) => format!("one of {}: ", oneof.name()),
        _ => String::new(),
    };
    format!("{} = {}: {label}{kind}", field.name(), field.number())
}

fn list_enum(scope: &str, values: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &values.value {
        lines.insert(format!(
            "{scope}.{} {} = {}",
            values.name(),
            value.name(),
            value.number()
        ));
    }
}

fn list_service(scope: &str, service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    for method in &service.method {
        let side = |streams: bool, kind: &str| {
            let stream = if streams { "stream " } else { "" };
            format!("{stream}{}", kind.trim_start_matches('.'))
        };
        let asks = side(method.client_streaming(), method.input_type());
        let answers = side(method.server_streaming(), method.output_type());
        lines.insert(format!(
            "rpc {scope}.{}/{} ({asks}) returns ({answers})",
            service.name(),
            method.name()
        ));
    }
}

/// `client.rs` proves by compiling that each item keeps its meaning. This test checks that it uses
/// all items.
#[test]
fn the_client_library_keeps_every_public_item() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let exported = exported(&fs::read_to_string(root.join("client/src/lib.rs")).unwrap());
    let mut items = exported.clone();
    let client = ["client/src", "client/src/resumable", "client/src/txn"]
        .into_iter()
        .flat_map(|directory| fs::read_dir(root.join(directory)).unwrap())
        .map(|entry| entry.unwrap().path());
    let client = client.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    let others = [
        "types/src/addition.rs",
        "types/src/lock.rs",
        "types/src/key.rs",
        "types/src/time.rs",
        "types/src/id.rs",
        "rpc/src/error.rs",
    ];
    for path in client.chain(others.map(|path| root.join(path))) {
        let source = fs::read_to_string(path).unwrap();
        items.extend(public_items(&source).filter(|item| {
            let owner = item.split([':', '.']).next().unwrap_or_default();
            exported.contains(owner)
        }));
    }
    assert!(items.len() > 100, "{} items", items.len());
    let program = include_str!("client.rs");
    let unused: Vec<&String> = items.iter().filter(|item| !uses(program, item)).collect();
    assert!(
        unused.is_empty(),
        "client.rs must use every public item, but lacks {unused:#?}"
    );
    assert_kept("client.txt", &items);
}

/// The names that the root of the library exports with `pub use`.
fn exported(root: &str) -> BTreeSet<String> {
    let uses = root
        .split("\npub use ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next());
    let names = uses.flat_map(|path| match path.split_once('{') {
        Some((_, names)) => names.trim_end_matches('}').split(',').map(str::trim).collect(),
        None => vec![path.rsplit([':', ' ']).next().unwrap_or_default()],
    });
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The `Type::function`, `Type::Variant` and `Type.field` items of a source file formatted by
/// rustfmt.
fn public_items(source: &str) -> impl Iterator<Item = String> {
    let word = |text: &str| -> String {
        let is_part = |letter: &char| letter.is_alphanumeric() || *letter == '_';
        text.chars().take_while(is_part).collect()
    };
    let mut scope: Option<(&str, String)> = None;
    let mut items = Vec::new();
    for line in source.lines().take_while(|line| *line != "#[cfg(test)]") {
        let opened = ["pub struct ", "pub enum ", "impl "]
            .into_iter()
            .find(|start| line.starts_with(start));
        if let Some(start) = opened {
            let is_trait = start == "impl " && line.contains(" for ");
            scope = (!is_trait && line.ends_with('{')).then(|| (start, word(&line[start.len()..])));
        } else if line.starts_with('}') {
            scope = None;
        }
        let (Some((kind, name)), Some(inner)) = (&scope, line.strip_prefix("    ")) else {
            continue;
        };
        match *kind {
            "pub enum " if inner.starts_with(char::is_uppercase) => {
                items.push(format!("{name}::{}", word(inner)))
            }
            "pub struct " => items.extend(
                inner
                    .strip_prefix("pub ")
                    .map(|field| format!("{name}.{}", word(field))),
            ),
            "impl " => {
                let public = inner.strip_prefix("pub ").unwrap_or_default();
                let public = public.trim_start_matches("const ").trim_start_matches("async ");
                let function = public.strip_prefix("fn ").map(word);
                let constant = public.split_once(": ").map(|(name, _)| word(name));
                items.extend(function.or(constant).map(|item| format!("{name}::{item}")));
            }
            _ => {}
        }
    }
    items.into_iter()
}

/// Whether the program uses the item: `Type::function` literally, a field where the type is
/// destructured.
fn uses(program: &str, item: &str) -> bool {
    let has_word = |text: &str, word: &str| {
        let is_end =
            |rest: Option<char>| !rest.is_some_and(|letter| letter.is_alphanumeric() || letter == '_');
        let ends = |(at, _)| {
            is_end(text[at + word.len()..].chars().next()) && is_end(text[..at].chars().next_back())
        };
        text.match_indices(word).any(ends)
    };
    match item.split_once('.') {
        None => has_word(program, item),
        Some((owner, field)) => {
            let opened = format!("{owner} {{");
            let taken_apart = program.split(&opened).skip(1);
            let mut fields = taken_apart.filter_map(|rest| rest.split('}').next());
            fields.any(|fields| has_word(fields, field))
        }
    }
}
