use meridian_sql_types::random::Random;

use super::*;
use crate::acl::{Acl, DefaultGrant, Granted, Privilege};
use crate::catalog::{
    Action, Column, EnumType, Extension, ForeignKey, Index, IndexColumn, NewPrivileges, PUBLIC, Publication,
    Schema, Table, View,
};

const SCHEMA: Oid = Oid(20_000);
const PARENT: Oid = Oid(20_010);
const OTHER: Oid = Oid(20_020);
const MOOD: Oid = Oid(20_030);

type Change = fn(&mut Catalog);

fn table(oid: u32, name: &str) -> Table {
    let key = vec![IndexColumn::new(1)];
    let primary = Index {
        is_unique: true,
        ..Index::new(Oid(oid + 1), format!("{name}_pkey"), 1, key)
    };
    Table {
        columns: vec![Column::new(1, "id".to_owned(), Oid::INT4.into())],
        indexes: vec![primary],
        ..Table::new(Oid(oid), SCHEMA, name.to_owned(), "ann".to_owned())
    }
}

fn enumeration(oid: u32, name: &str) -> Object {
    Object::Enum(EnumType {
        oid: Oid(oid),
        array: Oid(oid + 1),
        schema: SCHEMA,
        name: name.to_owned(),
        owner: "ann".to_owned(),
        labels: vec![(0, "sad".to_owned())],
        acl: Acl::default(),
        comment: None,
        uncommitted: Vec::new(),
    })
}

fn schema(oid: u32, name: &str) -> Object {
    Object::Schema(Schema::new(Oid(oid), name.to_owned(), "ann".to_owned()))
}

fn base() -> Catalog {
    let tables = [table(PARENT.0, "parent"), table(OTHER.0, "other")].map(Object::Table);
    let others = [schema(SCHEMA.0, "s"), enumeration(MOOD.0, "mood")];
    Catalog::new(7, tables.into_iter().chain(others))
}

fn alter(catalog: &mut Catalog, oid: Oid, change: impl FnOnce(&mut Object)) {
    let mut object = (**catalog.object(oid).expect("exists")).clone();
    change(&mut object);
    catalog.insert(object);
}

fn alter_parent(catalog: &mut Catalog, change: impl FnOnce(&mut Table)) {
    let mut table = catalog.table(PARENT).expect("exists").clone();
    change(&mut table);
    catalog.insert(Object::Table(table));
}

fn alter_schema(catalog: &mut Catalog, oid: Oid, change: impl FnOnce(&mut Schema)) {
    alter(catalog, oid, |object| {
        if let Object::Schema(schema) = object {
            change(schema);
        }
    });
}

fn create_a(catalog: &mut Catalog) {
    catalog.insert(Object::Table(table(30_000, "a")));
}

fn create_b(catalog: &mut Catalog) {
    catalog.insert(Object::Table(table(40_000, "b")));
}

/// In `public`, over the table `parent`.
fn create_view(catalog: &mut Catalog) {
    catalog.insert(Object::View(View {
        oid: Oid(30_010),
        schema: PUBLIC,
        name: "v".to_owned(),
        owner: "ann".to_owned(),
        columns: Vec::new(),
        query: String::new(),
        search_path: Vec::new(),
        uses: vec![PARENT],
        options: Vec::new(),
        triggers: Vec::new(),
        acl: Acl::default(),
        comment: None,
        conversions: None,
    }));
}

fn create_child(catalog: &mut Catalog) {
    let mut child = table(30_020, "child");
    child.foreign_keys.push(ForeignKey {
        inherited_from: None,
        oid: Oid(30_022),
        name: "key".to_owned(),
        columns: vec![1],
        to: PARENT,
        to_columns: vec![1],
        is_match_full: false,
        on_delete: Action::NoAction,
        on_update: Action::NoAction,
        is_deferrable: false,
        is_deferred: false,
        is_unchecked: false,
        on_delete_columns: Vec::new(),
        is_not_enforced: false,
    });
    catalog.insert(Object::Table(child));
}

fn create_with_moods(catalog: &mut Catalog) {
    let mut table = table(30_030, "days");
    let array = Oid(MOOD.0 + 1);
    table
        .columns
        .push(Column::new(2, "moods".to_owned(), array.into()));
    catalog.insert(Object::Table(table));
}

fn install(catalog: &mut Catalog, schema: Oid, oid: u32) {
    alter_schema(catalog, schema, |schema| {
        schema.extensions.push(Extension {
            oid: Oid(oid),
            name: "pgcrypto".to_owned(),
            version: "1".to_owned(),
            owner: "ann".to_owned(),
            comment: None,
        });
    });
}

fn relabel(catalog: &mut Catalog, labels: &[&str]) {
    alter(catalog, MOOD, |object| {
        if let Object::Enum(found) = object {
            found.labels = (0..).zip(labels.iter().map(ToString::to_string)).collect();
        }
    });
}

fn add_column(catalog: &mut Catalog) {
    alter_parent(catalog, |table| {
        table
            .columns
            .push(Column::new(2, "more".to_owned(), Oid::INT4.into()));
    });
}

fn truncate(catalog: &mut Catalog) {
    alter_parent(catalog, |table| table.storage = 40_010);
}

fn rename(catalog: &mut Catalog) {
    alter_parent(catalog, |table| table.name = "a".to_owned());
}

fn comment(catalog: &mut Catalog) {
    alter_parent(catalog, |table| table.comment = Some("note".to_owned()));
}

fn drop_parent(catalog: &mut Catalog) {
    catalog.remove(PARENT);
}

fn changed(base: &Catalog, change: Change) -> Arc<Catalog> {
    let mut catalog = base.clone();
    catalog.version += 1;
    change(&mut catalog);
    Arc::new(catalog)
}

/// As another process reads it: no descriptor is shared.
fn reloaded(catalog: &Catalog) -> Arc<Catalog> {
    let mut loaded = Catalog::new(
        catalog.version,
        catalog.objects().map(|object| (**object).clone()),
    );
    loaded.set_database(catalog.database.clone());
    Arc::new(loaded)
}

fn merged(ours: Change, theirs: Change) -> Option<Catalog> {
    let base = base();
    let theirs = reloaded(&changed(&base, theirs));
    merge(&base, &changed(&base, ours), &theirs, &|_, _| Vec::new(), false)
}

#[test]
fn changes_that_commute_give_the_result_of_one_after_the_other() {
    let pairs: [(Change, Change); 10] = [
        (create_a, create_b),
        (create_b, drop_parent),
        (rename, |catalog| drop(catalog.remove(OTHER))),
        (create_view, create_child),
        (create_view, comment),
        (create_view, truncate),
        (create_child, add_column),
        (create_with_moods, |catalog| relabel(catalog, &["sad", "glad"])),
        (create_a, |catalog| install(catalog, SCHEMA, 40_000)),
        (create_a, |catalog| {
            let mut database = catalog.database.clone();
            database.connection_limit = Some(3);
            catalog.set_database(database);
        }),
    ];
    for (number, (one, other)) in pairs.into_iter().enumerate() {
        let serial = changed(&changed(&base(), one), other);
        for found in [merged(one, other), merged(other, one)] {
            let found = found.unwrap_or_else(|| panic!("pair {number}"));
            assert!(found.objects().eq(serial.objects()), "pair {number}");
            assert!(found.contents == serial.contents, "pair {number}");
            assert_eq!((found.version, &found.database), (9, &serial.database));
        }
    }
}

#[test]
fn changes_that_do_not_commute_are_refused_in_both_orders() {
    let pairs: [(Change, Change); 19] = [
        (comment, add_column),
        (drop_parent, drop_parent),
        // Names and numbers.
        (create_a, rename),
        (create_a, |catalog| catalog.insert(enumeration(40_000, "a"))),
        (create_a, |catalog| {
            catalog.insert(Object::Table(table(40_000, "a_pkey")))
        }),
        (create_a, |catalog| catalog.insert(schema(30_001, "t"))),
        (
            |catalog| catalog.insert(schema(30_000, "t")),
            |catalog| catalog.insert(schema(40_000, "t")),
        ),
        (
            |catalog| install(catalog, SCHEMA, 30_000),
            |catalog| install(catalog, PUBLIC, 40_000),
        ),
        // Dependencies.
        (create_a, |catalog| drop(catalog.remove(SCHEMA))),
        (create_view, drop_parent),
        (create_view, rename),
        (create_view, add_column),
        (create_view, |catalog| {
            alter_schema(catalog, SCHEMA, |schema| schema.name = "t".to_owned());
        }),
        (create_child, drop_parent),
        (create_child, truncate),
        (create_child, |catalog| {
            alter_parent(catalog, |table| table.indexes.clear())
        }),
        (create_with_moods, |catalog| drop(catalog.remove(MOOD))),
        (create_with_moods, |catalog| relabel(catalog, &["blue"])),
        (
            |catalog| catalog.database.connection_limit = Some(3),
            |catalog| catalog.database.allows_connections = false,
        ),
    ];
    for (number, (one, other)) in pairs.into_iter().enumerate() {
        assert!(merged(one, other).is_none(), "pair {number}");
        assert!(merged(other, one).is_none(), "pair {number}, reversed");
    }
}

#[test]
fn only_a_change_from_before_an_overlay_is_combined() {
    let mentioned: Mentioned<'_> = &|_, _| Vec::new();
    let cover = |base: &Catalog, ours: &Catalog, newest: &Arc<Catalog>| {
        let privileges = NewPrivileges::between(base, newest, mentioned).expect("differ");
        (privileges.over(base), Arc::new(privileges.over(ours)))
    };
    let base = base();
    let granted = changed(&base, |catalog| {
        let entry = Granted::new("bob", "ann", [Privilege::Select].into_iter().collect());
        alter_parent(catalog, |table| table.acl = Acl(vec![entry]));
    });
    let (covered, ours) = cover(&base, &changed(&base, add_column), &granted);
    let merged = merge(&covered, &ours, &granted, mentioned, true).expect("commutes");
    assert_eq!(merged.table(PARENT), changed(&granted, add_column).table(PARENT));

    // This change has copied the privilege, and would bring it back.
    let revoked = reloaded(&base);
    let (covered, ours) = cover(&covered, &changed(&ours, comment), &revoked);
    assert!(merge(&covered, &ours, &revoked, mentioned, true).is_none());
}

#[test]
fn what_a_definition_mentions_is_needed() {
    let base = base();
    let (ours, theirs) = (changed(&base, create_b), changed(&base, drop_parent));
    assert!(merge(&base, &ours, &theirs, &|_, _| vec![OTHER], false).is_some());
    assert!(merge(&base, &ours, &theirs, &|_, _| vec![PARENT], false).is_none());
}

#[test]
fn the_later_commit_must_know_all_objects_of_its_survey_and_the_default_privileges() {
    let later: [(Change, Change); 3] = [
        (
            |catalog| catalog.surveys.extend([Survey::Schema(SCHEMA)]),
            create_a,
        ),
        (
            |catalog| catalog.surveys.extend([Survey::Role("ann".to_owned())]),
            create_view,
        ),
        (create_a, |catalog| {
            alter_schema(catalog, PG_CATALOG, |schema| {
                schema.default_grants.push(DefaultGrant {
                    owner: "ann".to_owned(),
                    kind: "table".to_owned(),
                    granted: Granted::new("bob", "ann", [Privilege::Select].into_iter().collect()),
                });
            });
        }),
    ];
    for (number, (ours, theirs)) in later.into_iter().enumerate() {
        assert!(merged(ours, theirs).is_none(), "pair {number}");
        assert!(merged(theirs, ours).is_some(), "pair {number}, reversed");
    }
    let elsewhere = merged(
        |catalog| catalog.surveys.extend([Survey::Schema(SCHEMA)]),
        create_view,
    );
    assert_eq!(elsewhere.map(|catalog| catalog.surveys.len()), Some(1));
}

#[test]
fn exactly_the_untouched_objects_are_shared_with_theirs() {
    let base = base();
    let ours = changed(&base, |catalog| alter_parent(catalog, |_| {}));
    let theirs = reloaded(&changed(&base, create_a));
    let merged = merge(&base, &ours, &theirs, &|_, _| Vec::new(), false).expect("commutes");
    for (found, object) in merged.objects().zip(theirs.objects()) {
        assert_eq!(Arc::ptr_eq(found, object), object.oid() != PARENT);
    }
}

#[test]
fn new_objects_fit_if_their_names_are_free_and_their_needs_are_met() {
    let names = |ours: Change, theirs: Change| {
        let base = base();
        let latest = reloaded(&changed(&base, theirs));
        // The table `b` mentions `a`.
        let mentioned = |_: &Arc<Catalog>, object: &Object| match object.name() {
            "b" => vec![Oid(30_000)],
            _ => Vec::new(),
        };
        let found = created_since(&base, &[&changed(&base, ours)], &latest, &mentioned);
        found
            .iter()
            .map(|object| object.name().to_owned())
            .collect::<Vec<_>>()
    };
    let create_all: Change = |catalog| {
        for create in [create_a, create_view, create_child, create_b] {
            create(catalog);
        }
    };
    assert_eq!(names(comment, create_all), ["a", "v", "child", "b"]);
    assert_eq!(names(drop_parent, create_all), ["a", "b"]);
    let take_a: Change = |catalog| catalog.insert(enumeration(50_000, "a"));
    assert_eq!(names(take_a, create_all), ["v", "child"]);
    let load_a: Change = |catalog| {
        create_a(catalog);
        let mut loaded = catalog.table(Oid(30_000)).expect("exists").clone();
        loaded.storage = 1 << 31;
        catalog.insert(Object::Table(loaded));
    };
    assert!(names(comment, load_a).is_empty());
    let over_new_column: Change = |catalog| {
        add_column(catalog);
        create_view(catalog);
    };
    assert_eq!(names(|_| {}, over_new_column), [""; 0]);
}

#[test]
fn the_unused_number_is_above_all_but_those_of_rows_committed_ahead() {
    assert_eq!(base().unused_number(), MOOD.0 + 2);
    assert_eq!(changed(&base(), truncate).unused_number(), 40_011);
    let loaded = changed(&base(), |catalog| {
        alter_parent(catalog, |table| table.storage = 1 << 31)
    });
    assert_eq!(loaded.unused_number(), MOOD.0 + 2);
}

#[test]
fn a_new_table_merges_with_its_publication_and_is_not_adopted_without_it() {
    fn publish(catalog: &mut Catalog, member: Oid) {
        let publication = Publication {
            members: vec![(member, Oid(40_001))],
            ..Publication::new(Oid(40_000), "p".to_owned(), "ann".to_owned())
        };
        alter_schema(catalog, PG_CATALOG, |schema| {
            schema.publications.push(publication);
        });
    }
    let of_schema: Change = |catalog| publish(catalog, SCHEMA);
    let of_parent: Change = |catalog| publish(catalog, PARENT);
    for (change, is_adopted) in [(of_schema, false), (of_parent, true)] {
        assert!(merged(create_a, change).is_some());
        assert!(merged(change, create_a).is_some());
        let base = base();
        let latest = changed(&changed(&base, create_a), change);
        let adopted = created_since(&base, &[], &latest, &|_, _| Vec::new());
        assert_eq!(adopted.len(), usize::from(is_adopted));
    }
}

fn set_grant(acl: &mut Acl, value: u32) {
    let entry = Granted::new(
        &format!("u{value}"),
        "ann",
        [Privilege::Select].into_iter().collect(),
    );
    // This also revokes the former entry.
    *acl = Acl(vec![entry]);
}

/// Each gives another field a value that it has never had. The last is only for tables.
const EDITS: [fn(&mut Object, u32); 5] = [
    |object, value| set_grant(object.acl_mut(), value),
    |object, value| match object {
        Object::Table(table) => set_grant(&mut table.columns[0].acl, value),
        _ => object.set_comment(Some(value.to_string())),
    },
    |object, value| object.set_name(format!("n{value}")),
    |object, value| match object {
        Object::Enum(found) => found.labels.push((value.into(), value.to_string())),
        Object::Table(table) => set_grant(&mut table.columns[1].acl, value),
        _ => unreachable!(),
    },
    |object, value| {
        if let Object::Table(table) = object {
            table.indexes[0].name = format!("i{value}");
        }
    },
];

#[test]
fn random_changes_merge_like_a_serial_order_unless_they_share_a_field() {
    // An object, an edit, and its value.
    type Step = (Oid, usize, u32);
    let run = |start: &Catalog, steps: &[Step]| {
        let mut catalog = start.clone();
        for &(oid, edit, value) in steps {
            alter(&mut catalog, oid, |object| EDITS[edit](object, value));
        }
        Arc::new(catalog)
    };
    for seed in 0..500 {
        let random = Random::new(seed, |_| {});
        let below = |bound: usize| (random.fraction() * bound as f64) as usize;
        let [earlier, ours, theirs] = [0..3, 3..5, 5..8].map(|values| {
            let step = |value: u32| {
                let (oid, edits) = [(PARENT, 5), (MOOD, 4)][below(2)];
                (oid, below(edits), value)
            };
            values.map(step).collect::<Vec<Step>>()
        });
        let base = run(&changed(&base(), add_column), &earlier);
        let committed = reloaded(&run(&base, &theirs));
        let found = merge(&base, &run(&base, &ours), &committed, &|_, _| Vec::new(), true);
        let collides = ours
            .iter()
            .any(|own| theirs.iter().any(|other| (own.0, own.1) == (other.0, other.1)));
        assert_eq!(found.is_none(), collides, "seed {seed}");
        if let Some(found) = found {
            let serial = run(&committed, &ours);
            assert!(found.objects().eq(serial.objects()), "seed {seed}");
        }
    }
}

#[test]
fn a_new_owner_takes_over_a_concurrent_grant_only_for_a_column() {
    let base = base();
    let give: Change = |catalog| alter(catalog, PARENT, |object| object.set_owner("eve".to_owned()));
    let given = changed(&base, give);
    let column = changed(&base, |catalog| {
        alter(catalog, PARENT, |object| EDITS[1](object, 1))
    });
    let whole = changed(&base, |catalog| {
        alter(catalog, PARENT, |object| EDITS[0](object, 1))
    });
    for (ours, theirs) in [(&given, &column), (&column, &given)] {
        let found = merge(&base, ours, theirs, &|_, _| Vec::new(), true).expect("commutes");
        assert_eq!(found.table(PARENT), changed(&column, give).table(PARENT));
    }
    assert!(merge(&base, &whole, &given, &|_, _| Vec::new(), true).is_none());
}

#[test]
fn a_grant_for_a_column_ends_with_its_grant_option() {
    let base = changed(&base(), |catalog| {
        let mut option = Granted::new("bob", "ann", [Privilege::Select].into_iter().collect());
        option.grantable = option.privileges;
        alter_parent(catalog, |table| table.acl = Acl(vec![option]));
    });
    let granted = changed(&base, |catalog| {
        let entry = Granted::new("eve", "bob", [Privilege::Select].into_iter().collect());
        alter_parent(catalog, |table| table.columns[0].acl = Acl(vec![entry]));
    });
    let revoked = changed(&base, |catalog| {
        alter_parent(catalog, |table| table.acl = Acl::default())
    });
    for (ours, theirs) in [(&granted, &revoked), (&revoked, &granted)] {
        let found = merge(&base, ours, theirs, &|_, _| Vec::new(), true).expect("commutes");
        assert_eq!(found.table(PARENT), revoked.table(PARENT));
    }
}

#[test]
fn a_dropped_column_is_not_combined_with_a_new_use() {
    let base = changed(&base(), add_column);
    let dropped = changed(&base, |catalog| {
        alter_parent(catalog, |table| table.columns.truncate(1))
    });
    let uses: [Change; 3] = [
        |catalog| alter_parent(catalog, |table| set_grant(&mut table.columns[1].acl, 1)),
        |catalog| {
            alter_parent(catalog, |table| {
                table.columns[0].generated = Some("more".to_owned())
            })
        },
        |catalog| {
            let index = Index::new(Oid(30_000), "i".to_owned(), 2, vec![IndexColumn::new(2)]);
            alter_parent(catalog, |table| table.indexes.push(index));
        },
    ];
    for used in uses.map(|change| changed(&base, change)) {
        for (ours, theirs) in [(&dropped, &used), (&used, &dropped)] {
            assert!(merge(&base, ours, theirs, &|_, _| Vec::new(), true).is_none());
        }
    }
}

#[test]
fn the_columns_of_an_index_are_merged_by_position() {
    let base = vec![IndexColumn::new(1), IndexColumn::new(2)];
    let base = Index::new(Oid(30_000), "i".to_owned(), 2, base);
    let (mut hinted, mut rebuilt) = (base.clone(), base.clone());
    hinted.columns[1].statistics_target = Some(5);
    rebuilt.columns[1].form.is_hashed = true;
    assert_eq!(
        fields::merge(&base, &hinted, &rebuilt),
        Some(hinted.with_entries_of(&rebuilt))
    );
}

#[test]
fn changes_of_different_publications_or_fields_are_combined() {
    let holding = |publications: Vec<Publication>| {
        Object::Schema(Schema {
            publications,
            ..Schema::default()
        })
    };
    let named = |oid: u32, name: &str| Publication::new(Oid(oid), name.to_owned(), "ann".to_owned());
    let [none, first, second, namesake] = [
        vec![],
        vec![named(1, "p")],
        vec![named(2, "q")],
        vec![named(2, "p")],
    ]
    .map(holding);
    let both = holding(vec![named(1, "p"), named(2, "q")]);
    assert_eq!(combine(&none, &first, &second), Some(both));
    let merges_with_first = |other: &Object| {
        let base = Catalog::new(7, [none.clone()]);
        let [ours, theirs] = [&first, other].map(|holder| {
            let mut catalog = base.clone();
            catalog.insert(holder.clone());
            Arc::new(catalog)
        });
        merge(&base, &ours, &theirs, &|_, _| Vec::new(), true).is_some()
    };
    assert!(merges_with_first(&second));
    assert!(!merges_with_first(&namesake));
    let mut extended = named(1, "p");
    extended.members.push((PARENT, Oid(3)));
    let renamed = Publication {
        name: "q".to_owned(),
        ..extended.clone()
    };
    assert_eq!(
        combine(&first, &holding(vec![named(1, "q")]), &holding(vec![extended])),
        Some(holding(vec![renamed]))
    );
}

#[test]
fn a_new_table_follows_the_stored_renames_of_its_owner() {
    let stored = r#"{"oid":11,"name":"pg_catalog","owner":"x","renamed_roles":[["bob","cy"],["cy","di"]]}"#;
    let stored: Schema = serde_json::from_str(stored).expect("decodes");
    let base = base();
    let (mut created, mut renamed) = (base.clone(), base.clone());
    created.insert(Object::Table(Table {
        owner: "bob".to_owned(),
        ..table(30_000, "a")
    }));
    alter_schema(&mut renamed, PG_CATALOG, |schema| {
        schema.renamed_roles = stored.renamed_roles
    });
    let (created, renamed) = (Arc::new(created), Arc::new(renamed));
    for (ours, theirs) in [(&created, &renamed), (&renamed, &created)] {
        let merged = merge(&base, ours, theirs, &|_, _| Vec::new(), true).expect("commutes");
        assert_eq!(merged.table(Oid(30_000)).expect("exists").owner, "di");
        assert_eq!(merged.object(PG_CATALOG), renamed.object(PG_CATALOG));
    }
}

#[test]
fn only_the_latest_renames_of_roles_are_listed() {
    alter_schema(&mut base(), PG_CATALOG, |schema| {
        for number in 0..65 {
            schema.list_renamed_role(&format!("old{number}"), &format!("new{number}"));
        }
        assert_eq!(schema.renamed_roles.len(), 64);
        assert_eq!(schema.renamed_roles[0].0, "old1");
    });
}
