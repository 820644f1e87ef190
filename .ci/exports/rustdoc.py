"""The items of a workspace's libraries, from rustdoc's JSON."""

import json
import os
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any


@dataclass(eq=False)
class Crate:
    """What rustdoc has written about one library."""

    document: Json

    def item(self, number: int) -> "Item":
        return Item(self, number)

    def root(self) -> "Item":
        return self.item(self.document["root"])

    def summary(self, number: int) -> Json:
        """The kind and the defining path of an item, also of another crate."""
        return self.document["paths"][str(number)]


@dataclass(frozen=True)
class Item:
    """An item in the crate that defines it."""

    crate: Crate
    number: int

    def __getitem__(self, key: str) -> Json:
        return self.crate.document["index"][str(self.number)][key]

    @property
    def kind(self) -> str:
        return str(next(iter(self["inner"])))

    @property
    def body(self) -> Json:
        return self["inner"][self.kind]

    def children(self, key: str) -> list["Item"]:
        return [self.crate.item(number) for number in self.body[key]]


class Workspace:
    """Documents libraries on demand.

    `cargo doc` would check all dependencies again, which takes minutes. So rustdoc is called
    directly, with the libraries of the ordinary build.
    """

    def __init__(self, root: Path, targets: list[str]) -> None:
        def cargo(*arguments: str) -> list[Json]:
            output = subprocess.check_output(["cargo", *arguments], cwd=root, text=True)
            return [json.loads(line) for line in output.splitlines()]

        messages = cargo("build", "--quiet", "--message-format=json-render-diagnostics", *targets)
        [metadata] = cargo("metadata", "--format-version=1", "--filter-platform=host-tuple")
        self.out_dirs = {m["package_id"]: m["out_dir"] for m in messages if "out_dir" in m}
        self.dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
        libraries = [
            message
            for message in messages
            if message["reason"] == "compiler-artifact"
            and {"lib", "rlib", "proc-macro"} & set(message["target"]["kind"])
        ]
        # Build scripts use some libraries too, but with fewer features.
        libraries.sort(key=lambda library: len(library["features"]))
        self.libraries = {library["package_id"]: library for library in libraries}
        self.members = {
            library["target"]["name"]: library
            for library in libraries
            if library["package_id"] in metadata["workspace_members"]
        }
        self.library_dirs = {Path(file).parent for it in libraries for file in it["filenames"]}
        self.crates: dict[str, Crate] = {}

    def crate(self, name: str) -> Crate:
        if name not in self.crates:
            self.crates[name] = Crate(self.document(name))
        return self.crates[name]

    def definition(self, crate: Crate, number: int) -> Item | None:
        """The item to which `crate` refers by this number, unless it is outside the workspace."""
        summary = crate.summary(number)
        if summary["path"][0] not in self.members:
            return None
        home = self.crate(summary["path"][0])
        for key, other in home.document["paths"].items():
            if other["path"] == summary["path"] and other["kind"] == summary["kind"]:
                return home.item(int(key))
        raise LookupError(f"rustdoc has not documented {'::'.join(summary['path'])}")

    def document(self, name: str) -> Json:
        library = self.members[name]
        package = library["package_id"]
        command = [
            *["rustdoc", library["target"]["src_path"], "--crate-type=lib", "--cap-lints=allow"],
            *["-Zunstable-options", "--output-format=json", "--document-hidden-items"],
            f"--crate-name={name}",
            f"--edition={library['target']['edition']}",
            *(f"-Ldependency={directory}" for directory in sorted(self.library_dirs)),
            *(f'--cfg=feature="{feature}"' for feature in library["features"]),
        ]
        for dependency in self.dependencies[package]:
            is_normal = any(kind["kind"] is None for kind in dependency["dep_kinds"])
            if is_normal and dependency["pkg"] in self.libraries:
                file = self.libraries[dependency["pkg"]]["filenames"][-1]
                command.append(f"--extern={dependency['name']}={file}")
        environment = os.environ | {
            # Lets the stable rustdoc write JSON.
            "RUSTC_BOOTSTRAP": "1",
            "OUT_DIR": self.out_dirs.get(package, ""),
            "CARGO_PKG_VERSION": "",
        }
        with tempfile.TemporaryDirectory() as out:
            subprocess.check_call([*command, f"--out-dir={out}"], env=environment)
            return json.loads(Path(out, f"{name}.json").read_text())
