//! The templates that the sessions of a database share within a node.
//!
//! Each login user has its own, so tenants neither evict nor pay for each other's. Only a
//! template's text and validity decide whether it serves a statement. Its key merely keeps sessions
//! that need different templates from replacing each other's. A hit takes read locks only.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use meridian_sql_ir::expr::Env;
use meridian_sql_types::Context;
use meridian_sql_types::memory::Evictable;
use meridian_sql_types::settings::Generation;
use parking_lot::{Mutex, RwLock};

use super::cache::hold;
use super::eviction::{ByUser, Entries};
use super::literals::Normalized;
use super::templates::Template;

/// Of how many texts without a template the key is remembered.
const MAX_SEEN: usize = 2_048;
/// A text that got no template, perhaps because of one value, tries again after so many lookups.
const RETRY_LOOKUPS: u64 = 100;

/// The templates of a database.
#[derive(Default)]
pub(in crate::engine) struct SharedTemplates(ByUser<UserTemplates>);

#[derive(Default)]
struct UserTemplates {
    entries: RwLock<Entries<Content>>,
    /// The keys of statements that have come once.
    seen: Mutex<BTreeSet<u64>>,
}

enum Content {
    Template(Weak<Template>, Arc<Evictable>),
    /// The text got no template, and has come so many times since.
    Refused(AtomicU64),
}

/// What is known of a normalized text.
pub(super) enum Lookup {
    Found(Arc<Template>),
    /// It has come before, so it deserves a template.
    Repeated,
    Missing,
}

/// A session's access to the templates of its login user.
pub(super) struct Templates {
    shared: Arc<UserTemplates>,
    /// The session ignores the entries that were added before this time.
    discarded: u64,
    /// The settings of its last key, with their hash.
    settings: Option<(Generation, u64)>,
}

impl Templates {
    pub(super) fn new(all: &SharedTemplates, login_user: &str) -> Self {
        Self {
            shared: all.0.of_user(login_user),
            discarded: 0,
            settings: None,
        }
    }

    /// `changes_schema`: the session has an uncommitted catalog.
    pub(super) fn key(&mut self, normalized: &Normalized, context: &Context, changes_schema: bool) -> u64 {
        let (generation, roles) = (context.settings.generation(), &context.roles);
        let settings = match &self.settings {
            Some((known, hash)) if known == generation => *hash,
            _ => self.settings.insert((generation.clone(), hash_of(generation))).1,
        };
        let is_private = changes_schema || context.temporary_schema.is_some() || roles.committed().is_some();
        let session_id = is_private.then_some(context.session_id);
        // The settings include the role and the search path.
        hash_of(&(normalized, settings, roles.version(), session_id))
    }

    pub(super) fn find(&self, key: u64, normalized: &Normalized, env: &Env) -> Lookup {
        let entries = self.shared.entries.read();
        let mut found = None;
        if let Some(content) = entries.get(key, self.discarded) {
            match content {
                Content::Template(template, cached) => {
                    cached.touch();
                    found = template.upgrade();
                }
                Content::Refused(lookups) if lookups.fetch_add(1, Relaxed) < RETRY_LOOKUPS => {
                    return Lookup::Missing;
                }
                Content::Refused(_) => {}
            }
        }
        drop(entries);
        // A template that fails here may still serve other sessions, so it stays until replaced.
        if let Some(template) = found
            && template.normalized == *normalized
            && template.validity.holds(&env.catalog, &env.context)
        {
            return Lookup::Found(template);
        }
        let mut seen = self.shared.seen.lock();
        if seen.remove(&key) {
            return Lookup::Repeated;
        }
        if seen.len() >= MAX_SEEN {
            seen.clear();
        }
        seen.insert(key);
        Lookup::Missing
    }

    /// Keeps a template until its place or its memory is needed, or notes that there is none.
    pub(super) fn add(&self, key: u64, template: Option<&Arc<Template>>, context: &Context) {
        let content = match template {
            Some(template) => {
                // The logical plan, and the first physical one.
                let bytes = 2 * template.bound.properties.bytes + template.normalized.text.len();
                let Some(held) = hold(bytes, context) else { return };
                let cached = context.memory.cache(Box::new((template.clone(), held)));
                Content::Template(Arc::downgrade(template), cached)
            }
            None => Content::Refused(AtomicU64::new(0)),
        };
        let _freed_after_unlocking = self.shared.entries.write().add(key, content, context.session_id);
    }

    /// Makes this session plan its texts again. The others keep each template until it is replaced.
    pub(super) fn discard(&mut self) {
        self.discarded = self.shared.entries.read().time();
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
