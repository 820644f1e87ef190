"""Compares the types, functions, operators, casts and settings that PostgreSQL lists.

One that Meridian does not list is *missing* if it cannot be used either, and otherwise *unlisted*.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from . import internals
from .calls import Call, binary_difference, type_name
from .gaps import Gap
from .samples import SAMPLES
from .wire import Servers, Session

# The schema of the library's own objects, which `catalogs` compares.
NOT_OURS = "<> 'lib'::regnamespace"
# Stable functions whose result depends on the session, the time or the OIDs of the server.
UNREPEATABLE = re.compile(r"pg_.*|txid_.*|has_.*|.*_to_xml.*|to_reg.*|reg.*|.*_description|age")
# Their results contain the OIDs of roles or types.
WITH_OIDS = {"aclexplode", "record_send"}


@dataclass(frozen=True, slots=True)
class Entry:
    """A function, an operator or a cast."""

    properties: dict[str, str]
    call: Call


def _type_names(session: Session) -> dict[str, str]:
    return {row[0]: row[1] for row in session.rows("SELECT oid, typname FROM pg_type")}


def _function_call(name: str, types: Sequence[str], kind: str, is_variadic: bool) -> str:
    """A statement with `{}` for each argument."""
    places = ["{}"] * len(types)
    if is_variadic and types[-1] != "any":
        places[-1] = "VARIADIC {}"
    if kind == "ordered":
        direct = ", ".join(places[:-1])
        return f'SELECT "{name}"({direct}) WITHIN GROUP (ORDER BY {{}})'
    if kind == "hypothetical":
        return f'SELECT "{name}"({{0}}) WITHIN GROUP (ORDER BY {{0}})'
    call = f'"{name}"({", ".join(places) or ("*" if kind == "a" else "")})'
    if name.endswith("cmp"):
        # Only the sign means something, and the rest depends on the C library.
        return f"SELECT sign({call})"
    if kind == "f":
        return f"SELECT {call} LIMIT 20"
    return f"SELECT {call}{' OVER ()' * (kind == 'w')} FROM generate_series(1, 3)"


def _call(types: Sequence[str], form: str, is_repeatable: bool, with_extremes: bool) -> Call:
    return Call(types, lambda arguments: form.format(*arguments), is_repeatable, with_extremes)


def functions(session: Session) -> dict[str, Entry]:
    names, found = _type_names(session), {}
    for (
        name,
        inputs,
        result,
        kind,
        order,
        variadic,
        is_set,
        volatility,
        strict,
        defaults,
    ) in session.rows(
        "SELECT proname, proargtypes, prorettype, prokind, aggkind, provariadic, proretset,"
        " provolatile, proisstrict, pronargdefaults"
        " FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid::oid = oid"
        f" WHERE pronamespace {NOT_OURS}"
    ):
        types = [names.get(oid, oid) for oid in inputs.split()]
        signature, result = f"{name}({','.join(types)})", names.get(result, result)
        if internals.FUNCTIONS.fullmatch(f"{signature}:{result}"):
            continue
        properties = {
            "result": f"{kind} {'setof ' * (is_set == 't')}{result}",
            "volatility": volatility,
            "strictness": strict if types else "",
            "defaults": f"{defaults} {names.get(variadic, '')}",
        }
        kind = {"o": "ordered", "h": "hypothetical"}.get(order, kind)
        is_repeatable = volatility == "i" or (
            volatility == "s" and bool(types) and not UNREPEATABLE.fullmatch(name)
        )
        is_repeatable = is_repeatable and name not in WITH_OIDS
        form = _function_call(name, types, kind, variadic != "0")
        found[signature] = Entry(properties, _call(types, form, is_repeatable, False))
    return found


def operators(session: Session) -> dict[str, Entry]:
    names, found = _type_names(session), {}
    for symbol, left, right, result in session.rows(
        "SELECT oprname, oprleft, oprright, oprresult FROM pg_operator"
        f" WHERE oprnamespace {NOT_OURS}"
    ):
        types = [names.get(oid, oid) for oid in (left, right) if oid != "0"]
        form = f"SELECT {'({}) ' * (len(types) - 1)}{symbol} ({{}})"
        signature = f"{symbol}({','.join(types)})"
        found[signature] = Entry(
            {"result": names.get(result, result)}, _call(types, form, True, True)
        )
    return found


def casts(session: Session) -> dict[str, Entry]:
    names, found = _type_names(session), {}
    for source, target, context in session.rows(
        "SELECT castsource, casttarget, castcontext FROM pg_cast"
        f" JOIN pg_type s ON s.oid = castsource AND s.typnamespace {NOT_OURS}"
        f" JOIN pg_type t ON t.oid = casttarget AND t.typnamespace {NOT_OURS}"
    ):
        source, target = names[source], names[target]
        if not internals.TYPES.fullmatch(source):
            # The same number is the OID of another object on each server.
            is_repeatable = not target.startswith("reg")
            call = _call([source], f"SELECT ({{}})::{type_name(target)}", is_repeatable, True)
            found[f"{source}::{target}"] = Entry({"context": context}, call)
    return found


def types(session: Session) -> dict[str, Entry]:
    found = {}
    for name, kind, category, size in session.rows(
        "SELECT typname, typtype, typcategory, typlen FROM pg_type t"
        f" WHERE typnamespace {NOT_OURS}"
        " AND typtype <> 'c' AND typelem NOT IN (SELECT oid FROM pg_type WHERE typtype = 'c')"
    ):
        if not internals.TYPES.fullmatch(name):
            call = _call([name], "SELECT {}", True, True)
            found[name] = Entry({"properties": f"{kind} {category} {size}"}, call)
    return found


def _compare(
    servers: Servers, what: str, expected: dict[str, Entry], listed: dict[str, Entry]
) -> Iterator[Gap]:
    for subject, entry in expected.items():
        if subject in listed:
            for name, value in entry.properties.items():
                if (found := listed[subject].properties[name]) != value:
                    yield Gap(f"{what}: other {name}", subject, f"{found} instead of {value}")
        elif refusal := entry.call.refusal(servers):
            yield Gap(f"{what}: missing", subject, str(refusal))
            continue
        else:
            yield Gap(f"{what}: unlisted", subject)
        if difference := entry.call.difference(servers):
            yield Gap(f"{what}: other values", subject, difference)
        elif (
            what == "type"
            and subject in SAMPLES
            and (difference := binary_difference(servers, subject))
        ):
            yield Gap("type: other binary form", subject, difference)


def _settings(servers: Servers) -> Iterator[Gap]:
    for name, category in servers.postgres.rows("SELECT name, category FROM pg_settings"):
        if internals.CLIENT_SETTINGS.match(category) and not internals.SETTINGS.fullmatch(name):
            answer = servers.meridian.run(f"SHOW {name}")
            if answer.sqlstate:
                yield Gap("setting: missing", name, str(answer))


def compare(servers: Servers) -> Iterator[Gap]:
    readers = {"type": types, "function": functions, "operator": operators, "cast": casts}
    for what, read in readers.items():
        yield from _compare(servers, what, read(servers.postgres), read(servers.meridian))
    yield from _settings(servers)
