//! What a plan or a compiled routine has read of the catalog, so that it outlives unrelated DDL.
//!
//! The catalog notes the reads itself, also those that find nothing. So no part of the binder can
//! forget a dependency, such as a name that a new table would hide.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_sql_types::Oid;
use parking_lot::{Mutex, RwLock};

use super::contents::Search;
use super::{Catalog, Database, Object};

/// A result that needed more reads is valid only for its own catalog.
const MAX_READS: usize = 20_000;
/// So many objects more or fewer outdate no estimate, even if they double the catalog.
const FEW_OBJECTS: usize = 100;

tokio::task_local! {
    static READS: Arc<Mutex<Reads>>;
}

/// Notes a read, if a basis is being recorded.
pub(super) fn note(read: impl FnOnce(&mut Reads)) {
    READS
        .try_with(|reads| read(&mut reads.lock()))
        .unwrap_or_default();
}

/// Questions to a catalog, with their answers.
#[derive(Default)]
pub(super) struct Reads {
    objects: BTreeMap<Oid, Option<Weak<Object>>>,
    searches: BTreeMap<Search, Vec<Oid>>,
    /// The size of the catalog, if an estimate has used it.
    size: Option<usize>,
    /// Whether the maps lack a read, or two catalogs have answered one differently.
    is_incomplete: bool,
    count: usize,
}

impl Reads {
    pub(super) fn add_object(&mut self, oid: Oid, found: Option<&Arc<Object>>) {
        if self.admit(1) {
            let known = self
                .objects
                .entry(oid)
                .or_insert_with(|| found.map(Arc::downgrade));
            self.is_incomplete = !is_same(known.as_ref(), found);
        }
    }

    pub(super) fn add_search(&mut self, search: Search, found: &[Oid]) {
        if self.admit(1 + found.len()) {
            self.is_incomplete = *self.searches.entry(search).or_insert_with(|| found.to_vec()) != found;
        }
    }

    pub(super) fn add_size(&mut self, size: usize) {
        self.size = Some(size);
    }

    /// Adds a read whose answer any change can affect.
    pub(super) fn add_unlisted(&mut self) {
        self.count += 1;
        self.is_incomplete = true;
    }

    /// Counts reads. Returns whether they are worth keeping.
    fn admit(&mut self, count: usize) -> bool {
        self.count += count;
        self.is_incomplete |= self.count > MAX_READS;
        !self.is_incomplete
    }

    fn hold(&self, catalog: &Catalog) -> bool {
        let (mut objects, mut searches) = (self.objects.iter(), self.searches.iter());
        !self.is_incomplete
            && self
                .size
                .is_none_or(|known| is_similar(known, catalog.estimated_size()))
            && objects.all(|(oid, known)| is_same(known.as_ref(), catalog.object(*oid)))
            && searches.all(|(search, known)| catalog.contents.search(search.clone()) == *known)
    }
}

/// Whether catalogs of these sizes deserve the same plan.
fn is_similar(one: usize, other: usize) -> bool {
    one.abs_diff(other) <= one.min(other).max(FEW_OBJECTS)
}

fn is_same(known: Option<&Weak<Object>>, found: Option<&Arc<Object>>) -> bool {
    known.map(Weak::as_ptr) == found.map(Arc::as_ptr)
}

/// The part of a catalog from which a result was computed.
pub struct Basis {
    /// The last catalog for which it held. A version would not do: two transactions may give the
    /// same one to different catalogs.
    confirmed: RwLock<Weak<Catalog>>,
    database: Database,
    reads: Reads,
}

impl Basis {
    /// The result of a future that reads this catalog, with its basis.
    pub async fn of<T>(catalog: &Arc<Catalog>, future: impl Future<Output = T>) -> (T, Self) {
        let reads = Arc::default();
        let result = READS.scope(Arc::clone(&reads), future).await;
        (result, Self::new(catalog, &reads))
    }

    /// The same for a function.
    pub fn of_call<T>(catalog: &Arc<Catalog>, call: impl FnOnce() -> T) -> (T, Self) {
        let reads = Arc::default();
        let result = READS.sync_scope(Arc::clone(&reads), call);
        (result, Self::new(catalog, &reads))
    }

    fn new(catalog: &Arc<Catalog>, reads: &Mutex<Reads>) -> Self {
        let reads = std::mem::take(&mut *reads.lock());
        note(|enclosing| {
            enclosing.count += reads.count;
            enclosing.is_incomplete = true;
        });
        Self {
            confirmed: RwLock::new(Arc::downgrade(catalog)),
            database: catalog.database.clone(),
            reads,
        }
    }

    /// Whether this catalog would give the same result.
    pub fn holds(&self, catalog: &Arc<Catalog>) -> bool {
        if std::ptr::eq(self.confirmed.read().as_ptr(), Arc::as_ptr(catalog)) {
            return true;
        }
        let holds = catalog.overlay.outdated.is_empty()
            && self.database == catalog.database
            && self.reads.hold(catalog);
        if holds {
            *self.confirmed.write() = Arc::downgrade(catalog);
        }
        holds
    }

    /// False only if no read has found a temporary object or schema. It must hold for the catalog.
    pub fn may_have_temporary_objects(&self, catalog: &Catalog) -> bool {
        let Reads {
            objects, searches, ..
        } = &self.reads;
        let found = objects.keys().chain(searches.values().flatten());
        let mut found = found.filter_map(|oid| catalog.object(*oid));
        self.reads.is_incomplete || found.any(|object| catalog.is_temporary_schema(object.schema()))
    }

    /// How many descriptors and entries of the index were visited.
    pub fn visits(&self) -> usize {
        self.reads.count
    }
}
