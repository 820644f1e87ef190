"""Replaces OIDs, which differ between servers, by the keys of the rows that they refer to."""

import re
from dataclasses import dataclass, field

Record = dict[str, str | None]

# Columns with the OID of a row in any catalog, and the columns that say in which.
CLASS_COLUMNS = {"objid": "classid", "refobjid": "refclassid", "objoid": "classoid"}
# The catalogs to which the OIDs in views refer.
VIEW_REFERENCES = {
    "pg_roles": {"oid": "pg_authid"},
    "pg_user": {"usesysid": "pg_authid"},
    "pg_shadow": {"usesysid": "pg_authid"},
    "pg_group": {"grosysid": "pg_authid", "grolist": "pg_authid"},
    "pg_sequences": {"data_type": "pg_type"},
}


@dataclass(slots=True)
class Relation:
    """A relation as PostgreSQL declares it."""

    name: str
    """Qualified unless it is in `pg_catalog`."""
    types: dict[str, str] = field(default_factory=dict)
    not_null: list[str] = field(default_factory=list)
    keys: list[list[str]] = field(default_factory=list)
    references: dict[str, str] = field(default_factory=dict)
    """The catalog whose OIDs a column holds."""

    @property
    def natural_key(self) -> list[str] | None:
        return next((key for key in self.keys if "oid" not in key), None)


class Names:
    """The names of the objects of one server."""

    def __init__(self, relations: dict[str, Relation], rows: dict[str, list[Record]]) -> None:
        self._relations = relations
        self._objects = {
            (name, row["oid"]): row for name in rows for row in rows[name] if "oid" in row
        }
        self._names: dict[tuple[str, str], str] = {}

    def exists(self, catalog: str, oid: str) -> bool:
        return oid == "0" or (catalog, oid) in self._objects

    def of(self, catalog: str, oid: str) -> str:
        if (catalog, oid) not in self._names:
            row = self._objects.get((catalog, oid))
            if row is None:
                return "0" if oid == "0" else "unknown"
            relation = self._relations[catalog]
            parts = (self.value(relation, row, name) for name in relation.natural_key or [])
            self._names[catalog, oid] = "<" + " ".join(part or "" for part in parts) + ">"
        return self._names[catalog, oid]

    def catalog_of(self, relation: Relation, row: Record, column: str) -> str | None:
        """The catalog to which a value refers, if it is made of OIDs."""
        if column in CLASS_COLUMNS and CLASS_COLUMNS[column] in row:
            return self._objects.get(("pg_class", row[CLASS_COLUMNS[column]]), {}).get("relname")
        own = relation.name if column == "oid" and relation.keys else None
        return own or (VIEW_REFERENCES.get(relation.name) or relation.references).get(column)

    def value(self, relation: Relation, row: Record, column: str) -> str | None:
        """A value in a form that is the same on all servers."""
        value = row.get(column)
        if value is None:
            return None
        if relation.types[column] == "pg_node_tree":
            return "a tree"
        if catalog := self.catalog_of(relation, row, column):
            return re.sub(r"\d+", lambda oid: self.of(catalog, oid[0]), value)
        if column.endswith("specific_name") or column == "object_name":
            return re.sub(r"(?<=_)\d{2,}$", lambda oid: self.of("pg_proc", oid[0]), value)
        if found := re.fullmatch(r"\d+_(\d+)(_\d+)?_not_null", value):
            owner = "pg_class" if self.exists("pg_class", found[1]) else "pg_type"
            return f"{self.of(owner, found[1])}{found[2] or ''}_not_null"
        if re.fullmatch(r"\w+_ConstraintTrigger_\w+", value):
            return f"{value.rstrip('0123456789')}{row.get('tgtype')}"
        return value
