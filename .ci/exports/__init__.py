"""Guards what the crates `meridian` and `meridian-client` export.

    cd .ci && python3 -m exports          fails if an export has changed, or is not listed yet
    cd .ci && python3 -m exports --add    adds new exports to the list

Each line of e2e/tests/it/released/exports.txt is a fact on which a program may rely, and must stay
true. A struct that users can write out has one line with all its fields, so a further field fails
the check. The same holds for the variants of an enum, and for the required items of a trait.

cargo-semver-checks does not follow re-exports into other crates. The generated messages and most
settings are such re-exports, so this check reads rustdoc's JSON of every crate that it reaches.
That format is unstable: the check is written for Rust 1.100, and test_facts.py notices if it
misreads another version.
"""
