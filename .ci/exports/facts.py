"""States the exports of crates as lines, of which a compatible change removes none."""

from collections import deque
from collections.abc import Iterator

from .rustdoc import Crate, Item, Json, Workspace
from .syntax import Printer

# The compiler also implements unstable traits, which differ between its versions.
AUTO_TRAITS = {"Send", "Sync", "Unpin"}
UNSTABLE_TRAITS = {"StructuralPartialEq", "TrivialClone"}


def facts(workspace: Workspace, crates: list[str]) -> set[str]:
    exports = Exports(workspace)
    lines = {line for crate in crates for line in exports.name_items(crate)}
    for item in exports.nameable:
        lines.update(exports.describe(item, exports.names[item]))
    for item in list(exports.mentioned):
        lines.update(exports.describe(item, exports.names[item]))
    return lines


class Exports:
    """The items that have a public path, and the types that their signatures mention.

    Users cannot name the latter, so these may get further fields and variants. But a program can
    use the fields and methods of a value that it was given.
    """

    def __init__(self, workspace: Workspace) -> None:
        self.workspace = workspace
        self.names: dict[Item, str] = {}
        self.nameable: set[Item] = set()
        self.mentioned: list[Item] = []

    def name_items(self, crate: str) -> Iterator[str]:
        """Names each item by its shortest path, and yields a line for each further path."""
        paths: deque[tuple[str, Item | str]] = deque([(crate, self.workspace.crate(crate).root())])
        while paths:
            path, item = paths.popleft()
            if isinstance(item, str):
                yield f"{path} = {item}"
            elif item in self.names:
                yield f"{path} = {self.names[item]}"
            elif item.kind == "module":
                self.names[item] = path
                members = sorted(self.members(item), key=lambda member: member[0])
                paths.extend((f"{path}::{name}", member) for name, member in members)
            else:
                self.names[item] = path
                self.nameable.add(item)

    def members(self, module: Item) -> Iterator[tuple[str, Item | str]]:
        for item in module.children("items"):
            if item.kind != "use":
                yield item["name"], item
                continue
            target = self.workspace.definition(item.crate, item.body["id"])
            if target and item.body["is_glob"]:
                yield from self.members(target)
            else:
                yield item.body["name"], target or self.name_of(item.crate, item.body["id"])

    def name_of(self, crate: Crate, number: int) -> str:
        # Without the modules, between which an item may move.
        home, *_, name = crate.summary(number)["path"]
        short: str = name if home in ("core", "alloc", "std") else f"{home}::{name}"
        item = self.workspace.definition(crate, number)
        if item is None:
            return short
        if item not in self.names:
            self.names[item] = short
            self.mentioned.append(item)
        return self.names[item]

    def printer(self, item: Item) -> Printer:
        return Printer(lambda number: self.name_of(item.crate, number))

    def describe(self, item: Item, name: str) -> Iterator[str]:
        body = item.body
        printer = self.printer(item)
        generics = printer.generics(body["generics"]) if "generics" in body else ""
        match item.kind:
            case "function":
                keyword = "async fn" if body["header"]["is_async"] else "fn"
                yield f"{name}: {keyword}{generics}{printer.signature(body['sig'])}"
                if body["header"]["is_const"]:
                    yield f"{name} is const"
            case "constant" | "assoc_const" | "static":
                yield f"{name}: {printer.type(body['type'])}"
            case "type_alias" | "assoc_type" if body["type"]:
                yield f"{name}: type{generics} = {printer.type(body['type'])}"
            case "assoc_type":
                yield f"{name}: type{generics}: {printer.bounds(body['bounds'])}"
            case "struct":
                yield f"{name}: struct{generics}"
                yield from self.fields(item, name, item in self.nameable)
                yield from self.implementations(item, name)
            case "enum":
                yield f"{name}: enum{generics}"
                if item in self.nameable:
                    yield from self.variants(item, name)
                yield from self.implementations(item, name)
            case "trait":
                yield f"{name}: trait{generics} {printer.bounds(body['bounds'])}".rstrip()
                yield from self.trait_items(item, name)
            case kind:
                yield f"{name}: {kind}"

    def variants(self, enum: Item, name: str) -> Iterator[str]:
        variants = enum.children("variants")
        if is_exhaustive(enum):
            yield f"{name} has only the variants {listed(variants)}"
        for variant in variants:
            path = f"{name}::{variant['name']}"
            yield f"{path}: variant"
            yield from self.fields(variant, path, is_nameable=True)

    def fields(self, item: Item, name: str, is_nameable: bool) -> Iterator[str]:
        match item.body["kind"]:
            case {"tuple": numbers}:
                has_private = None in numbers
            case {"plain": named} | {"struct": named}:
                numbers = named["fields"]
                has_private = named["has_stripped_fields"]
            case _:
                numbers = []
                has_private = False
        fields = [item.crate.item(number) for number in numbers if number is not None]
        if is_nameable and is_exhaustive(item) and not has_private:
            yield f"{name} has only the fields {listed(fields)}"
        for field in fields:
            yield f"{name}.{field['name']}: {self.printer(item).type(field.body)}"

    def trait_items(self, trait: Item, name: str) -> Iterator[str]:
        items = trait.children("items")
        if trait in self.nameable:
            required = [item for item in items if not item.body.get("has_body")]
            yield f"{name} requires only {listed(required)}"
        for item in items:
            yield from self.describe(item, f"{name}::{item['name']}")

    def implementations(self, item: Item, name: str) -> Iterator[str]:
        for block in item.children("impls"):
            if block.body["trait"] is None:
                for member in block.children("items"):
                    if item in self.nameable or is_method(member):
                        yield from self.describe(member, f"{name}::{member['name']}")
            elif self.is_promised(block, item):
                trait = self.printer(item).path(block.body["trait"])
                owner = self.printer(item).type(block.body["for"])
                yield f"{owner} implements {trait}"
                for member in block.children("items"):
                    if member.kind == "assoc_type":
                        yield from self.describe(member, f"{owner} as {trait}::{member['name']}")

    def is_promised(self, block: Item, item: Item) -> bool:
        """Whether users can rely on this implementation of a trait for `item`."""
        body = block.body
        trait = body["trait"]["path"].rpartition("::")[2]
        if body["blanket_impl"] or body["is_negative"] or trait in UNSTABLE_TRAITS:
            return False
        if body["is_synthetic"]:
            return trait in AUTO_TRAITS
        # Conversions from and to internal types are internal.
        numbers = mentioned([body["trait"], body["for"]])
        parts = {self.workspace.definition(block.crate, number) for number in numbers}
        return parts - {None, item} <= self.nameable


def mentioned(node: Json) -> Iterator[int]:
    """The numbers of all items that a type or a path refers to."""
    if isinstance(node, dict):
        if "id" in node:
            yield node["id"]
        yield from mentioned(list(node.values()))
    elif isinstance(node, list):
        for part in node:
            yield from mentioned(part)


def is_exhaustive(item: Item) -> bool:
    return "non_exhaustive" not in item["attrs"]


def is_method(item: Item) -> bool:
    return item.kind == "function" and "self" in dict(item.body["sig"]["inputs"])


def listed(items: list[Item]) -> str:
    return "{" + ", ".join(sorted(item["name"] for item in items)) + "}"
