//! Order-preserving compression of long values in the keys of indexes.
//!
//! ```text
//! value    its first PLAIN_BYTES bytes as they are, then steps up to the literal END
//! step     a run if the bytes so far predict what follows, then a literal
//! run      how many bytes were as predicted: one byte below 7f, or 7f and three bytes. All bits
//!          are inverted unless the literal is less than its prediction
//! literal  a byte, where 00 is 01 01 and 01 is 01 02; or END, which is 00
//! ```
//! A prediction depends only on the bytes before it, so two values have the same steps up to their
//! first difference. There, a value that leaves the prediction downwards is the smaller the sooner
//! it does, and one that leaves it upwards the greater. The runs sort in that way.
//!
//! The [`Predictor`] and its constants are part of the stored format.

/// So many bytes of an encoded value are never compressed. No key from before cluster version 15
/// has more.
pub const PLAIN_BYTES: usize = 4_096;
/// Nothing is predicted beyond this length, which bounds what a key expands to.
const MAX_PREDICTED_BYTES: usize = 1 << 20;

const END: u8 = 0;
const ESCAPE: u8 = 1;
const LONG_RUN: u8 = 0x7f;

/// A rolling hash that shifts by so many bits covers the last 64, 16 or 4 bytes.
const SHIFTS: [u32; 3] = [1, 4, 16];
const SLOT_BITS: u32 = 12;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// Of a long run, only the end is learned: the rest was seen before.
const LEARNED_RUN_BYTES: usize = 256;

/// Predicts that the last bytes go on as they did the last time. The longest known context wins.
struct Predictor {
    hashes: [u64; SHIFTS.len()],
    /// For each hash a table of contexts: a checksum, and the position that followed. 0: none.
    slots: Vec<(u32, u32)>,
    /// How many bytes it has been shown.
    seen: usize,
}

impl Predictor {
    fn new() -> Self {
        Self {
            hashes: [0; SHIFTS.len()],
            slots: vec![(0, 0); SHIFTS.len() << SLOT_BITS],
            seen: 0,
        }
    }

    /// The position within `known` from which the next bytes are expected to repeat. Each call must
    /// have more of the same value.
    fn source(&mut self, known: &[u8]) -> Option<usize> {
        if known.len() >= MAX_PREDICTED_BYTES {
            return None;
        }
        if self.seen > 0 {
            self.seen = self.seen.max(known.len().saturating_sub(LEARNED_RUN_BYTES));
        }
        let mut source = None;
        for &byte in &known[self.seen..] {
            source = self.learn(byte);
        }
        source
    }

    fn learn(&mut self, byte: u8) -> Option<usize> {
        self.seen += 1;
        let (spread, mut source) = ((u64::from(byte) + 1).wrapping_mul(MULTIPLIER), None);
        for (table, hash) in self.hashes.iter_mut().enumerate() {
            *hash = (*hash << SHIFTS[table]).wrapping_add(spread);
            let mixed = (*hash ^ (*hash >> 32)).wrapping_mul(MULTIPLIER);
            let slot = &mut self.slots[(table << SLOT_BITS) + (mixed >> (64 - SLOT_BITS)) as usize];
            let (checksum, position) = std::mem::replace(slot, (mixed as u32, self.seen as u32));
            if source.is_none() && checksum == mixed as u32 && position > 0 {
                source = Some(position as usize);
            }
        }
        source
    }
}

/// Compresses the value that a key has from `start` on, and cuts the key at `max_bytes`.
#[cold]
pub(super) fn compress(key: &mut Vec<u8>, start: usize, max_bytes: usize) {
    if key.len() > start + PLAIN_BYTES {
        let head = key[..start + PLAIN_BYTES].to_vec();
        let plain = std::mem::replace(key, head);
        append_steps(&plain[start..], key, max_bytes);
    }
    key.truncate(max_bytes);
}

fn append_steps(value: &[u8], out: &mut Vec<u8>, max_bytes: usize) {
    let (mut predictor, mut position) = (Predictor::new(), PLAIN_BYTES);
    let predicted_end = value.len().min(MAX_PREDICTED_BYTES);
    while out.len() < max_bytes {
        if let Some(source) = predictor.source(&value[..position]) {
            let mut run = 0;
            while position < predicted_end && value[position] == value[source + run] {
                (position, run) = (position + 1, run + 1);
            }
            append_run(run, value.get(position) < value.get(source + run), out);
        }
        match value.get(position) {
            None => return out.push(END),
            Some(&byte) if byte <= ESCAPE => out.extend([ESCAPE, byte + 1]),
            Some(&byte) => out.push(byte),
        }
        position += 1;
    }
}

fn append_run(run: usize, ends_lower: bool, out: &mut Vec<u8>) {
    let mask = if ends_lower { 0 } else { 0xff };
    let [_, high, middle, low] = (run as u32).to_be_bytes();
    if run < usize::from(LONG_RUN) {
        out.push(low ^ mask);
    } else {
        out.extend([LONG_RUN, high, middle, low].map(|byte| byte ^ mask));
    }
}

fn take_run(bytes: &mut impl Iterator<Item = u8>) -> Option<usize> {
    let first = bytes.next()?;
    let mask = if first <= LONG_RUN { 0 } else { 0xff };
    match first ^ mask {
        LONG_RUN => (0..3).try_fold(0, |run, _| Some((run << 8) | usize::from(bytes.next()? ^ mask))),
        run => Some(run.into()),
    }
}

/// Takes a compressed value, and returns its plain encoding. `None`: it is damaged.
pub(super) fn expand(bytes: &mut impl Iterator<Item = u8>) -> Option<Vec<u8>> {
    let mut value: Vec<u8> = bytes.by_ref().take(PLAIN_BYTES).collect();
    let mut predictor = Predictor::new();
    loop {
        if let Some(source) = predictor.source(&value) {
            let end = value.len() + take_run(bytes)?;
            if end > MAX_PREDICTED_BYTES {
                return None;
            }
            // A run may repeat its own beginning.
            while value.len() < end {
                value.extend_from_within(source..value.len().min(source + end - value.len()));
            }
        }
        match bytes.next()? {
            END => return Some(value),
            ESCAPE => value.push(bytes.next()?.checked_sub(1).filter(|byte| *byte <= ESCAPE)?),
            byte => value.push(byte),
        }
    }
}
