//! `jsonpath`. A value is stored as it was written, which is possible because none are compared.
//!
//! | module | purpose |
//! |---|---|
//! | `lexer`, `syntax` | reading a path |
//! | [`tree`] | what it consists of |
//! | `print` | its canonical text |

mod lexer;
mod print;
mod syntax;
pub mod tree;

pub use syntax::{is_portable, parse};

use super::opaque::Codec;
use crate::limits;

/// The first byte of the binary form, which the text follows.
const VERSION: u8 = 1;

pub(super) const CODEC: Codec = Codec {
    input: |text| parse(limits::JSONPATH.check(text)?).map(|_| text.into()),
    output,
    receive: |bytes| {
        let text = str::from_utf8(bytes.strip_prefix(&[VERSION])?).ok()?;
        (!text.contains('\0') && limits::JSONPATH.check(text).and_then(parse).is_ok()).then(|| text.into())
    },
    send: |bytes, out| {
        let mut text = String::from(char::from(VERSION));
        output(bytes, &mut text);
        out.extend(text.as_bytes());
    },
};

fn output(bytes: &[u8], out: &mut String) {
    if let Ok(path) = parse(&String::from_utf8_lossy(bytes)) {
        print::write(&path, out);
    }
}
