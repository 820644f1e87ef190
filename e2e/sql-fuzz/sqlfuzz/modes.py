"""Settings under which Meridian must give the same answers in another way."""

from collections.abc import Mapping, Sequence

Mode = Mapping[str, str]

SPILLING = {"meridian.spill_rows": "2"}
ONE_ROW = {"meridian.batch_rows": "1"}
# Tables this small would hardly ever be read through an index, or by storage nodes, otherwise.
INDEXES = {"enable_seqscan": "off"}
PUSHDOWN = {"meridian.pushdown": "always"}

MODES: Sequence[Mode] = [
    {},
    INDEXES,
    {"meridian.optimizer": "off"},
    SPILLING,
    INDEXES | {"enable_hashjoin": "off"},
    {"meridian.pushdown": "off"},
    ONE_ROW,
    INDEXES | ONE_ROW | {"enable_hashjoin": "off", "meridian.pushdown": "off"},
    PUSHDOWN,
    ONE_ROW | SPILLING | {"enable_nestloop": "off"},
    INDEXES | PUSHDOWN,
]
"""Seeds take them in turn. Their number is odd, so that each meets both kinds of scripts."""
