//! The operator classes of the extension `vector`.

use meridian_sql_types::Oid;
use meridian_sql_types::types::vector::Metric::{self, *};

use super::{OperatorClass, btree};
use crate::catalog::Index;

/// They have no fixed OIDs in PostgreSQL.
pub(super) static ALL: &[OperatorClass] = &[
    class("btree", 16290, "vector_ops", Oid::VECTOR, true),
    class("btree", 16291, "halfvec_ops", Oid::HALFVEC, true),
    class("btree", 16292, "sparsevec_ops", Oid::SPARSEVEC, true),
    class("ivfflat", 16293, "vector_l2_ops", Oid::VECTOR, true),
    class("ivfflat", 16294, "vector_ip_ops", Oid::VECTOR, false),
    class("ivfflat", 16295, "vector_cosine_ops", Oid::VECTOR, false),
    class("ivfflat", 16296, "halfvec_l2_ops", Oid::HALFVEC, false),
    class("ivfflat", 16297, "halfvec_ip_ops", Oid::HALFVEC, false),
    class("ivfflat", 16298, "halfvec_cosine_ops", Oid::HALFVEC, false),
    class("ivfflat", 16299, "bit_hamming_ops", Oid::BIT, false),
    class("hnsw", 16300, "vector_l2_ops", Oid::VECTOR, false),
    class("hnsw", 16301, "vector_ip_ops", Oid::VECTOR, false),
    class("hnsw", 16302, "vector_cosine_ops", Oid::VECTOR, false),
    class("hnsw", 16303, "vector_l1_ops", Oid::VECTOR, false),
    class("hnsw", 16304, "halfvec_l2_ops", Oid::HALFVEC, false),
    class("hnsw", 16305, "halfvec_ip_ops", Oid::HALFVEC, false),
    class("hnsw", 16306, "halfvec_cosine_ops", Oid::HALFVEC, false),
    class("hnsw", 16307, "halfvec_l1_ops", Oid::HALFVEC, false),
    class("hnsw", 16308, "sparsevec_l2_ops", Oid::SPARSEVEC, false),
    class("hnsw", 16309, "sparsevec_ip_ops", Oid::SPARSEVEC, false),
    class("hnsw", 16310, "sparsevec_cosine_ops", Oid::SPARSEVEC, false),
    class("hnsw", 16311, "sparsevec_l1_ops", Oid::SPARSEVEC, false),
    class("hnsw", 16312, "bit_hamming_ops", Oid::BIT, false),
    class("hnsw", 16313, "bit_jaccard_ops", Oid::BIT, false),
];

/// The metrics by the ends of the names of their classes.
const METRICS: [(&str, Metric); 6] = [
    ("_l2_ops", L2),
    ("_ip_ops", InnerProduct),
    ("_cosine_ops", Cosine),
    ("_l1_ops", L1),
    ("_hamming_ops", Hamming),
    ("_jaccard_ops", Jaccard),
];

const fn class(
    method: &'static str,
    oid: u32,
    name: &'static str,
    input: Oid,
    is_default: bool,
) -> OperatorClass {
    OperatorClass {
        method,
        extension: Some("vector"),
        ..btree(oid, name, input, oid, is_default)
    }
}

impl Index {
    /// The distance by which it finds rows, if it is a vector index.
    pub fn metric(&self) -> Option<Metric> {
        let key = self.columns.first().filter(|_| self.is_for_vectors())?;
        let class = key.operator_class.as_deref().unwrap_or("vector_l2_ops");
        let found = METRICS.into_iter().find(|(end, _)| class.ends_with(end));
        found.map(|(_, metric)| metric)
    }
}
