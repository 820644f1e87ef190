//! Keeps what programs and nodes of other versions rely on: every message, field, value and call of
//! the protos. Each has a line in `protos.txt`, and an existing line must stay true forever.
//!
//! New items are promised once they are on `main`: the test adds them to the list, which is
//! committed with the change. If `CI` is set, the test fails instead.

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
