//! Every RPC must say what it requires.

use meridian_access::requirement::{Requirement, requirement};
use meridian_rpc::DESCRIPTORS;
use prost::Message;
use prost_types::FileDescriptorSet;

#[test]
fn every_rpc_has_an_entry() {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut count = 0;
    for file in &files.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let found = requirement(&path);
                assert!(
                    found.is_some(),
                    "add {path} to crates/base/access/src/requirement.rs"
                );
                let is_internal = file.package().starts_with("meridian.internal");
                assert_eq!(found == Some(Requirement::Node), is_internal, "{path}");
                count += 1;
            }
        }
    }
    assert!(count > 30, "only {count} RPCs were found");
    assert_eq!(requirement("/meridian.v1.Kv/New"), None);
    assert_eq!(requirement("/meridian.v1.Kv/GetAll"), None);
}
