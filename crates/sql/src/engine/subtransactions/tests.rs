use futures::executor::block_on;

use super::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

type Keys = BTreeMap<Bytes, Option<Bytes>>;

/// The writes, and a copy of them at each savepoint.
#[derive(Default)]
struct Copies {
    keys: Keys,
    savepoints: Vec<(String, Keys)>,
}

impl Copies {
    fn place(&self, name: &str) -> usize {
        self.savepoints
            .iter()
            .rposition(|(known, _)| known == name)
            .unwrap()
    }

    fn roll_back(&mut self, name: &str) {
        let place = self.place(name);
        self.savepoints.truncate(place + 1);
        self.keys = self.savepoints[place].1.clone();
    }
}

/// A store with the limit of a cluster. Each change waits once, so that it can be cancelled.
struct Store(Arc<Mutex<Copies>>);

impl Store {
    fn change<'a>(&'a self, change: impl FnOnce(&mut Copies) + Send + 'a) -> BoxFuture<'a, SqlResult<()>> {
        async move {
            change(&mut self.0.lock().unwrap());
            meridian_sql_executor::pause().await;
            Ok(())
        }
        .boxed()
    }
}

impl Transaction for Store {
    fn get(&self, _: Vec<Bytes>, _: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        async { Err(SqlError::unsupported("reading")) }.boxed()
    }

    fn scan(&self, _: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async { Err(SqlError::unsupported("reading")) }.boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|store| drop(store.keys.insert(key, Some(value))))
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|store| drop(store.keys.insert(key, None)))
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|store| {
            assert!(store.savepoints.len() < meridian_types::limits::MAX_SAVEPOINTS);
            store.savepoints.push((name, store.keys.clone()));
        })
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.change(move |store| store.roll_back(&name))
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|_| {})
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }
}

/// Polls a future a few times. Returns whether that was enough.
fn attempt(mut work: BoxFuture<'_, SqlResult<()>>, polls: usize) -> bool {
    (0..polls).any(|_| (&mut work).now_or_never().map(Result::unwrap).is_some())
}

#[test]
fn the_store_has_the_writes_of_a_model_that_copies_them_at_each_savepoint() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let store = Arc::new(Mutex::new(Copies::default()));
        let txn = Subtransactions::new(Box::new(Store(store.clone())));
        let mut model = Copies::default();
        let mut has_failed = false;
        for step in 0..8_000 {
            let depth = model.savepoints.len();
            // Mostly the innermost one, so that with odd seeds the nesting grows.
            let outward = if random.random_ratio(1, 1_000) {
                random.random_range(0..=depth)
            } else {
                0
            };
            let name = model
                .savepoints
                .get(depth.saturating_sub(1 + outward))
                .map(|(name, _)| name.clone());
            let polls = if name.is_some() && random.random_ratio(1, 20) {
                random.random_range(1..4)
            } else {
                usize::MAX
            };
            let ends = if seed % 2 == 0 { 20 } else { 4 };
            match (random.random_range(0..100), name) {
                (choice, Some(name)) if has_failed || choice < ends => {
                    model.roll_back(&name);
                    has_failed = !attempt(txn.rollback_to(name), polls);
                }
                (choice, Some(name)) if choice < 2 * ends => {
                    model.savepoints.truncate(model.place(&name));
                    txn.release(&name).unwrap();
                }
                (65.., _) => {
                    model.savepoints.push((step.to_string(), model.keys.clone()));
                    block_on(txn.savepoint(step.to_string())).unwrap();
                }
                _ => {
                    let key = Bytes::from(vec![random.random_range(0..12_u8)]);
                    let value = random.random_bool(0.8).then(|| Bytes::from(step.to_string()));
                    model.keys.insert(key.clone(), value.clone());
                    has_failed = !attempt(txn.write(key, value), polls);
                }
            }
            assert!(
                has_failed || store.lock().unwrap().keys == model.keys,
                "seed {seed}, step {step}"
            );
        }
        let log = txn.log();
        let open: usize = log.open.iter().map(|level| level.writes.bytes).sum();
        assert_eq!(log.bytes, log.released.bytes + open);
    }
}
