//! Derives a key from a passphrase: RFC 4880, section 3.7.

use md5::Md5;
use meridian_sql_types::{Context, SqlResult};
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha384, Sha512};

use super::options::Options;
use super::packets::take;
use super::{corrupt, failure};
use crate::bytes::fed;

/// About so many bytes of repetitions are hashed at once.
const BATCH_BYTES: usize = 4_096;

/// What a message says about the derivation of its key.
pub(super) struct Derivation {
    digest: u8,
    salt: Option<[u8; 8]>,
    /// The encoded number of bytes to hash, if salt and passphrase are repeated.
    count: Option<u8>,
}

fn decoded(count: u8) -> usize {
    (16 + usize::from(count & 15)) << ((count >> 4) + 6)
}

impl Derivation {
    pub(super) fn new(options: &Options, context: &Context) -> Self {
        let [extra] = context.random.bytes::<1>();
        let count = match options.key_count {
            Some(wanted) => (0..u8::MAX).find(|it| decoded(*it) >= wanted).unwrap_or(u8::MAX),
            // From 65,536 to 253,952 bytes, as the extension's manual says.
            None => 96 + extra % 32,
        };
        Self {
            digest: options.key_digest,
            salt: (options.key_mode != 0).then(|| context.random.bytes()),
            count: (options.key_mode == 3).then_some(count),
        }
    }

    pub(super) fn read(bytes: &mut &[u8]) -> SqlResult<Self> {
        let [mode @ (0 | 1 | 3), digest] = take::<2>(bytes)? else {
            return Err(corrupt());
        };
        Ok(Self {
            digest,
            salt: (mode != 0).then(|| take(bytes)).transpose()?,
            count: (mode == 3)
                .then(|| take(bytes).map(u8::from_be_bytes))
                .transpose()?,
        })
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let mode = u8::from(self.salt.is_some()) + 2 * u8::from(self.count.is_some());
        out.extend([mode, self.digest]);
        out.extend(self.salt.into_iter().flatten().chain(self.count));
    }

    /// A key of this length.
    pub(super) fn key(&self, passphrase: &[u8], length: usize) -> SqlResult<Vec<u8>> {
        let salt = self.salt.as_ref().map_or(&[][..], |salt| &salt[..]);
        let input = [salt, passphrase].concat();
        let total = self.count.map_or(0, decoded).max(input.len());
        let stretch: fn(&[u8], usize, usize) -> Vec<u8> = match self.digest {
            1 => stretched::<Md5>,
            2 => stretched::<Sha1>,
            8 => stretched::<Sha256>,
            9 => stretched::<Sha384>,
            10 => stretched::<Sha512>,
            _ => return Err(failure("Unsupported digest algorithm")),
        };
        Ok(stretch(&input, total, length))
    }
}

/// Hashes `total` bytes of the repeated input. Each further digest begins with one more zero.
fn stretched<D: Digest>(input: &[u8], total: usize, length: usize) -> Vec<u8> {
    let batch = input.repeat(BATCH_BYTES.div_ceil(input.len().max(1)));
    let digest = |zeros: usize| {
        let starts = (0..total).step_by(batch.len().max(1));
        let parts = starts.map(|start| &batch[..batch.len().min(total - start)]);
        parts
            .fold(D::new().chain_update(vec![0_u8; zeros]), fed)
            .finalize()
            .to_vec()
    };
    (0..).flat_map(digest).take(length).collect()
}
