//! The functions, operators and aggregates of the extension `vector`.

use meridian_sql_types::memory::size;
use meridian_sql_types::types::bits;
use meridian_sql_types::types::vector::{self, Metric, Vector, sparse};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::aggregates::strict;
use super::args::{any, array, int, opaque};
use super::compare::{comparison_function, order};
use super::{Accumulator, Aggregate, Function, Operator};

const VECTOR: Oid = Oid::VECTOR;
const HALFVEC: Oid = Oid::HALFVEC;
const SPARSEVEC: Oid = Oid::SPARSEVEC;
const BIT: Oid = Oid::BIT;
/// `double precision[]`: the count and the sums of an average.
const STATE: Oid = Oid(1_022);

fn operand(args: &[Datum], index: usize) -> SqlResult<Vector> {
    Ok(Vector::stored(any(args, index)?.type_of(), opaque(args, index)?))
}

/// The type and the elements of a dense argument.
fn dense(args: &[Datum], index: usize) -> SqlResult<(Oid, Vec<f32>)> {
    let ty = any(args, index)?.type_of();
    Ok((ty, vector::elements(ty, opaque(args, index)?)))
}

fn measure(metric: Metric, args: &[Datum]) -> SqlResult<f64> {
    metric.between(&operand(args, 0)?, &operand(args, 1)?)
}

fn squared_distance(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    vector::squared_distance(&operand(args, 0)?, &operand(args, 1)?).map(Datum::Float8)
}

fn inner_product(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Float8(-measure(Metric::InnerProduct, args)?))
}

/// The angle between two vectors of length 1, as a fraction of the straight one.
fn spherical_distance(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let cosine = (-measure(Metric::InnerProduct, args)?).clamp(-1.0, 1.0);
    Ok(Datum::Float8(cosine.acos() / std::f64::consts::PI))
}

fn dimensions(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let count = vector::dimensions(any(args, 0)?.type_of(), opaque(args, 0)?);
    Ok(Datum::Int4(count as i32))
}

fn norm(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Float8(operand(args, 0)?.norm()))
}

fn normalize(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = operand(args, 0)?;
    let norm = value.norm();
    let scaled = |element: f32| match norm > 0.0 {
        true => (f64::from(element) / norm) as f32,
        false => 0.0,
    };
    match value {
        Vector::Dense(ty, elements) => vector::datum(ty, &Vec::from_iter(elements.into_iter().map(scaled))),
        Vector::Sparse(dimensions, pairs) => {
            let pairs = pairs.into_iter().map(|(index, element)| (index, scaled(element)));
            sparse::datum(dimensions, pairs.filter(|pair| pair.1 != 0.0).collect())
        }
        Vector::Bits(..) => Err(SqlError::internal("a bit string cannot be normalized")),
    }
}

fn quantize(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    bits::datum(BIT, dense(args, 0)?.1.into_iter().map(|element| element > 0.0))
}

fn subvector(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let ((ty, elements), start) = (dense(args, 0)?, int(args, 1)? - 1);
    let [start, end] = [start, start + int(args, 2)?].map(|at| at.clamp(0, elements.len() as i64) as usize);
    vector::datum(ty, elements.get(start..end).unwrap_or_default())
}

fn concatenate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let ((ty, a), (_, b)) = (dense(args, 0)?, dense(args, 1)?);
    vector::datum(ty, &[a, b].concat())
}

/// Replaces each element by its result with the other's. `keeps_non_zero`: only a zero gives zero.
fn apply(
    ty: Oid,
    (elements, others): (&mut [f32], &[f32]),
    operation: fn(f32, f32) -> f32,
    keeps_non_zero: bool,
) -> SqlResult<()> {
    vector::check_same_dimensions(ty, elements.len(), others.len())?;
    for (element, other) in elements.iter_mut().zip(others) {
        let result = vector::rounded(ty, operation(*element, *other));
        let may_be_zero = !keeps_non_zero || *element == 0.0 || *other == 0.0;
        meridian_sql_types::types::float::check_float(result.into(), false, may_be_zero)?;
        *element = result;
    }
    Ok(())
}

fn elementwise(args: &[Datum], operation: fn(f32, f32) -> f32, keeps_non_zero: bool) -> SqlResult<Datum> {
    let ((ty, mut elements), (_, others)) = (dense(args, 0)?, dense(args, 1)?);
    apply(ty, (&mut elements, &others), operation, keeps_non_zero)?;
    vector::datum(ty, &elements)
}

fn add(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    elementwise(args, |a, b| a + b, false)
}

fn subtract(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    elementwise(args, |a, b| a - b, false)
}

fn multiply(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    elementwise(args, |a, b| a * b, true)
}

fn compare(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Int4(order(args)? as i32))
}

/// The sum so far, with its type.
#[derive(Default)]
struct Sum(Option<(Oid, Vec<f32>)>);

impl Accumulator for Sum {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let (ty, elements) = dense(args, 0)?;
        match &mut self.0 {
            Some((_, sums)) => apply(ty, (sums, &elements), |a, b| a + b, false)?,
            None => self.0 = Some((ty, elements)),
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        let sum = self.0.as_ref();
        sum.map_or(Ok(Datum::Null), |(ty, sums)| vector::datum(*ty, sums))
    }

    fn bytes(&self) -> usize {
        size::allocated(size_of::<Self>()) + self.0.as_ref().map_or(0, |(_, sums)| 8 * sums.len())
    }
}

struct Average {
    ty: Oid,
    count: f64,
    sums: Vec<f64>,
}

impl Average {
    fn new(ty: Oid) -> Self {
        Self {
            ty,
            count: 0.0,
            sums: Vec::new(),
        }
    }

    /// The one whose state is an argument of a support function.
    fn of_state(ty: Oid, args: &[Datum], index: usize) -> SqlResult<Self> {
        let state = array(args, index)?;
        let number = |value: &Datum| match value {
            Datum::Float8(number) if state.dimensions.len() == 1 => Some(*number),
            _ => None,
        };
        let numbers: Option<Vec<f64>> = state.values.iter().map(number).collect();
        match numbers.as_deref() {
            Some([count, sums @ ..]) => Ok(Self {
                ty,
                count: *count,
                sums: sums.to_vec(),
            }),
            _ => Err(SqlError::internal("expected state array")),
        }
    }

    fn state(self) -> Datum {
        let numbers = [self.count].into_iter().chain(self.sums);
        Datum::array(Oid::FLOAT8, numbers.map(Datum::Float8).collect())
    }

    fn include(&mut self, count: f64, sums: Vec<f64>) -> SqlResult<()> {
        self.count += count;
        if self.sums.is_empty() {
            self.sums = sums;
        } else if !sums.is_empty() {
            vector::check_expected(self.sums.len(), sums.len())?;
            self.sums.iter_mut().zip(sums).for_each(|(sum, it)| *sum += it);
        }
        Ok(())
    }
}

impl Accumulator for Average {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        self.include(1.0, dense(args, 0)?.1.into_iter().map(f64::from).collect())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        if self.count == 0.0 {
            return Ok(Datum::Null);
        }
        let means = self.sums.iter().map(|sum| (sum / self.count) as f32);
        vector::datum(self.ty, &Vec::from_iter(means))
    }

    fn bytes(&self) -> usize {
        size::allocated(size_of::<Self>()) + 16 * self.sums.len()
    }
}

fn accumulate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut average = Average::of_state(VECTOR, args, 0)?;
    average.add(args.get(1..).unwrap_or_default())?;
    Ok(average.state())
}

fn combine(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (mut average, other) = (
        Average::of_state(VECTOR, args, 0)?,
        Average::of_state(VECTOR, args, 1)?,
    );
    average.include(other.count, other.sums)?;
    Ok(average.state())
}

macro_rules! distance {
    ($metric:ident, $type:ident) => {
        Operator::binary(
            Metric::$metric.operator(),
            $type,
            $type,
            Oid::FLOAT8,
            |_, args| measure(Metric::$metric, args).map(Datum::Float8),
        )
    };
    ($name:literal, $metric:ident, $type:ident) => {
        Function::new($name, &[$type; 2], Oid::FLOAT8, |_, args| {
            measure(Metric::$metric, args).map(Datum::Float8)
        })
    };
}

/// Their comparisons are among those of all types.
pub(super) const OPERATORS: &[Operator] = &[
    distance!(L2, VECTOR),
    distance!(L2, HALFVEC),
    distance!(L2, SPARSEVEC),
    distance!(InnerProduct, VECTOR),
    distance!(InnerProduct, HALFVEC),
    distance!(InnerProduct, SPARSEVEC),
    distance!(Cosine, VECTOR),
    distance!(Cosine, HALFVEC),
    distance!(Cosine, SPARSEVEC),
    distance!(L1, VECTOR),
    distance!(L1, HALFVEC),
    distance!(L1, SPARSEVEC),
    distance!(Hamming, BIT),
    distance!(Jaccard, BIT),
    Operator::binary("+", VECTOR, VECTOR, VECTOR, add),
    Operator::binary("+", HALFVEC, HALFVEC, HALFVEC, add),
    Operator::binary("-", VECTOR, VECTOR, VECTOR, subtract),
    Operator::binary("-", HALFVEC, HALFVEC, HALFVEC, subtract),
    Operator::binary("*", VECTOR, VECTOR, VECTOR, multiply),
    Operator::binary("*", HALFVEC, HALFVEC, HALFVEC, multiply),
    Operator::binary("||", VECTOR, VECTOR, VECTOR, concatenate),
    Operator::binary("||", HALFVEC, HALFVEC, HALFVEC, concatenate),
];

pub(super) const FUNCTIONS: &[Function] = &[
    distance!("l2_distance", L2, VECTOR),
    distance!("l2_distance", L2, HALFVEC),
    distance!("l2_distance", L2, SPARSEVEC),
    distance!("cosine_distance", Cosine, VECTOR),
    distance!("cosine_distance", Cosine, HALFVEC),
    distance!("cosine_distance", Cosine, SPARSEVEC),
    distance!("l1_distance", L1, VECTOR),
    distance!("l1_distance", L1, HALFVEC),
    distance!("l1_distance", L1, SPARSEVEC),
    distance!("vector_negative_inner_product", InnerProduct, VECTOR),
    distance!("halfvec_negative_inner_product", InnerProduct, HALFVEC),
    distance!("sparsevec_negative_inner_product", InnerProduct, SPARSEVEC),
    distance!("hamming_distance", Hamming, BIT),
    distance!("jaccard_distance", Jaccard, BIT),
    Function::new("inner_product", &[VECTOR; 2], Oid::FLOAT8, inner_product),
    Function::new("inner_product", &[HALFVEC; 2], Oid::FLOAT8, inner_product),
    Function::new("inner_product", &[SPARSEVEC; 2], Oid::FLOAT8, inner_product),
    Function::new(
        "vector_l2_squared_distance",
        &[VECTOR; 2],
        Oid::FLOAT8,
        squared_distance,
    ),
    Function::new(
        "halfvec_l2_squared_distance",
        &[HALFVEC; 2],
        Oid::FLOAT8,
        squared_distance,
    ),
    Function::new(
        "sparsevec_l2_squared_distance",
        &[SPARSEVEC; 2],
        Oid::FLOAT8,
        squared_distance,
    ),
    Function::new(
        "vector_spherical_distance",
        &[VECTOR; 2],
        Oid::FLOAT8,
        spherical_distance,
    ),
    Function::new("vector_dims", &[VECTOR], Oid::INT4, dimensions),
    Function::new("vector_dims", &[HALFVEC], Oid::INT4, dimensions),
    Function::new("vector_norm", &[VECTOR], Oid::FLOAT8, norm),
    Function::new("l2_norm", &[HALFVEC], Oid::FLOAT8, norm),
    Function::new("l2_norm", &[SPARSEVEC], Oid::FLOAT8, norm),
    Function::new("l2_normalize", &[VECTOR], VECTOR, normalize),
    Function::new("l2_normalize", &[HALFVEC], HALFVEC, normalize),
    Function::new("l2_normalize", &[SPARSEVEC], SPARSEVEC, normalize),
    Function::new("binary_quantize", &[VECTOR], BIT, quantize),
    Function::new("binary_quantize", &[HALFVEC], BIT, quantize),
    Function::new("subvector", &[VECTOR, Oid::INT4, Oid::INT4], VECTOR, subvector),
    Function::new("subvector", &[HALFVEC, Oid::INT4, Oid::INT4], HALFVEC, subvector),
    Function::new("vector_add", &[VECTOR; 2], VECTOR, add),
    Function::new("halfvec_add", &[HALFVEC; 2], HALFVEC, add),
    Function::new("vector_sub", &[VECTOR; 2], VECTOR, subtract),
    Function::new("halfvec_sub", &[HALFVEC; 2], HALFVEC, subtract),
    Function::new("vector_mul", &[VECTOR; 2], VECTOR, multiply),
    Function::new("halfvec_mul", &[HALFVEC; 2], HALFVEC, multiply),
    Function::new("vector_concat", &[VECTOR; 2], VECTOR, concatenate),
    Function::new("halfvec_concat", &[HALFVEC; 2], HALFVEC, concatenate),
    Function::new("vector_accum", &[STATE, VECTOR], STATE, accumulate),
    Function::new("vector_combine", &[STATE; 2], STATE, combine),
    Function::new("vector_avg", &[STATE], VECTOR, |context, args| {
        Average::of_state(VECTOR, args, 0)?.result(context)
    }),
    Function::new("halfvec_accum", &[STATE, HALFVEC], STATE, accumulate),
    Function::new("halfvec_combine", &[STATE; 2], STATE, combine),
    Function::new("halfvec_avg", &[STATE], HALFVEC, |context, args| {
        Average::of_state(HALFVEC, args, 0)?.result(context)
    }),
    Function::new("vector_cmp", &[VECTOR; 2], Oid::INT4, compare),
    comparison_function!("vector_eq", VECTOR, order, is_eq),
    comparison_function!("vector_ne", VECTOR, order, is_ne),
    comparison_function!("vector_lt", VECTOR, order, is_lt),
    comparison_function!("vector_le", VECTOR, order, is_le),
    comparison_function!("vector_gt", VECTOR, order, is_gt),
    comparison_function!("vector_ge", VECTOR, order, is_ge),
    Function::new("halfvec_cmp", &[HALFVEC; 2], Oid::INT4, compare),
    comparison_function!("halfvec_eq", HALFVEC, order, is_eq),
    comparison_function!("halfvec_ne", HALFVEC, order, is_ne),
    comparison_function!("halfvec_lt", HALFVEC, order, is_lt),
    comparison_function!("halfvec_le", HALFVEC, order, is_le),
    comparison_function!("halfvec_gt", HALFVEC, order, is_gt),
    comparison_function!("halfvec_ge", HALFVEC, order, is_ge),
    Function::new("sparsevec_cmp", &[SPARSEVEC; 2], Oid::INT4, compare),
    comparison_function!("sparsevec_eq", SPARSEVEC, order, is_eq),
    comparison_function!("sparsevec_ne", SPARSEVEC, order, is_ne),
    comparison_function!("sparsevec_lt", SPARSEVEC, order, is_lt),
    comparison_function!("sparsevec_le", SPARSEVEC, order, is_le),
    comparison_function!("sparsevec_gt", SPARSEVEC, order, is_gt),
    comparison_function!("sparsevec_ge", SPARSEVEC, order, is_ge),
];

pub(super) const AGGREGATES: &[Aggregate] = &[
    strict("sum", &[VECTOR], VECTOR, |_| Box::<Sum>::default()),
    strict("avg", &[VECTOR], VECTOR, |_| Box::new(Average::new(VECTOR))),
    strict("sum", &[HALFVEC], HALFVEC, |_| Box::<Sum>::default()),
    strict("avg", &[HALFVEC], HALFVEC, |_| Box::new(Average::new(HALFVEC))),
];
