//! Schemas of applications, whose commits write several tables and indexes.

use std::collections::BTreeSet;

use super::*;

const WAREHOUSES: u32 = 10;
const FOUR: [&str; 4] = ["a1", "a2", "a3", "a4"];

/// The key of an index entry with these integers, encoded like those of SQL.
fn entry(table: u8, index: u8, columns: &[u32]) -> Bytes {
    let encoded = |number: &u32| {
        let bytes = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        match u8::try_from(0x11 + number) {
            Ok(small) if *number <= 221 => vec![small],
            _ => [&[0xee + bytes.len() as u8], bytes].concat(),
        }
    };
    table_key(table, index, &Vec::from_iter(columns.iter().flat_map(encoded)))
}

/// The commits of TPC-C.
#[derive(Default)]
struct Tpcc {
    orders: u32,
    /// Each region numbers the rows of `history` from blocks of its own.
    payments: [u32; 2],
}

impl Tpcc {
    fn new_order(&mut self, house: u32, remote: f64, rng: &mut StdRng) -> Vec<Bytes> {
        self.orders += 1;
        let (district, order) = (rng.random_range(1..=10), 3_000 + self.orders / 100);
        let mut keys = vec![entry(2, 1, &[house, district])];
        keys.extend([5, 6, 7].map(|table| entry(table, 1, &[house, district, order])));
        keys.push(entry(5, 2, &[house, district, rng.random_range(1..3_000), order]));
        for _ in 0..2 {
            let supplier = Self::mostly(house, remote, rng);
            keys.push(entry(9, 1, &[supplier, rng.random_range(1..100_000)]));
        }
        keys
    }

    fn mostly(house: u32, others: f64, rng: &mut StdRng) -> u32 {
        match rng.random_bool(others) {
            true => rng.random_range(1..=WAREHOUSES),
            false => house,
        }
    }

    fn draw(&mut self, region: &str, house: u32, rng: &mut StdRng) -> LoadSample {
        if rng.random() {
            return commit(region, self.new_order(house, 0.05, rng));
        }
        let node = u32::from(region == "b");
        self.payments[node as usize] += 1;
        let number = self.payments[node as usize];
        let customer = [
            Self::mostly(house, 0.15, rng),
            rng.random_range(1..=10),
            rng.random_range(1..3_000),
        ];
        let keys = vec![
            entry(1, 1, &[house]),
            entry(2, 1, &[house, rng.random_range(1..=10)]),
            entry(3, 1, &customer),
            entry(
                4,
                1,
                &[100_000 + (number / 1_024 * 2 + node) * 1_024 + number % 1_024],
            ),
        ];
        commit(region, keys)
    }
}

/// The share of the keys that the busiest adjudicator checks, and the ranges of an average commit.
fn spread(world: &mut World, mut draw: impl FnMut(&mut StdRng) -> LoadSample) -> (f64, f64) {
    world.run(MINUTE, HOT, &mut draw);
    assert_eq!(
        world.run(MINUTE / 3, HOT, &mut draw),
        0,
        "{:?}",
        world.map.balance.log
    );
    let drawn = Vec::from_iter((0..DRAWN).map(|_| draw(&mut world.rng)));
    let keys = Vec::from_iter(drawn.iter().flat_map(|commit| &commit.keys));
    let counts = FOUR.map(|node| keys.iter().filter(|key| world.owner_of(key) == node).count());
    let ranges = |commit: &LoadSample| {
        BTreeSet::from_iter(
            commit
                .keys
                .iter()
                .map(|key| world.map.lookup_bytes(key).unwrap().id),
        )
        .len()
    };
    let (most, ranges) = (
        counts.into_iter().max().unwrap(),
        drawn.iter().map(ranges).sum::<usize>(),
    );
    (most as f64 / keys.len() as f64, ranges as f64 / DRAWN as f64)
}

#[test]
fn each_region_gets_its_warehouses_although_the_far_one_commits_slowly() {
    let layouts: [fn(u32) -> bool; 3] = [|house| house > 5, |house| house <= 2, |house| house % 2 == 0];
    for (layout, is_in_b) in layouts.into_iter().enumerate() {
        let (mut world, mut tpcc) = (World::newest(&["a1", "b1"]), Tpcc::default());
        let house_in = |b: bool, rng: &mut StdRng| {
            let houses = std::iter::repeat_with(|| rng.random_range(1..=WAREHOUSES));
            houses.into_iter().find(|house| is_in_b(*house) == b).unwrap()
        };
        let mut run = |world: &mut World, rounds, rate, share| {
            world.run(rounds, rate, |rng| {
                let b = rng.random_bool(share);
                tpcc.draw(if b { "b" } else { "a" }, house_in(b, rng), rng)
            })
        };
        // Region b commits about once a second.
        assert_ne!(run(&mut world, MINUTE, 100, 0.04), 0, "layout {layout}");
        run(&mut world, MINUTE, 200, 0.5);
        assert_eq!(
            run(&mut world, MINUTE, 200, 0.5),
            0,
            "{:?}",
            world.map.balance.log
        );
        assert_eq!(world.owners().len(), 2, "{:?}", world.map.balance.log);
        let mut far = 0;
        for house in (1..=WAREHOUSES).cycle().take(500) {
            let keys = tpcc.new_order(house, 0.0, &mut world.rng);
            let owner = if is_in_b(house) { "b1" } else { "a1" };
            far += usize::from(keys.iter().any(|key| world.owner_of(key) != owner));
        }
        assert!(far <= 5, "layout {layout}: {far} of 500 new orders");
    }
}

#[test]
fn regions_that_share_rising_keys_take_none_from_each_other() {
    let (mut world, mut numbers) = (World::newest(&["a1", "b1"]), [0, 0]);
    let changes = world.run(3 * MINUTE, 100, |rng| {
        let node = rng.random_range(0..2);
        numbers[node as usize] += 1;
        let number = numbers[node as usize];
        let id = 70_000 + (number / 1_024 * 2 + node) * 1_024 + number % 1_024;
        commit(["a", "b"][node as usize], vec![entry(1, 1, &[id])])
    });
    assert_eq!(changes, 0, "{:?}", world.map.balance.log);
}

#[test]
fn warehouses_spread_over_the_adjudicators_and_keep_their_rows_together() {
    let mut tpcc = Tpcc::default();
    let draw = |rng: &mut StdRng| tpcc.draw("a", rng.random_range(1..=WAREHOUSES), rng);
    let (share, ranges) = spread(&mut World::newest(&FOUR), draw);
    assert!(share <= 0.4 && ranges <= 1.8, "{share} {ranges}");
}

#[test]
fn serial_keys_spread_with_their_index_entries() {
    let (mut world, mut id) = (World::newest(&FOUR), 0);
    let (share, ranges) = spread(&mut world, |rng| {
        id += 1;
        let columns = [rng.random_range(0..100_000), rng.random_range(0..1_000), id / 10];
        let entries = (2..)
            .zip(columns)
            .map(|(index, column)| entry(1, index, &[column, id]));
        commit("a", entries.chain([entry(1, 1, &[id])]).collect())
    });
    assert!(share <= 0.3 && ranges == 1.0, "{share} {ranges}");
    let owners = Vec::from_iter((1_025..1_024 + 64).map(|id| world.owner_of(&entry(1, 1, &[id]))));
    assert!(owners.chunk_by(|a, b| a == b).count() <= 8, "{owners:?}");
}

#[test]
fn unrelated_rows_of_four_tables_spread_too() {
    for (scale, most) in [(10, 3), (32, 12)] {
        let (mut world, mut id) = (World::newest(&FOUR), 0);
        let (share, ranges) = spread(&mut world, |rng| {
            id += 1;
            let rows = (1..).zip([1_000_000, 10 * scale, scale]);
            let rows = rows.map(|(table, count)| entry(table, 1, &[rng.random_range(1..=count)]));
            commit("a", rows.chain([entry(4, 1, &[id])]).collect())
        });
        assert!(share <= 0.4 && ranges <= 3.0, "{share} {ranges}");
        let branches = Vec::from_iter((1..=scale).map(|id| world.owner_of(&entry(3, 1, &[id]))));
        let counts = FOUR.map(|node| branches.iter().filter(|owner| **owner == node).count());
        assert!(counts.iter().all(|count| *count <= most), "{branches:?}");
    }
}
