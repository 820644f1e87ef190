"""Prints rustdoc's types and signatures much as Rust writes them."""

from collections.abc import Callable
from dataclasses import dataclass

from .rustdoc import Json


@dataclass
class Printer:
    """Leaves out the names of parameters, on which no caller relies."""

    name_of: Callable[[int], str]

    def type(self, node: Json) -> str:
        match node:
            case {"resolved_path": path}:
                return self.path(path)
            case {"generic": str(name)} | {"primitive": str(name)} | {"lifetime": str(name)}:
                return name
            case {"type": inner}:
                return self.type(inner)
            case {"const": {"expr": str(expression)}}:
                return expression
            case {"tuple": parts}:
                return f"({self.types(parts)})"
            case {"slice": element}:
                return f"[{self.type(element)}]"
            case {"array": {"type": element, "len": length}}:
                return f"[{self.type(element)}; {length}]"
            case {"borrowed_ref": {"type": inner, "lifetime": lifetime, "is_mutable": is_mutable}}:
                words = [lifetime, "mut" if is_mutable else None, self.type(inner)]
                return "&" + " ".join(filter(None, words))
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"dyn_trait": {"traits": traits}}:
                return "dyn " + " + ".join(self.path(each["trait"]) for each in traits)
            case {"qualified_path": {"self_type": owner, "name": name}}:
                return f"{self.type(owner)}::{name}"
            case {"function_pointer": {"sig": signature}}:
                return f"fn{self.signature(signature)}"
        raise ValueError(f"syntax.py needs a case for the type {node}")

    def types(self, nodes: list[Json]) -> str:
        return ", ".join(map(self.type, nodes))

    def path(self, path: Json) -> str:
        name = self.name_of(path["id"])
        match path["args"]:
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                return f"{name}({self.types(inputs)}){self.output(output)}"
            case {"angle_bracketed": {"args": arguments, "constraints": constraints}}:
                parts = [*map(self.type, arguments), *map(self.constraint, constraints)]
                return f"{name}<{', '.join(parts)}>" if parts else name
        return name

    def constraint(self, node: Json) -> str:
        if "equality" in node["binding"]:
            return f"{node['name']} = {self.type(node['binding']['equality'])}"
        return f"{node['name']}: {self.bounds(node['binding']['constraint'])}"

    def bounds(self, nodes: list[Json]) -> str:
        return " + ".join(map(self.bound, nodes))

    def bound(self, node: Json) -> str:
        match node:
            case {"trait_bound": {"trait": trait, "modifier": modifier}}:
                return ("?" if modifier == "maybe" else "") + self.path(trait)
            case {"outlives": str(lifetime)}:
                return lifetime
            case {"use": captured}:
                return f"use<{', '.join(name for each in captured for name in each.values())}>"
        raise ValueError(f"syntax.py needs a case for the bound {node}")

    def generics(self, node: Json) -> str:
        """The parameters, followed by the predicates of the `where` clause."""
        parts = []
        for parameter in node["params"]:
            kind = parameter["kind"].get("type", {})
            if not kind.get("is_synthetic"):
                bounds = f": {self.bounds(kind['bounds'])}" if kind.get("bounds") else ""
                default = f" = {self.type(kind['default'])}" if kind.get("default") else ""
                parts.append(parameter["name"] + bounds + default)
        for predicate in node["where_predicates"]:
            if bound := predicate.get("bound_predicate"):
                parts.append(f"{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
        return f"<{', '.join(parts)}>" if parts else ""

    def signature(self, node: Json) -> str:
        inputs = (
            ("self: " if name == "self" else "") + self.type(kind) for name, kind in node["inputs"]
        )
        return f"({', '.join(inputs)}){self.output(node['output'])}"

    def output(self, node: Json) -> str:
        return f" -> {self.type(node)}" if node else ""
