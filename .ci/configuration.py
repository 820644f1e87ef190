#!/usr/bin/env python3
"""Writes docs/configuration.md from the Rust types that read the configuration file.

    .ci/configuration.py            writes the page
    .ci/configuration.py --check    fails if the page is outdated

It reads the source as rustfmt lays it out, so it needs no build. It follows the fields from the
type of the whole file, and fails at a type or a default that it does not understand.
"""

import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/configuration.md"

# The files in which a type without a crate in its name is looked up, after that of its field.
SHARED = [
    "meridian/src/config/*.rs",
    "kv/adjudicator/src/config.rs",
    "kv/router/src/placement/settings.rs",
    "kv/storage/src/store/engine.rs",
    "base/types/src/role.rs",
]
# The types that the file writes as one value, apart from enums.
SCALARS = re.compile(r"bool|u\d+|usize|String|PathBuf|Duration|ClusterId|DiskId|[(\[]String.*")

HEAD = """\
# Configuration

<!-- Generated from the comments and defaults in the code: .ci/configuration.py -->

These are all keys of `cluster.toml`. [Operations](operations.md#configure) explains the important
choices, and the [sample](../deploy/regions/cluster.toml) is a complete file. Unknown keys are
refused, and `meridian config check` also finds those that contradict each other. The flags and
environment variables of `meridian serve --help` override the file.

A default marked with † is lowered if it does not fit into `memory_bytes`; the node logs that. Rules
such as R20 are defined in the [protocol](protocol.md).
"""

SIZES = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
TIMES = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")]


class UnknownError(Exception):
    """The source has a form that this script cannot read."""


@dataclass(frozen=True)
class Member:
    """A field of a struct, or a variant of an enum with its own fields as `rest`."""

    name: str
    rest: str
    doc: str
    attributes: str


@dataclass(frozen=True)
class Type:
    """A struct or an enum, with the text of the file that defines it."""

    name: str
    is_enum: bool
    doc: str
    attributes: str
    members: list[Member]
    source: str


def read(pattern: str) -> list[str]:
    return [path.read_text("utf-8") for path in sorted((ROOT / "crates").glob(pattern))]


def preamble(lines: str) -> tuple[str, str]:
    """Returns the first paragraph of an item's comment, and its attributes."""
    comment = "\n".join(re.findall(r"^ */// ?(.*)", lines, re.M))
    attributes = " ".join(re.findall(r"^ *#\[.*", lines, re.M))
    return " ".join(comment.split("\n\n")[0].split()), attributes


def members(body: str) -> list[Member]:
    before = r"^((?:(?:///|#\[).*\n)*)"
    item = r"(?:pub )?(\w+)(?:: (.*)| \{\n((?:    .*\n)*)\}| \{\})?,\n"
    body = textwrap.dedent(body)
    if rest := re.sub(before + item, "", body, flags=re.M).strip():
        raise UnknownError(f"neither a field nor a variant: {rest}")
    found = re.findall(before + item, body, re.M)
    return [Member(name, type_ or fields, *preamble(lines)) for lines, name, type_, fields in found]


def find_type(written: str, source: str) -> Type:
    crate, _, name = written.rpartition("::")
    if crate:
        directory = crate.removeprefix("meridian_")
        sources = read(f"*/{directory}/src/config.rs") + read(f"*/{directory}/src/settings.rs")
    else:
        sources = [source, *(text for pattern in SHARED for text in read(pattern))]
    pattern = rf"^((?:(?:///|#\[).*\n)*)pub (struct|enum) {name} \{{\n((?:.*\n)*?)\}}"
    for text in sources:
        if found := re.search(pattern, text, re.M):
            lines, kind, body = found.groups()
            return Type(name, kind == "enum", *preamble(lines), members(body), text)
    raise UnknownError(f"the type {written} is in none of the files that SHARED lists")


def evaluate(expression: str, source: str) -> object:
    """Computes a Rust expression of numbers, durations and constants."""

    def constant(found: re.Match[str]) -> str:
        for text in [source, *read("base/types/src/limits.rs"), *read("base/clock/src/source.rs")]:
            if value := re.search(rf"const {found[1]}: \w+ = (.*);", text):
                return f"({value[1]})"
        raise UnknownError(f"the constant {found[0]} was not found")

    python = re.sub(r"(?:limits::)?\b(?<!u64::)([A-Z][A-Z_]+)\b", constant, expression)
    for rust, replacement in [
        (r"u64::try_from\((.*)\.as_micros\(\)\).*", r"micros(\1)"),
        (r"Duration::from_secs\(", "timedelta(seconds="),
        (r"Duration::from_millis\(", "timedelta(milliseconds="),
        (r"\.as_secs\(\)", "// timedelta(seconds=1)"),
    ]:
        python = re.sub(rust, replacement, python)
    names = {
        "timedelta": timedelta,
        "millis": lambda duration: duration // timedelta(milliseconds=1),
        "micros": lambda duration: duration // timedelta(microseconds=1),
    }
    try:
        return eval(python, {"__builtins__": {}}, names)
    except (SyntaxError, NameError) as error:
        raise UnknownError(f"the default {expression} cannot be computed") from error


def in_units(number: float, units: list[tuple[int, str]]) -> str | None:
    whole = (f"{int(number // size)} {unit}" for size, unit in units if number % size == 0)
    return next(whole, None) if number else None


def show_number(key: str, value: object) -> str:
    if isinstance(value, timedelta) and (text := in_units(value.total_seconds(), TIMES)):
        return '`"{}"`'.format(text.replace(" ", "").replace("min", "m"))
    if not isinstance(value, int):
        raise UnknownError(f"the default of {key} is {value!r}")
    readable = None
    if "_bytes" in key:
        readable = in_units(value, SIZES)
    elif key.endswith("_ms") and value >= 60_000:
        readable = in_units(value / 1_000, TIMES)
    elif key.endswith("_s") and "_per_" not in key:
        readable = in_units(value, TIMES[:-1])
    return f"`{value:_}`" + (f" ({readable})" if readable else "")


def show_value(key: str, expression: str, source: str) -> str:
    """Writes the value of a Rust expression as the file would."""
    if expression == "None":
        return "none"
    if expression == "Self::AUTOMATIC":
        return "automatic"
    if expression in ("true", "false"):
        return f"`{expression}`"
    if text := re.search(r'".*"', expression):
        return f"`{text[0]}`"
    if expression == "Lead::BY_REGIONS":
        return "by regions"
    return show_number(key, evaluate(expression, source))


def default_expression(field: Member, owner: Type) -> str | None:
    """Returns the expression of a field's default, "" for that of its type, None if it has none."""
    if function := re.search(r'default = "(\w+)"', field.attributes):
        body = re.search(rf"fn {function[1]}\(\) -> \w+ \{{\n +(.*)\n\}}", owner.source)
        if not body:
            raise UnknownError(f"the function {function[1]} is not one line of the same file")
        return body[1]
    if not re.search(r"\bdefault\b", owner.attributes):
        is_optional = "default" in field.attributes or field.rest.startswith("Option<")
        return "" if is_optional else None
    if "Default" in owner.attributes:
        return ""
    after = owner.source.partition(f"impl Default for {owner.name} {{")[2]
    # The archive's defaults are those of an empty message, whose zeros `or` replaces.
    if message := re.match(r"\n.*\n +(\w+)::default\(\)\.into\(\)", after):
        after = after.partition(f"impl From<{message[1]}> for {owner.name} {{")[2]
    if converted := re.search(rf"^ +{field.name}: or\(wire\.\w+, (.*)\),$", after, re.M):
        return converted[1]
    line = re.search(rf"^ +{field.name}: (.*),$", after, re.M)
    if not line:
        raise UnknownError(f"the default of {owner.name}::{field.name} is not on one line")
    if line[1] == "wire.url":
        return None
    return "" if "wire." in line[1] or line[1].endswith("::default()") else line[1]


def default_of_type(written: str, type_: Type | None) -> str:
    if written.startswith(("Option<", "Vec<")):
        return "none"
    if type_ is None:
        return {"String": '`""`', "bool": "`false`"}.get(written, "`0`")
    if not type_.is_enum:
        return ""
    for variant in type_.members:
        if "#[default]" in variant.attributes:
            return f'`"{variant.name.lower()}"`'
    chosen = re.search(rf"impl Default for {type_.name} \{{\n.*\n +Self::(\w+)", type_.source)
    if not chosen:
        raise UnknownError(f"{type_.name} has no default")
    return f"`{variant_name(type_, chosen[1])}`"


def variant_name(enum: Type, name: str) -> str:
    tag = re.search(r'tag = "(\w+)"', enum.attributes)
    return f'{{ {tag[1]} = "{name.lower()}" }}' if tag else f'"{name.lower()}"'


def variants(enum: Type) -> Iterator[str]:
    """Explains each value of an enum. One with nested tables must be explained by its field."""
    if "tag" not in enum.attributes and any(variant.rest for variant in enum.members):
        return
    for variant in enum.members:
        fields = "".join(f" `{field.name}`: {field.doc}" for field in members(variant.rest))
        yield f"`{variant_name(enum, variant.name)}`: {variant.doc}{fields}"


def prose(doc: str, source: str) -> str:
    """Replaces the links of a comment to constants by their values."""

    def value(link: re.Match[str]) -> str:
        if link[1] == "Self::AUTOMATIC":
            return "automatic"
        found = evaluate(link[1], source)
        if isinstance(found, timedelta):
            return in_units(found.total_seconds(), TIMES) or str(found)
        return str(found)

    return re.sub(r"\[`([\w:]+)`\]", value, doc)


def listed(file: str, pattern: str) -> set[str]:
    """Returns the keys of services that a table in the code names."""
    found = re.findall(pattern, read(f"meridian/src/{file}")[0])
    if not found:
        raise UnknownError(f"{file} lists no settings")
    return {f"node.settings.{service}.{key}" for service, key in found}


REFUSED = listed("config/settings.rs", r'\(\s*"(\w+)",\s*"(\w+)",\s*"')
LOWERED = listed("memory.rs", r"setting!\(\w+, (\w+)\.(\w+),")


def fields_of(struct: Type, path: str) -> Iterator[tuple[str, Member, Type | None]]:
    """Yields the key, the field and, unless it is a scalar, the type of all that a file may set."""
    for field in struct.members:
        renamed = re.search(r'rename = "(\w+)"', field.attributes)
        key = renamed[1] if renamed else field.name
        if "serde(skip)" in field.attributes or f"{path}.{key}" in REFUSED:
            continue
        inner = re.sub(r"^(?:Option<|Vec<)+(.*?)>+$", r"\1", field.rest)
        yield key, field, None if SCALARS.fullmatch(inner) else find_type(inner, struct.source)


def row(key: str, field: Member, type_: Type | None, struct: Type, path: str) -> str:
    meaning = prose(field.doc, struct.source)
    if not meaning:
        raise UnknownError(f"{struct.name}::{field.name} has no comment")
    expression = default_expression(field, struct)
    if stated := re.search(r" Default: (.*?)\.(?= |$)", meaning):
        default, meaning = stated[1], meaning.replace(stated[0], "")
    elif expression is None:
        default = "required"
    elif expression:
        default = show_value(key, expression, struct.source)
    else:
        default = default_of_type(field.rest, type_)
    if f"{path}.{key}" in LOWERED:
        default += " †"
    name = f"`{key}`"
    if type_ and type_.is_enum:
        meaning = "<br>".join([meaning, *variants(type_)])
    elif type_:
        name = f"[{name}](#{path.replace('.', '')}{key})"
    return f"| {name} | {default} | {meaning} |"


def sections(struct: Type, path: str = "", is_repeated: bool = False) -> Iterator[str]:
    """Yields the section of a struct, and then those of the structs in it."""
    fields = list(fields_of(struct, path))
    if path:
        title = f"[[{path}]]" if is_repeated else f"[{path}]"
        about = re.sub(r"^`[^`]*`: ", "", struct.doc)
        yield "\n".join(
            [
                f"{'###' if '.' in path else '##'} `{title}`\n",
                textwrap.fill(about[0].upper() + about[1:], 100, break_on_hyphens=False),
                "\n| key | default | meaning |\n|---|---|---|",
                *(row(key, field, type_, struct, path) for key, field, type_ in fields),
                "",
            ]
        )
    for key, field, type_ in fields:
        if type_ and not type_.is_enum:
            yield from sections(type_, f"{path}.{key}".lstrip("."), field.rest.startswith("Vec<"))


def main(arguments: list[str]) -> str | None:
    """Returns what is wrong, if anything."""
    if arguments not in ([], ["--check"]):
        return __doc__
    try:
        page = "\n".join([HEAD, *sections(find_type("File", ""))])
    except UnknownError as error:
        return f"{error}: teach .ci/configuration.py to read it"
    if not arguments:
        PAGE.write_text(page, "utf-8")
    elif PAGE.read_text("utf-8") != page:
        return "docs/configuration.md is outdated: run .ci/configuration.py"
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
