//! Pushdown: what a storage node needs to know of the programs that SQL engines send with their
//! scans.
//!
//! A program is an offer. Whoever cannot run it, for all entries or for some, returns these entries
//! as they are, and the engine evaluates them itself.

/// Begins a page. `None`: the program is malformed, or needs another release.
pub type StartProgram = fn(&[u8]) -> Option<Box<dyn Program>>;

/// Computes the output for one page of a scan.
pub trait Program: Send {
    /// Takes the next entry, and returns about how many steps of ten nanoseconds that was. `None`:
    /// the entry is declined, and has had no effect.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<usize>;
    /// Whether an entry can have no effect on the result, and the steps that it took to tell. It is
    /// asked from the first declined entry on, and leaves the output as it is.
    fn rejects(&mut self, _key: &[u8], _value: &[u8]) -> (bool, usize) {
        (false, 0)
    }
    /// Whether its scan will not be repeated, so that caching the entries would be wasted.
    fn reads_once(&self) -> bool {
        false
    }
    /// How many rows the output has so far.
    fn rows(&self) -> u64;
    /// About how many bytes it has.
    fn bytes(&self) -> usize;
    /// The output. `None`: all entries are declined after all.
    fn finish(self: Box<Self>) -> Option<Vec<u8>>;
}
