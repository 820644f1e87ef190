//! The predicates of a scan: tests of a row's value, compared byte by byte. They are pushed down:
//! storage nodes evaluate them on stored rows, query processors on a transaction's own writes.

use meridian_types::limits;

use crate::error::{KvError, KvResult, check_limit};
use crate::v1::Predicate;
use crate::v1::predicate::Op;

/// Most predicates of one scan.
const MAX_PREDICATES: usize = 64;
/// Most bytes of their operands together: they are sent again with the request for each page.
const MAX_OPERAND_BYTES: usize = 4 << 20;

/// Refuses predicates that exceed a limit or have an unknown operator.
pub fn check(predicates: &[Predicate]) -> KvResult<()> {
    check_limit("predicates of a scan", predicates.len(), MAX_PREDICATES)?;
    let total = predicates.iter().map(|predicate| predicate.operand.len()).sum();
    check_limit("bytes of a scan's predicates", total, MAX_OPERAND_BYTES)?;
    predicates.iter().try_for_each(check_one)
}

fn check_one(predicate: &Predicate) -> KvResult<()> {
    check_limit(
        "length of a predicate's operand in bytes",
        predicate.operand.len(),
        limits::MAX_LARGE_VALUE_BYTES,
    )?;
    match Op::try_from(predicate.op) {
        Ok(Op::Unspecified) | Err(_) => Err(KvError::invalid(format!(
            "predicate operator {} is not known",
            predicate.op
        ))),
        Ok(_) => Ok(()),
    }
}

/// Whether every predicate holds for the value.
pub fn all_hold(predicates: &[Predicate], value: &[u8]) -> bool {
    predicates.iter().all(|predicate| holds(predicate, value))
}

fn holds(predicate: &Predicate, value: &[u8]) -> bool {
    let operand = predicate.operand.as_ref();
    match predicate.op() {
        Op::Unspecified => false,
        Op::Prefix => value.starts_with(operand),
        Op::Contains => memchr::memmem::find(value, operand).is_some(),
        Op::Equal => value == operand,
        Op::NotEqual => value != operand,
        Op::Less => value < operand,
        Op::LessOrEqual => value <= operand,
        Op::Greater => value > operand,
        Op::GreaterOrEqual => value >= operand,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn predicate(op: i32, operand: &'static str) -> Predicate {
        Predicate {
            op,
            operand: operand.into(),
        }
    }

    fn test(op: Op, operand: &'static str, value: &str) -> bool {
        all_hold(&[predicate(op.into(), operand)], value.as_bytes())
    }

    #[test]
    fn every_operator_compares_bytes() {
        let expected = [
            (Op::Prefix, [false, true, false]),
            (Op::Contains, [false, true, true]),
            (Op::Equal, [false, true, false]),
            (Op::NotEqual, [true, false, true]),
            (Op::Less, [true, false, false]),
            (Op::LessOrEqual, [true, true, false]),
            (Op::Greater, [false, false, true]),
            (Op::GreaterOrEqual, [false, true, true]),
        ];
        for (op, expected) in expected {
            let holds = ["a", "b", "cb"].map(|value| test(op, "b", value));
            assert_eq!(holds, expected, "{op:?}");
        }
        assert!(test(Op::Prefix, "ab", "abc") && test(Op::Contains, "bc", "abcd"));
        assert!(test(Op::Less, "b", "aa") && test(Op::NotEqual, "a", ""));
        assert!(!test(Op::Contains, "abc", "ab"));
    }

    #[test]
    fn an_empty_operand_is_a_prefix_of_every_value_and_contained_in_it() {
        assert!(test(Op::Prefix, "", "") && test(Op::Contains, "", ""));
        assert!(test(Op::Prefix, "", "a") && test(Op::Contains, "", "a"));
    }

    #[test]
    fn every_predicate_must_hold() {
        let both = [
            predicate(Op::Prefix.into(), "a"),
            predicate(Op::Less.into(), "ab"),
        ];
        assert!(all_hold(&both, b"aa"));
        assert!(!all_hold(&both, b"ac"));
        assert!(all_hold(&[], b"ac"));
    }

    #[test]
    fn unknown_operators_and_exceeded_limits_are_refused() {
        for op in [Op::Unspecified.into(), 99] {
            let refused = check(&[predicate(op, "")]);
            assert!(matches!(refused, Err(KvError::Invalid { .. })), "{op}");
        }
        let known = predicate(Op::Equal.into(), "");
        assert_eq!(check(&vec![known.clone(); MAX_PREDICATES]), Ok(()));
        let long = |length: usize| Predicate {
            operand: vec![0; length].into(),
            ..known.clone()
        };
        let too_many = vec![known.clone(); MAX_PREDICATES + 1];
        let too_long = vec![long(limits::MAX_LARGE_VALUE_BYTES + 1)];
        let too_long_together = vec![long(limits::MAX_LARGE_VALUE_BYTES); 5];
        for predicates in [too_many, too_long, too_long_together] {
            let refused = check(&predicates);
            assert!(matches!(refused, Err(KvError::LimitExceeded { .. })));
        }
    }
}
