//! Divides a shared limit among clients, so that no client can use all of it.

/// Whether a client may hold `own` units while `free` of `limit` are free. `own` includes the units
/// it asks for, and so does `free`.
///
/// Any client may use the first three quarters. Of the last quarter, a client may hold as much as
/// it leaves free: one greedy client leaves half of it, two leave a quarter, and a client that
/// holds little is always served.
pub fn leaves_room(limit: usize, free: usize, own: usize) -> bool {
    free > limit / 4 || own <= free
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each client gets if all take as much as they can, one after the other.
    fn greedy(limit: usize, clients: usize) -> Vec<usize> {
        let mut free = limit;
        let taken = |_| {
            let mut own = 0;
            while free > 0 && leaves_room(limit, free, own + 1) {
                own += 1;
                free -= 1;
            }
            own
        };
        (0..clients).map(taken).collect()
    }

    #[test]
    fn a_greedy_client_leaves_a_quarter_and_later_ones_half_of_the_rest() {
        assert_eq!(greedy(4_096, 5), [3_072, 512, 256, 128, 64]);
        // A client without any unit gets one as long as one is free.
        assert_eq!(greedy(4, 3), [3, 1, 0]);
        assert_eq!(greedy(1, 2), [1, 0]);
    }
}
