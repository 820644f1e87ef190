//! AES, and the modes in which it encrypts more than one block.

use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};
use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::tick;

use super::corrupt;

/// The size of a block.
pub(super) const BLOCK: usize = 16;
/// The steps that a block counts as.
const BLOCK_STEPS: usize = 256;

pub(super) type Block = [u8; BLOCK];

/// AES with a key.
pub(super) enum Aes {
    Short(Box<Aes128>),
    Medium(Box<Aes192>),
    Long(Box<Aes256>),
}

fn xor(bytes: &mut [u8], mask: &Block) {
    bytes.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
}

impl Aes {
    /// The key has 16, 24 or 32 bytes.
    pub(super) fn new(key: &[u8]) -> SqlResult<Self> {
        let cipher = match key.len() {
            16 => Aes128::new_from_slice(key).map(Box::new).map(Self::Short),
            24 => Aes192::new_from_slice(key).map(Box::new).map(Self::Medium),
            _ => Aes256::new_from_slice(key).map(Box::new).map(Self::Long),
        };
        cipher.map_err(|_| corrupt())
    }

    fn encrypt(&self, block: &mut Block) {
        tick(BLOCK_STEPS);
        match self {
            Self::Short(cipher) => cipher.encrypt_block(block.into()),
            Self::Medium(cipher) => cipher.encrypt_block(block.into()),
            Self::Long(cipher) => cipher.encrypt_block(block.into()),
        }
    }

    fn decrypt(&self, block: &mut Block) {
        tick(BLOCK_STEPS);
        match self {
            Self::Short(cipher) => cipher.decrypt_block(block.into()),
            Self::Medium(cipher) => cipher.decrypt_block(block.into()),
            Self::Long(cipher) => cipher.decrypt_block(block.into()),
        }
    }

    /// CBC with an initialization vector, and ECB without.
    pub(super) fn encrypt_blocks(&self, blocks: &mut [Block], mut previous: Option<Block>) {
        for block in blocks {
            xor(block, &previous.unwrap_or_default());
            self.encrypt(block);
            previous = previous.and(Some(*block));
        }
    }

    /// The reverse of [`Self::encrypt_blocks`].
    pub(super) fn decrypt_blocks(&self, blocks: &mut [Block], mut previous: Option<Block>) {
        for block in blocks {
            let encrypted = *block;
            self.decrypt(block);
            xor(block, &previous.unwrap_or_default());
            previous = previous.and(Some(encrypted));
        }
    }

    /// CFB, which takes any number of bytes.
    pub(super) fn encrypt_stream(&self, data: &mut [u8], mut feedback: Block) {
        for chunk in data.chunks_mut(BLOCK) {
            self.encrypt(&mut feedback);
            xor(chunk, &feedback);
            feedback[..chunk.len()].copy_from_slice(chunk);
        }
    }

    /// The reverse of [`Self::encrypt_stream`].
    pub(super) fn decrypt_stream(&self, data: &mut [u8], mut feedback: Block) {
        for chunk in data.chunks_mut(BLOCK) {
            let mut mask = feedback;
            self.encrypt(&mut mask);
            feedback[..chunk.len()].copy_from_slice(chunk);
            xor(chunk, &mask);
        }
    }
}
