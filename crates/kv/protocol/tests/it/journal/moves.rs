//! The same journal with six nodes. Owners move the stream between groups of them and change their
//! minds, and candidates begin with the voters of any earlier range map (R32).

use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::World;
use crate::rng::for_each_seed;

/// Disjoint groups, overlapping ones, and a single node.
const GROUPS: [&[usize]; 5] = [&[0, 1, 2], &[3, 4, 5], &[0, 1, 3], &[2, 4, 5], &[3]];

impl World {
    fn with_moves(seed: u64) -> Self {
        Self {
            // A move takes three commits, and each needs more nodes.
            steps_per_fault: [30, 100, 200][seed as usize % 3],
            most_entries: 6,
            loses_disks: seed.is_multiple_of(2),
            ..Self::with_nodes(seed, 6)
        }
    }

    fn move_stream(&mut self) {
        let owner = self.likely_owner();
        // A single node does not survive the loss of its disk.
        let target = GROUPS[self.rng.below(GROUPS.len() - usize::from(self.loses_disks))];
        let replaces = self.rng.one_in(100);
        self.candidates[owner].begin_move(target, replaces);
        self.values += 1;
        let arrived = self.candidates[owner].continue_move(self.values);
        if arrived.as_ref() != self.mapped.last() {
            self.mapped.extend(arrived);
        }
    }

    fn run_moves(&mut self) {
        for _ in 0..3_000 {
            self.step();
            if self.rng.one_in(3) {
                self.move_stream();
                self.send();
            }
        }
        self.heal();
    }
}

#[test]
fn committed_entries_stay_while_the_voters_change() {
    let moves = AtomicUsize::new(0);
    for_each_seed(60, |seed| {
        let mut world = World::with_moves(seed);
        world.run_moves();
        moves.fetch_add(world.mapped.len() - 1, Ordering::Relaxed);
    });
    let moves = moves.into_inner();
    println!("{moves} moves");
    assert!(moves > 60, "{moves} moves: the model is idle");
}

#[test]
fn the_model_notices_candidates_that_trust_their_maps() {
    let fails = |seed: u64| {
        let run = || {
            let mut world = World::with_moves(seed);
            for candidate in &mut world.candidates {
                candidate.trusts_map = true;
            }
            world.run_moves();
        };
        let panic = catch_unwind(run).err();
        panic.is_some_and(|panic| {
            panic
                .downcast_ref::<String>()
                .is_some_and(|what| what.contains("I7"))
        })
    };
    assert!((0..60).any(fails));
}
