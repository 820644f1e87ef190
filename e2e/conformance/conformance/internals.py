"""What the check leaves out: PostgreSQL's physical internals, and the state of a running server."""

import re


def _any_of(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(patterns))


# Matched against the whole of `name(argument,argument):result`.
FUNCTIONS = _any_of(
    # Only PostgreSQL's C code can pass or take these values.
    r".*[(,:](internal|\w+_handler|pg_ddl_command)\b.*",
    # They take the stored forms of statistics and of BRIN's summaries.
    r".*[(,:]pg_(ndistinct|dependencies|mcv_list|brin_\w+)\b.*",
    # The files of a server: WAL, backups, control data, logs, relations and tablespaces.
    r"pg_(ls_|read_|stat_file|control_|backup_|walfile_|\w*wal_replay|switch_wal|promote).*",
    r"pg_(create_restore_point|create_physical|get_wal_|\w+_logfile|log_backend|tablespace_).*",
    r"pg_(relation_file|filenode_|config|get_shmem|get_backend_memory|show_all_file|\w+_file_).*",
    # The pages of indexes, and the counters behind the statistics views.
    r"(brin_|gin_clean|currtid|pg_stat_get_|pg_stat_reset_|pg_stat_have|mxid_|pg_get_multixact).*",
    # Only initdb, pg_upgrade and the server itself call these.
    r"(binary_upgrade_|pg_nextoid|pg_stop_making|pg_import_system|RI_FKey_|\w+_validator).*",
    r"(unique_key_recheck|amvalidate|pg_isolation_test|shell_(in|out)).*",
    # They read and write the keys of GiST's pages.
    r"(gbtreekey|ghstore_|gtrgm_|gtsvector|ltree_gist_).*",
)

# The keys of GiST's pages, and the types of the functions above.
TYPES = _any_of(
    r"_?(gbtreekey\w+|ghstore|gtrgm|gtsvector|ltree_gist|\w+_handler)",
    r"pg_(ddl_command|ndistinct|dependencies|mcv_list|brin_\w+)",
)

# Relations about the files, the memory and the processes of one server.
RELATIONS = _any_of(
    r"pg_(config|file_settings|\w+_file_\w+|shmem_allocations|backend_memory_contexts)",
    r"pg_stat_(slru|wal_receiver|recovery_prefetch|progress_basebackup)",
)

# Relations whose columns are compared, but not their rows.
ROWS = _any_of(
    # They show what the server is doing or has done, or what its machine has installed.
    r"pg_(stat\w*|locks|cursors|prepared_statements|settings|timezone_\w+|available_\w+)",
    # They describe the code of PostgreSQL's index methods.
    r"pg_amproc",
)

# Columns whose values are not compared.
VALUES = _any_of(
    # Files, pages, TOAST and freezing.
    r"pg_class\.rel(filenode|pages|tuples|allvisible|toastrelid|frozenxid|minmxid)",
    r"pg_database\.dat(frozenxid|minmxid|collversion)|pg_collation\.collversion",
    r"pg_index\.indcheckxmin|pg_attribute\.att(hasmissing|missingval)",
    # The C functions that compute or estimate something.
    r"pg_proc\.pro(support|bin)|pg_operator\.opr(rest|join)|pg_type\.typanalyze",
    r"pg_am\.amhandler|pg_range\.rngcanonical|pg_ts_(parser\.prs|template\.tmpl)(?!name).*",
)

# Rows whose key matches anywhere: TOAST tables, and the schemas of other sessions.
KEYS = _any_of(r"\bpg_toast", r"\bpg_temp_")

# The categories of the settings that matter to clients. The others tune or log a server.
CLIENT_SETTINGS = _any_of(r"Client Connection Defaults / (Statement|Locale)", r"Preset", r"Version")
# Among those, the ones that describe files and shared memory.
SETTINGS = _any_of(r"data_checksums|segment_size|shared_memory_\w+|wal_\w+")
