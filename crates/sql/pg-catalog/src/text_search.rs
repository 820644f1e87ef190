//! The configurations, dictionaries, templates and the parser of full-text search.

use meridian_sql_functions::text_search::{DEFAULT_PARSER, KINDS, has_stop_words, mapping};
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::ADMINISTRATOR;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::types::text_search::configurations::{LANGUAGES, Language, SIMPLE, UNACCENT};
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::arguments::oid_at;
use crate::declare::{NO_OID, relation};
use crate::dependencies::{Address, Target};
use crate::roles::owner_oid;

const SIMPLE_TEMPLATE: Oid = Oid(3_727);
const SNOWBALL_TEMPLATE: Oid = Oid(13_150);
const UNACCENT_TEMPLATE: Oid = Oid(UNACCENT.0 + 1);

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_ts_config = 3602;
        |env| for language in LANGUAGES;
        oid: oid = language.configuration,
        cfgname: name = language.name,
        cfgnamespace: oid = PG_CATALOG,
        cfgowner: oid = owner_oid(env, ADMINISTRATOR),
        cfgparser: oid = DEFAULT_PARSER,
    },
    relation! {
        PG_CATALOG.pg_ts_config_map = 3603;
        |_| for (language, kind, dictionary) in LANGUAGES.iter().flat_map(|language| {
            KINDS.iter().filter_map(move |(kind, ..)| Some((language, *kind, mapping(language, *kind)?)))
        });
        mapcfg: oid = language.configuration,
        maptokentype: int4 = kind as i32,
        mapseqno: int4 = 1_i32,
        mapdict: oid = dictionary.dictionary,
    },
    relation! {
        PG_CATALOG.pg_ts_dict = 3600;
        |env| for (oid, name, schema, template, options) in dictionaries(env);
        oid: oid = oid,
        dictname: name = name,
        dictnamespace: oid = schema,
        dictowner: oid = owner_oid(env, ADMINISTRATOR),
        dicttemplate: oid = template,
        dictinitoption: text = options,
    },
    relation! {
        PG_CATALOG.pg_ts_parser = 3601;
        |_| for oid in Some(DEFAULT_PARSER).into_iter();
        oid: oid = oid,
        prsname: name = "default",
        prsnamespace: oid = PG_CATALOG,
        prsstart: regproc = NO_OID,
        prstoken: regproc = NO_OID,
        prsend: regproc = NO_OID,
        prsheadline: regproc = NO_OID,
        prslextype: regproc = NO_OID,
    },
    relation! {
        PG_CATALOG.pg_ts_template = 3764;
        |env| for (oid, name, schema) in templates(env);
        oid: oid = oid,
        tmplname: name = name,
        tmplnamespace: oid = schema,
        tmplinit: regproc = NO_OID,
        tmpllexize: regproc = NO_OID,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_ts_config_is_visible", &[Oid::OID], Oid::BOOL, is_visible),
    Descriptor::catalog("pg_ts_dict_is_visible", &[Oid::OID], Oid::BOOL, is_visible),
    Descriptor::catalog("pg_ts_parser_is_visible", &[Oid::OID], Oid::BOOL, is_visible),
    Descriptor::catalog("pg_ts_template_is_visible", &[Oid::OID], Oid::BOOL, is_visible),
];

/// All of them are found without their schema.
fn is_visible(_: &Env, args: &[Datum]) -> SqlResult<Datum> {
    Ok(description(None, oid_at(args, 0)).map_or(Datum::Null, |_| Datum::Bool(true)))
}

fn schema_of_unaccent(env: &Env) -> Option<Oid> {
    env.catalog.extension_schema("unaccent")
}

/// The rows of `pg_depend` by which dumps leave the dictionary and its template to the extension.
pub(super) fn members_of_unaccent(env: &Env) -> Vec<(Address, Address, &'static str)> {
    let Some((_, extension)) = env.catalog.extension("unaccent") else {
        return Vec::new();
    };
    let extension = Target::Extension(extension.oid).address(&env.catalog);
    let members = [(Oid(3_600), UNACCENT, 0), (Oid(3_764), UNACCENT_TEMPLATE, 0)];
    members.map(|member| (member, extension, "e")).into()
}

fn templates(env: &Env) -> impl Iterator<Item = (Oid, &'static str, Oid)> {
    let built_in = [
        (SIMPLE_TEMPLATE, "simple", PG_CATALOG),
        (SNOWBALL_TEMPLATE, "snowball", PG_CATALOG),
    ];
    built_in
        .into_iter()
        .chain(schema_of_unaccent(env).map(|schema| (UNACCENT_TEMPLATE, "unaccent", schema)))
}

/// The OID, name, schema, template and options of each.
fn dictionaries(env: &Env) -> impl Iterator<Item = (Oid, String, Oid, Oid, Option<String>)> {
    let built_in = |language: &Language| {
        let name = language.name;
        let (template, options) = match (name == SIMPLE.name, has_stop_words(language)) {
            (true, _) => (SIMPLE_TEMPLATE, None),
            (_, true) => (
                SNOWBALL_TEMPLATE,
                Some(format!("language = '{name}', stopwords = '{name}'")),
            ),
            (_, false) => (SNOWBALL_TEMPLATE, Some(format!("language = '{name}'"))),
        };
        (
            language.dictionary,
            language.dictionary_name(),
            PG_CATALOG,
            template,
            options,
        )
    };
    let rules = || Some("rules = 'unaccent'".to_owned());
    let unaccent = |schema| {
        (
            UNACCENT,
            "unaccent".to_owned(),
            schema,
            UNACCENT_TEMPLATE,
            rules(),
        )
    };
    LANGUAGES
        .iter()
        .map(built_in)
        .chain(schema_of_unaccent(env).map(unaccent))
}

/// The comment on one of these objects. `class`: the catalog that it must be in.
pub(super) fn description(class: Option<Oid>, oid: Oid) -> Option<String> {
    let language = LANGUAGES
        .iter()
        .find(|found| [found.configuration, found.dictionary].contains(&oid));
    let (own, text) = match (oid, language) {
        (DEFAULT_PARSER, _) => (3_601, "default word parser".to_owned()),
        (SIMPLE_TEMPLATE, _) => (3_764, "lower case and stop words".to_owned()),
        (SNOWBALL_TEMPLATE, _) => (3_764, "snowball stemmer".to_owned()),
        (UNACCENT_TEMPLATE, _) => (3_764, "removal of accents".to_owned()),
        (UNACCENT, _) => (3_600, "removal of accents".to_owned()),
        _ if oid == SIMPLE.configuration => (3_602, "simple configuration".to_owned()),
        _ if oid == SIMPLE.dictionary => (3_600, "lower case only".to_owned()),
        (_, Some(found)) if oid == found.configuration => {
            (3_602, format!("configuration for {} language", found.name))
        }
        (_, found) => (3_600, format!("snowball stemmer for {} language", found?.name)),
    };
    class.is_none_or(|class| class.0 == own).then_some(text)
}
