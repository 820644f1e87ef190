"""Changes a small workspace, whose first crate re-exports the items of a second one."""

import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from .facts import facts
from .rustdoc import Workspace

# The name of a module, its source, a piece of that, and the piece's replacement.
BREAKING = [
    ("field", "pub struct S { pub a: u8 }", "u8", "u8, pub b: u8"),
    ("private_field", "pub struct S { pub a: u8 }", "u8", "u8, _b: u8"),
    ("field_type", "pub struct S { pub a: u8 }", "u8", "u16"),
    ("closed", "pub struct S;", "pub", "#[non_exhaustive] pub"),
    ("variant", "pub enum E { A }", "A", "A, B"),
    ("variant_field", "#[non_exhaustive] pub enum E { A(u8) }", "u8", "u8, u8"),
    ("required", "pub trait T { fn a(); }", ";", "; fn b();"),
    ("argument", "pub fn f(_: u8) {}", "u8", "u8, _: u8"),
    ("bound", "pub fn f<T: Send>(_: T) {}", "Send", "Send + Sync"),
    ("removed", "pub struct S; impl S { pub fn f() {} }", "pub fn", "fn"),
    ("derived", "#[derive(Clone, Debug)] pub struct S;", "Clone,", ""),
    ("send", "pub struct S(u8);", "u8", "std::rc::Rc<u8>"),
    (
        "reached",
        "mod m { pub struct reached { pub a: u8 } } pub fn f(_: m::reached) {}",
        "u8",
        "i8",
    ),
]
COMPATIBLE = [
    ("open_struct", "#[non_exhaustive] pub struct S { pub a: u8 }", "u8", "u8, pub b: u8"),
    ("opaque_struct", "pub struct S { a: u8 }", "u8", "u8, pub b: u8"),
    ("open_enum", "#[non_exhaustive] pub enum E { A }", "A", "A, B"),
    ("provided", "pub trait T { fn a(); }", ";", "; fn b() {}"),
    ("parameter_name", "pub fn f(old: u8) {}", "old", "new"),
    ("moved", "mod old { pub struct S; } pub use old::S;", "old", "new"),
]


def facts_of(modules):
    package = '[package]\nedition = "2024"\nname = '
    inner = "".join(f"pub mod {name} {{ {source} }}" for name, source in modules)
    files = {
        "Cargo.toml": f'{package}"outer"\n[workspace]\n[dependencies]\ninner.path = "inner"',
        "src/lib.rs": "pub use inner::*;",
        "inner/Cargo.toml": f'{package}"inner"',
        "inner/src/lib.rs": f"#![allow(warnings)] {inner}",
    }
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            Path(root, name).write_text(text)
        with mock.patch.dict(os.environ, CARGO_TARGET_DIR=f"{root}/target"):
            return facts(Workspace(Path(root), []), ["outer"])


class Changes(unittest.TestCase):
    def test_exactly_the_breaking_changes_remove_a_fact(self):
        cases = BREAKING + COMPATIBLE
        before = facts_of((name, source) for name, source, _, _ in cases)
        after = facts_of((name, source.replace(old, new)) for name, source, old, new in cases)
        broken = {line.split("::")[1].split(".")[0] for line in before - after}
        self.assertEqual(broken, {name for name, *_ in BREAKING})
