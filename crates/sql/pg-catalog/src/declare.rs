//! How a system relation is declared: each column once, with its type and its value.
//!
//! No column has a default, and a value of the wrong type does not compile.

use std::any::Any;

use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::system::Scope;
use meridian_sql_types::value::{Array, Interval};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// A [`Relation`](meridian_sql_ir::system::Relation). The types are those of [`mod@column`].
///
/// ```text
/// relation! {
///     PG_CATALOG.pg_sequence = 2224;
///     |env| for sequence in sequences(env);
///     seqrelid: oid = sequence.oid,
///     seqstart: int8 = sequence.start,
/// }
/// ```
///
/// A relation with rows for each object has `, keys = &[…]` after the OID, and takes the objects
/// from a scope: `|env, scope|`.
///
/// `, is_restricted = true` or `, needs = Needs::Jobs` may follow the OID. A relation that cannot
/// have rows says `empty;` instead of the loop, and has no values.
///
/// A relation whose rows take waiting has `async |run, env| let answers = …; for … in …;`. Only the
/// `let` may await. With keys, it has `|run, env, scope|`.
#[macro_export]
macro_rules! relation {
    (
        $schema:ident . $name:ident = $oid:expr $(, $field:ident = $option:expr)*;
        async |$run:ident, $env:ident $(, $scope:ident)?| let $fetched:pat = $fetch:expr;
        for $item:pat in $items:expr;
        $($column:ident : $ty:ident = $value:expr),+ $(,)?
    ) => {
        relation!(@build $schema $name $oid, [
            needs meridian_sql_ir::system::Needs::Waiting,
            waiting_rows {
                fn waiting_rows<'a>(
                    run: &'a $crate::declare::AnyExecutionContext,
                    $env: &'a $crate::declare::RowsEnv,
                    _scope: &'a $crate::declare::RowsScope,
                ) -> $crate::declare::FutureRows<'a> {
                    Box::pin(async move {
                        use $crate::declare::{Value, column};
                        let $run = $crate::declare::run_of(run)?;
                        $(let $scope = _scope;)?
                        let $fetched = $fetch;
                        let mut rows = Vec::new();
                        for $item in $items {
                            let mut row = Vec::with_capacity([$(stringify!($column)),+].len());
                            $(Value::<column::$ty::Kind>::push_to($value, &mut row);)+
                            rows.push(row);
                        }
                        Ok(rows)
                    })
                }
                Some(waiting_rows as meridian_sql_ir::system::WaitingRows)
            },
            $($field $option,)*
        ], |_, _| Ok(Vec::new()), $($column $ty)+)
    };
    (
        $schema:ident . $name:ident = $oid:expr $(, $field:ident = $option:expr)*;
        empty;
        $($column:ident : $ty:ident),+ $(,)?
    ) => {
        relation!(
            @build $schema $name $oid, [is_empty true, $($field $option,)*], |_, _| Ok(Vec::new()),
            $($column $ty)+
        )
    };
    (
        $schema:ident . $name:ident = $oid:expr $(, $field:ident = $option:expr)*;
        |$env:pat_param| for $($rest:tt)+
    ) => {
        relation!($schema.$name = $oid $(, $field = $option)*; |$env, _| for $($rest)+)
    };
    (
        $schema:ident . $name:ident = $oid:expr $(, $field:ident = $option:expr)*;
        |$env:pat_param, $scope:pat_param| for $item:pat in $items:expr;
        $($column:ident : $ty:ident = $value:expr),+ $(,)?
    ) => {
        relation!(@build $schema $name $oid, [$($field $option,)*], |$env, $scope| {
            use $crate::declare::{Value, column};
            let mut rows = Vec::new();
            for $item in $items {
                let mut row = Vec::with_capacity([$(stringify!($column)),+].len());
                $(Value::<column::$ty::Kind>::push_to($value, &mut row);)+
                rows.push(row);
            }
            Ok(rows)
        }, $($column $ty)+)
    };
    (
        @build $schema:ident $name:ident $oid:expr, [$($field:ident $option:expr,)*], $rows:expr,
        $($column:ident $ty:ident)+
    ) => {
        meridian_sql_ir::system::Relation {
            $($field: $option,)*
            ..meridian_sql_ir::system::Relation {
                oid: $oid,
                schema: $schema,
                name: stringify!($name),
                columns: &[$((stringify!($column), $crate::declare::column::$ty::TYPE)),+],
                is_restricted: false,
                needs: meridian_sql_ir::system::Needs::Nothing,
                is_empty: false,
                keys: &[],
                rows: $rows,
                waiting_rows: None,
                revision: None,
            }
        }
    };
}
pub use relation;

// The signature of `WaitingRows`, under names that no user of the macro imports.
/// The executor's [`ExecutionContext`], whose type `sql-ir` does not know.
pub type AnyExecutionContext = dyn Any + Send + Sync;
/// The environment of the statement that reads a relation.
pub type RowsEnv = Env;
/// The objects whose rows are wanted.
pub type RowsScope = Scope;
/// Rows that take waiting.
pub type FutureRows<'a> = BoxFuture<'a, SqlResult<Vec<Row>>>;

/// The run of the statement that reads a relation.
pub fn run_of(run: &AnyExecutionContext) -> SqlResult<&ExecutionContext> {
    run.downcast_ref()
        .ok_or_else(|| SqlError::internal("a system relation was read without a run"))
}

/// NULL, in a column of any type.
pub const NULL: Datum = Datum::Null;
/// The OID that refers to no object.
pub const NO_OID: Oid = Oid(0);
/// The invalid transaction ID, which PostgreSQL shows where there is nothing to freeze.
pub const NO_XID: Oid = Oid(0);

/// A Rust value that fits columns of a kind.
pub trait Value<Kind>: Sized {
    /// The value of the column.
    fn datum(self) -> Datum;

    /// There are about a thousand columns, so each should cost no more code than a call.
    #[inline(never)]
    fn push_to(self, row: &mut Vec<Datum>) {
        row.push(self.datum());
    }
}

impl<Kind> Value<Kind> for Datum {
    fn datum(self) -> Datum {
        self
    }
}

impl<Kind, T: Value<Kind>> Value<Kind> for Option<T> {
    fn datum(self) -> Datum {
        self.map_or(Datum::Null, T::datum)
    }
}

/// The types of columns. Where PostgreSQL has a type that the engine lacks, the column is `text`.
pub mod column {
    macro_rules! types {
        ($($name:ident $oid:literal $kind:ty,)+) => {$(
            #[doc = concat!("The type `", stringify!($name), "`.")]
            pub mod $name {
                #[allow(unused_imports)] // Only some kinds are declared there.
                use super::super::*;
                /// The OID of the type.
                pub const TYPE: meridian_sql_types::Oid = meridian_sql_types::Oid($oid);
                /// Decides which Rust values fit the column.
                pub type Kind = $kind;
            }
        )+};
    }

    types! {
        bool 16 bool, bytea 17 Datum, char 18 String, name 19 String, int8 20 i64, int2 21 i16,
        int4 23 i32, regproc 24 Oid, text 25 String, oid 26 Oid, float4 700 f32, float8 701 f64,
        inet 869 Datum, varchar 1043 String, yes_or_no 1043 YesOrNo, timestamptz 1184 Datum,
        interval 1186 Interval, regtype 2206 Oid, pg_lsn 3220 Datum, xid 28 Oid,
        int2vector 22 List<i16, 21, 0>, oidvector 30 List<Oid, 26, 0>,
        char_array 1002 List<String, 18, 1>, name_array 1003 List<String, 19, 1>,
        int2_array 1005 List<i16, 21, 1>, text_array 1009 List<String, 25, 1>,
        oid_array 1028 List<Oid, 26, 1>, aclitem_array 1034 List<String, 1033, 1>,
        regtype_array 2211 List<Oid, 2206, 1>, float4_array 1021 List<f32, 700, 1>,
        int8_array 1016 List<i64, 20, 1>, float8_array 1022 List<f64, 701, 1>, numeric 1700 Datum,
    }
}

/// How `information_schema` writes a boolean.
pub struct YesOrNo;

/// An array with this element type and lower bound.
pub struct List<Kind, const ELEMENT: u32, const LOWER: i32>(std::marker::PhantomData<Kind>);

impl<Kind, T: Value<Kind>, const ELEMENT: u32, const LOWER: i32> Value<List<Kind, ELEMENT, LOWER>>
    for Vec<T>
{
    fn datum(self) -> Datum {
        let mut array = Array::new(Oid(ELEMENT), self.into_iter().map(T::datum).collect());
        array.dimensions.iter_mut().for_each(|(lower, _)| *lower = LOWER);
        Datum::Array(array.into())
    }
}

macro_rules! values {
    ($($kind:ty: $($ty:ty),+ => |$value:ident| $datum:expr;)+) => {$($(
        impl Value<$kind> for $ty {
            fn datum(self) -> Datum {
                let $value = self;
                $datum
            }
        }
    )+)+};
}

values! {
    bool: bool => |value| Datum::Bool(value);
    YesOrNo: bool => |value| Datum::text(if value { "YES" } else { "NO" });
    String: &str, String => |value| Datum::text(value);
    String: &String => |value| Datum::text(value.as_str());
    Oid: Oid => |value| Datum::Oid(value);
    i16: i16 => |value| Datum::Int2(value);
    i16: i32, u32, usize => |value| Datum::Int2(value.try_into().unwrap_or(i16::MAX));
    i32: i32 => |value| Datum::Int4(value);
    i32: i64, u32, usize => |value| Datum::Int4(value.try_into().unwrap_or(i32::MAX));
    i64: i64 => |value| Datum::Int8(value);
    i64: i32 => |value| Datum::Int8(value.into());
    i64: u64 => |value| Datum::Int8(value.try_into().unwrap_or(i64::MAX));
    f32: f32 => |value| Datum::Float4(value);
    f64: f64 => |value| Datum::Float8(value);
    Interval: Interval => |value| Datum::Interval(value);
}
