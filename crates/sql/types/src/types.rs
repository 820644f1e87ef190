//! Types, by their OIDs in PostgreSQL, and how values are written, compared and converted.
//!
//! | module | purpose |
//! |---|---|
//! | [`text`] | the text form of values: input and output |
//! | [`binary`] | the binary form in PostgreSQL's protocol |
//! | [`long`] | both forms of long values, in parts |
//! | [`cast`] | casts between types |
//! | [`order`] | comparison and hashing |
//! | [`numeric`], [`float`], [`mod@array`] | numbers, arrays and records |
//! | [`datetime`] | dates, times and intervals |
//! | [`json`] | json and jsonb |
//! | [`inet`] | addresses of networks |
//! | [`range`], [`record`] | ranges and multiranges; the input of composite values |
//! | [`text_search`], [`jsonpath`], [`bits`], [`hstore`] | opaque types with a structure |
//! | [`geometry`] | points, lines and areas |
//! | [`ltree`], [`xml`] | paths of labels with their patterns; XML |
//! | [`vector`] | the types of the extension `vector`, and their distances |
//! | [`opaque`] | types that need nothing but their input and output functions |

pub mod array;
pub mod binary;
pub mod bits;
pub mod cast;
pub mod datetime;
mod derived;
mod descriptor;
pub mod float;
pub mod geometry;
pub mod hstore;
pub mod inet;
pub mod json;
pub mod jsonpath;
pub mod long;
pub mod ltree;
pub mod numeric;
pub mod opaque;
pub mod order;
pub mod range;
pub mod record;
pub mod text;
pub mod text_search;
pub mod vector;
pub mod xml;

pub use derived::{MAX_OBJECTS, MAX_RANGE_OBJECTS};
pub use descriptor::{TypeDescriptor, TypeKind};

use std::fmt;

use serde::{Deserialize, Serialize};

/// The object identifier (OID) of a type, table or another object, as in PostgreSQL's catalogues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Oid(pub u32);

impl fmt::Display for Oid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A type with its modifier (typmod), for example the length of varchar(20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Type {
    /// The type.
    pub oid: Oid,
    /// The typmod as PostgreSQL encodes it; -1: none. varchar(n), char(n): n + 4. numeric(p, s):
    /// ((p << 16) | s) + 4. time, timestamp, interval: the precision.
    pub modifier: i32,
}

impl From<Oid> for Type {
    fn from(oid: Oid) -> Self {
        Self { oid, modifier: -1 }
    }
}

/// The category of a type, which decides between overloaded functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// A
    Array,
    /// B
    Boolean,
    /// D
    DateTime,
    /// E
    Enum,
    /// G
    Geometric,
    /// I
    Network,
    /// N
    Numeric,
    /// P
    Pseudo,
    /// R
    Range,
    /// S
    String,
    /// T
    Timespan,
    /// U
    User,
    /// V
    BitString,
    /// X
    Unknown,
    /// C
    Composite,
}

/// A built-in type.
#[derive(Clone, Copy, Debug)]
pub struct BuiltIn {
    /// Its OID.
    pub oid: Oid,
    /// Its name in pg_type.
    pub name: &'static str,
    /// Its name in SQL, as `format_type` shows it.
    pub sql_name: &'static str,
    /// Its array type; 0 if there is none.
    pub array: Oid,
    /// Its category.
    pub category: Category,
    /// Whether it is preferred in its category.
    pub is_preferred: bool,
    /// The length in bytes; -1 if it varies.
    pub length: i16,
}

macro_rules! built_in {
    ($($constant:ident = $oid:literal $name:literal $sql:literal $array:literal $category:ident $preferred:literal $length:literal $($codec:path)?;)*) => {
        impl Oid {
            $(#[doc = concat!("`", $sql, "`")] pub const $constant: Self = Self($oid);)*

            /// The input and output functions of an opaque type.
            pub fn codec(self) -> Option<&'static opaque::Codec> {
                match self.0 {
                    $($($oid => Some(&$codec),)?)*
                    _ => None,
                }
            }
        }

        /// All built-in types, without those of arrays.
        pub const BUILT_IN: &[BuiltIn] = &[
            $(BuiltIn {
                oid: Oid($oid),
                name: $name,
                sql_name: $sql,
                array: Oid($array),
                category: Category::$category,
                is_preferred: $preferred,
                length: $length,
            },)*
        ];
    };
}

built_in! {
    BOOL = 16 "bool" "boolean" 1000 Boolean true 1;
    BYTEA = 17 "bytea" "bytea" 1001 User false -1;
    CHAR = 18 "char" "\"char\"" 1002 String false 1;
    NAME = 19 "name" "name" 1003 String false 64;
    INT8 = 20 "int8" "bigint" 1016 Numeric false 8;
    INT2 = 21 "int2" "smallint" 1005 Numeric false 2;
    INT2VECTOR = 22 "int2vector" "int2vector" 1006 Array false -1;
    INT4 = 23 "int4" "integer" 1007 Numeric false 4;
    REGPROC = 24 "regproc" "regproc" 1008 Numeric false 4;
    TEXT = 25 "text" "text" 1009 String true -1;
    OID = 26 "oid" "oid" 1028 Numeric true 4;
    TID = 27 "tid" "tid" 1010 User false 6;
    XID = 28 "xid" "xid" 1011 User false 4;
    XID8 = 5069 "xid8" "xid8" 271 User false 8 opaque::xid8::CODEC;
    CID = 29 "cid" "cid" 1012 User false 4;
    OIDVECTOR = 30 "oidvector" "oidvector" 1013 Array false -1;
    JSON = 114 "json" "json" 199 User false -1;
    XML = 142 "xml" "xml" 143 User false -1 xml::CODEC;
    PG_NODE_TREE = 194 "pg_node_tree" "pg_node_tree" 0 User false -1;
    POINT = 600 "point" "point" 1017 Geometric false 16 geometry::POINT;
    LSEG = 601 "lseg" "lseg" 1018 Geometric false 32 geometry::LSEG;
    PATH = 602 "path" "path" 1019 Geometric false -1 geometry::PATH;
    BOX = 603 "box" "box" 1020 Geometric false 32 geometry::BOX;
    POLYGON = 604 "polygon" "polygon" 1027 Geometric false -1 geometry::POLYGON;
    LINE = 628 "line" "line" 629 Geometric false 24 geometry::LINE;
    CIRCLE = 718 "circle" "circle" 719 Geometric false 24 geometry::CIRCLE;
    MONEY = 790 "money" "money" 791 Numeric false 8 opaque::money::CODEC;
    PG_LSN = 3220 "pg_lsn" "pg_lsn" 3221 User false 8 opaque::lsn::CODEC;
    CIDR = 650 "cidr" "cidr" 651 Network false -1;
    FLOAT4 = 700 "float4" "real" 1021 Numeric false 4;
    FLOAT8 = 701 "float8" "double precision" 1022 Numeric true 8;
    UNKNOWN = 705 "unknown" "unknown" 0 Unknown false -2;
    MACADDR = 829 "macaddr" "macaddr" 1040 User false 6 opaque::macaddr::CODEC;
    MACADDR8 = 774 "macaddr8" "macaddr8" 775 User false 8 opaque::macaddr8::CODEC;
    INET = 869 "inet" "inet" 1041 Network true -1;
    ACLITEM = 1033 "aclitem" "aclitem" 1034 User false 12;
    BPCHAR = 1042 "bpchar" "character" 1014 String false -1;
    VARCHAR = 1043 "varchar" "character varying" 1015 String false -1;
    CITEXT = 16000 "citext" "citext" 16001 String false -1 opaque::citext::CODEC;
    LTREE = 16160 "ltree" "ltree" 16161 User false -1 ltree::CODEC;
    LQUERY = 16162 "lquery" "lquery" 16163 User false -1 ltree::lquery::CODEC;
    LTXTQUERY = 16164 "ltxtquery" "ltxtquery" 16165 User false -1 ltree::ltxtquery::CODEC;
    DATE = 1082 "date" "date" 1182 DateTime false 4;
    TIME = 1083 "time" "time without time zone" 1183 DateTime false 8;
    TIMESTAMP = 1114 "timestamp" "timestamp without time zone" 1115 DateTime false 8;
    TIMESTAMPTZ = 1184 "timestamptz" "timestamp with time zone" 1185 DateTime true 8;
    INTERVAL = 1186 "interval" "interval" 1187 Timespan true 16;
    TIMETZ = 1266 "timetz" "time with time zone" 1270 DateTime false 12;
    BIT = 1560 "bit" "bit" 1561 BitString false -1 bits::CODEC;
    VARBIT = 1562 "varbit" "bit varying" 1563 BitString true -1 bits::CODEC;
    NUMERIC = 1700 "numeric" "numeric" 1231 Numeric false -1;
    REFCURSOR = 1790 "refcursor" "refcursor" 2201 User false -1;
    REGPROCEDURE = 2202 "regprocedure" "regprocedure" 2207 Numeric false 4;
    REGOPER = 2203 "regoper" "regoper" 2208 Numeric false 4;
    REGOPERATOR = 2204 "regoperator" "regoperator" 2209 Numeric false 4;
    REGCLASS = 2205 "regclass" "regclass" 2210 Numeric false 4;
    REGTYPE = 2206 "regtype" "regtype" 2211 Numeric false 4;
    REGNAMESPACE = 4089 "regnamespace" "regnamespace" 4090 Numeric false 4;
    REGROLE = 4096 "regrole" "regrole" 4097 Numeric false 4;
    REGCOLLATION = 4191 "regcollation" "regcollation" 4192 Numeric false 4;
    INT4RANGE = 3904 "int4range" "int4range" 3905 Range false -1;
    NUMRANGE = 3906 "numrange" "numrange" 3907 Range false -1;
    TSRANGE = 3908 "tsrange" "tsrange" 3909 Range false -1;
    TSTZRANGE = 3910 "tstzrange" "tstzrange" 3911 Range false -1;
    DATERANGE = 3912 "daterange" "daterange" 3913 Range false -1;
    INT8RANGE = 3926 "int8range" "int8range" 3927 Range false -1;
    INT4MULTIRANGE = 4451 "int4multirange" "int4multirange" 6150 Range false -1;
    NUMMULTIRANGE = 4532 "nummultirange" "nummultirange" 6151 Range false -1;
    TSMULTIRANGE = 4533 "tsmultirange" "tsmultirange" 6152 Range false -1;
    TSTZMULTIRANGE = 4534 "tstzmultirange" "tstzmultirange" 6153 Range false -1;
    DATEMULTIRANGE = 4535 "datemultirange" "datemultirange" 6155 Range false -1;
    INT8MULTIRANGE = 4536 "int8multirange" "int8multirange" 6157 Range false -1;
    REGCONFIG = 3734 "regconfig" "regconfig" 3735 Numeric false 4;
    REGDICTIONARY = 3769 "regdictionary" "regdictionary" 3770 Numeric false 4;
    VECTOR = 16280 "vector" "vector" 16281 User false -1 vector::SINGLE;
    HALFVEC = 16282 "halfvec" "halfvec" 16283 User false -1 vector::HALF;
    SPARSEVEC = 16284 "sparsevec" "sparsevec" 16285 User false -1 vector::SPARSE;
    TSVECTOR = 3614 "tsvector" "tsvector" 3643 User false -1 text_search::vector::CODEC;
    TSQUERY = 3615 "tsquery" "tsquery" 3645 User false -1 text_search::query::CODEC;
    JSONPATH = 4072 "jsonpath" "jsonpath" 4073 User false -1 jsonpath::CODEC;
    HSTORE = 16010 "hstore" "hstore" 16011 User false -1 hstore::CODEC;
    RECORD = 2249 "record" "record" 2287 Pseudo false -1;
    ANY = 2276 "any" "\"any\"" 0 Pseudo false 4;
    ANYARRAY = 2277 "anyarray" "anyarray" 0 Pseudo false -1;
    VOID = 2278 "void" "void" 0 Pseudo false 4;
    ANYELEMENT = 2283 "anyelement" "anyelement" 0 Pseudo false 4;
    ANYNONARRAY = 2776 "anynonarray" "anynonarray" 0 Pseudo false 4;
    ANYENUM = 3500 "anyenum" "anyenum" 0 Pseudo false 4;
    ANYRANGE = 3831 "anyrange" "anyrange" 0 Pseudo false -1;
    ANYMULTIRANGE = 4537 "anymultirange" "anymultirange" 0 Pseudo false -1;
    ANYCOMPATIBLE = 5077 "anycompatible" "anycompatible" 0 Pseudo false 4;
    ANYCOMPATIBLEARRAY = 5078 "anycompatiblearray" "anycompatiblearray" 0 Pseudo false -1;
    ANYCOMPATIBLENONARRAY = 5079 "anycompatiblenonarray" "anycompatiblenonarray" 0 Pseudo false 4;
    ANYCOMPATIBLERANGE = 5080 "anycompatiblerange" "anycompatiblerange" 0 Pseudo false -1;
    ANYCOMPATIBLEMULTIRANGE = 4538 "anycompatiblemultirange" "anycompatiblemultirange" 0 Pseudo false -1;
    CSTRING = 2275 "cstring" "cstring" 1263 Pseudo false -2;
    TRIGGER = 2279 "trigger" "trigger" 0 Pseudo false 4;
    EVENT_TRIGGER = 3838 "event_trigger" "event_trigger" 0 Pseudo false 4;
    INTERNAL = 2281 "internal" "internal" 0 Pseudo false 8;
    UUID = 2950 "uuid" "uuid" 2951 User false 16;
    JSONB = 3802 "jsonb" "jsonb" 3807 User false -1;
}

/// The position in [`BUILT_IN`] by the OID of a type or of its array type. Overload resolution
/// looks types up for every candidate.
static POSITIONS: [u8; 16_384] = {
    let mut positions = [u8::MAX; 16_384];
    let mut position = 0;
    while position < BUILT_IN.len() {
        positions[BUILT_IN[position].oid.0 as usize] = position as u8;
        positions[BUILT_IN[position].array.0 as usize] = position as u8;
        position += 1;
    }
    positions
};

impl Oid {
    /// The built-in type with this OID.
    pub fn built_in(self) -> Option<&'static BuiltIn> {
        BUILT_IN
            .get(usize::from(*POSITIONS.get(self.0 as usize)?))
            .filter(|found| found.oid == self)
    }

    /// The extension without which a built-in type, or an array of it, has no name.
    pub fn extension(self) -> Option<&'static str> {
        match self.element().unwrap_or(self) {
            Self::VECTOR | Self::HALFVEC | Self::SPARSEVEC => Some("vector"),
            Self::CITEXT => Some("citext"),
            Self::LTREE | Self::LQUERY | Self::LTXTQUERY => Some("ltree"),
            Self::HSTORE => Some("hstore"),
            _ => None,
        }
    }

    /// The element type, if this is an array of a built-in, composite or range type.
    pub fn element(self) -> Option<Self> {
        match self {
            Self::INT2VECTOR => Some(Self::INT2),
            Self::OIDVECTOR => Some(Self::OID),
            Self(0) => None,
            Self(MAX_OBJECTS..) => self.derived_element(),
            _ => BUILT_IN
                .get(usize::from(*POSITIONS.get(self.0 as usize)?))
                .filter(|found| found.array == self)
                .map(|found| found.oid),
        }
    }

    /// The array type of this built-in, composite or range type.
    pub fn array(self) -> Option<Self> {
        self.built_in()
            .map(|found| found.array)
            .filter(|array| array.0 != 0)
            .or_else(|| self.derived_array())
    }

    /// Whether values of the type are [`Datum::Text`](crate::Datum::Text).
    pub fn is_text(self) -> bool {
        matches!(
            self,
            Self::TEXT | Self::VARCHAR | Self::BPCHAR | Self::NAME | Self::CHAR | Self::UNKNOWN
        )
    }

    /// Whether it is one of the [geometric types](geometry).
    pub fn is_geometric(self) -> bool {
        self.built_in()
            .is_some_and(|found| found.category == Category::Geometric)
    }

    /// The delimiter between values of the type in the text of an array.
    pub fn delimiter(self) -> char {
        if self == Self::BOX { ';' } else { ',' }
    }

    /// Whether the type is collatable.
    pub fn is_collatable(self) -> bool {
        matches!(
            self.element().unwrap_or(self),
            Self::TEXT | Self::VARCHAR | Self::BPCHAR | Self::NAME
        )
    }

    /// Whether values of the type are [`Datum::Oid`](crate::Datum::Oid).
    pub fn is_oid(self) -> bool {
        matches!(
            self,
            Self::OID
                | Self::REGPROC
                | Self::REGPROCEDURE
                | Self::REGOPER
                | Self::REGOPERATOR
                | Self::REGCLASS
                | Self::REGTYPE
                | Self::REGCOLLATION
                | Self::REGNAMESPACE
                | Self::REGROLE
                | Self::REGCONFIG
                | Self::REGDICTIONARY
        )
    }

    /// The category of a built-in type. That of a user's type is in its [`TypeDescriptor`].
    pub fn category(self) -> Category {
        match self.built_in() {
            Some(found) => found.category,
            None if self.element().is_some() => Category::Array,
            None if self.is_composite() => Category::Composite,
            None if self.is_range() || self.is_multirange() => Category::Range,
            None => Category::User,
        }
    }
}
