"""The PostgreSQL extensions that CREATE EXTENSION can install, as described by their control files and scripts.

An extension's functions are ordinary pg_proc entries named `extension.function`. They are visible only in databases
that have the extension installed (`frontend.builtin.installed_extensions`). Calling one that has no implementation in
`frontend/sql/functions` raises an error that names it. Their OIDs are below the range of user objects, so they are the
same in every database.

Stored definitions contain the OIDs of functions, so only append to a list whose OIDs follow from positions.
tests/compat/test_contrib.py compares the members of each extension with PostgreSQL's.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from storage.catalog.type_oids import (
    CITEXT_OID,
    CUBE_OID,
    EARTH_OID,
    HALFVEC_OID,
    HSTORE_OID,
    LQUERY_OID,
    LTREE_OID,
    LTXTQUERY_OID,
    QUERY_INT_OID,
    VECTOR_OID,
)


class ExtensionFunction(NamedTuple):
    """A function of an extension.

    `signature` and `result` use the internal type names of pg_type. `volatility` is i, s or v.
    """

    oid: int
    signature: str
    result: str
    volatility: str = "i"
    argument_names: tuple[str, ...] = ()
    strict: bool = True
    kind: str = "f"  # "a" for an aggregate
    returns_set: bool = False
    columns: tuple[tuple[str, str], ...] = ()  # (name, type) of each OUT argument


class ExtensionOperator(NamedTuple):
    """An operator of an extension.

    `function` names the implementing function, whose argument types are `left` and `right`. `left` is "" for a prefix
    operator.
    """

    oid: int
    name: str
    function: str
    commutator: str
    left: str = "text"
    right: str = "text"


class ExtensionCast(NamedTuple):
    """A pg_cast row of an extension. `context` is i, a or e. `function` is "" for a binary-coercible cast."""

    oid: int
    source: str
    target: str
    context: str
    function: str = ""


class AvailableExtension(NamedTuple):
    """An extension that can be installed.

    `release` is the default_version of its control file. `schema` is the schema that it must be installed in, or None
    for any. `missing` is a regular expression for the names of the functions, types and views that PostgreSQL's
    extension also has. Most of them serve only its index methods. Only a superuser may install an untrusted extension.
    """

    name: str
    release: str
    comment: str
    functions: tuple[ExtensionFunction, ...] = ()
    operators: tuple[ExtensionOperator, ...] = ()
    relocatable: bool = True
    schema: str | None = None
    types: tuple[tuple[str, int], ...] = ()
    casts: tuple[ExtensionCast, ...] = ()
    views: tuple[tuple[str, str], ...] = ()  # (name, query); readable by all roles
    requires: tuple[str, ...] = ()
    domains: tuple[tuple[str, str], ...] = ()  # (name in `types`, definition); {extension} stands for its schema
    missing: str = ""
    is_trusted: bool = True


def _members(first_oid: int, table: str) -> tuple[tuple[ExtensionFunction, ...], tuple[ExtensionOperator, ...]]:
    """Return immutable functions and their operators, given as "signature result operator …" between semicolons."""
    functions: list[ExtensionFunction] = []
    operators: list[ExtensionOperator] = []
    for signature, result, *symbols in map(str.split, table.split(";")):
        functions.append(ExtensionFunction(first_oid + len(functions), signature, result))
        name, _, arguments = signature[:-1].partition("(")
        for symbol in symbols:
            left, _, right = arguments.rpartition(",")
            operators.append(ExtensionOperator(first_oid + len(operators), symbol, name, "", left, right))
    return tuple(functions), tuple(operators)


_STATEMENT_COLUMNS = (
    ("userid", "oid"), ("dbid", "oid"), ("toplevel", "bool"), ("queryid", "int8"), ("query", "text"), ("plans", "int8"),
    ("total_plan_time", "float8"), ("min_plan_time", "float8"), ("max_plan_time", "float8"),
    ("mean_plan_time", "float8"), ("stddev_plan_time", "float8"), ("calls", "int8"), ("total_exec_time", "float8"),
    ("min_exec_time", "float8"), ("max_exec_time", "float8"), ("mean_exec_time", "float8"),
    ("stddev_exec_time", "float8"), ("rows", "int8"), ("shared_blks_hit", "int8"), ("shared_blks_read", "int8"),
    ("shared_blks_dirtied", "int8"), ("shared_blks_written", "int8"), ("local_blks_hit", "int8"),
    ("local_blks_read", "int8"), ("local_blks_dirtied", "int8"), ("local_blks_written", "int8"),
    ("temp_blks_read", "int8"), ("temp_blks_written", "int8"), ("blk_read_time", "float8"),
    ("blk_write_time", "float8"), ("temp_blk_read_time", "float8"), ("temp_blk_write_time", "float8"),
    ("wal_records", "int8"), ("wal_fpi", "int8"), ("wal_bytes", "numeric"), ("jit_functions", "int8"),
    ("jit_generation_time", "float8"), ("jit_inlining_count", "int8"), ("jit_inlining_time", "float8"),
    ("jit_optimization_count", "int8"), ("jit_optimization_time", "float8"), ("jit_emission_count", "int8"),
    ("jit_emission_time", "float8"),
    # Boreal's own columns follow all of PostgreSQL's.
    ("bytes_read", "int8"), ("bytes_written", "int8"), ("compute_dpu", "float8"), ("read_dpu", "float8"),
    ("write_dpu", "float8"), ("multi_region_write_dpu", "float8"), ("total_dpu", "float8"),
)  # fmt: skip
_STATEMENTS = (
    ExtensionFunction(
        15950, "pg_stat_statements(bool)", "record", "v", ("showtext",), returns_set=True, columns=_STATEMENT_COLUMNS
    ),
    ExtensionFunction(15951, "pg_stat_statements_reset()", "void", "v"),
    ExtensionFunction(15952, "pg_stat_statements_reset(oid,oid,int8)", "void", "v", ("userid", "dbid", "queryid")),
)

_PGCRYPTO = (
    ExtensionFunction(15600, "digest(text,text)", "bytea"),
    ExtensionFunction(15601, "digest(bytea,text)", "bytea"),
    ExtensionFunction(15602, "hmac(text,text,text)", "bytea"),
    ExtensionFunction(15603, "hmac(bytea,bytea,text)", "bytea"),
    ExtensionFunction(15604, "crypt(text,text)", "text"),
    ExtensionFunction(15605, "gen_salt(text)", "text", "v"),
    ExtensionFunction(15606, "gen_salt(text,int4)", "text", "v"),
    ExtensionFunction(15607, "encrypt(bytea,bytea,text)", "bytea"),
    ExtensionFunction(15608, "decrypt(bytea,bytea,text)", "bytea"),
    ExtensionFunction(15609, "encrypt_iv(bytea,bytea,bytea,text)", "bytea"),
    ExtensionFunction(15610, "decrypt_iv(bytea,bytea,bytea,text)", "bytea"),
    ExtensionFunction(15611, "gen_random_bytes(int4)", "bytea", "v"),
    ExtensionFunction(15612, "gen_random_uuid()", "uuid", "v", (), False),
    ExtensionFunction(15613, "pgp_sym_encrypt(text,text)", "bytea", "v"),
    ExtensionFunction(15614, "pgp_sym_encrypt_bytea(bytea,text)", "bytea", "v"),
    ExtensionFunction(15615, "pgp_sym_encrypt(text,text,text)", "bytea", "v"),
    ExtensionFunction(15616, "pgp_sym_encrypt_bytea(bytea,text,text)", "bytea", "v"),
    ExtensionFunction(15617, "pgp_sym_decrypt(bytea,text)", "text"),
    ExtensionFunction(15618, "pgp_sym_decrypt_bytea(bytea,text)", "bytea"),
    ExtensionFunction(15619, "pgp_sym_decrypt(bytea,text,text)", "text"),
    ExtensionFunction(15620, "pgp_sym_decrypt_bytea(bytea,text,text)", "bytea"),
    ExtensionFunction(15621, "pgp_pub_encrypt(text,bytea)", "bytea", "v"),
    ExtensionFunction(15622, "pgp_pub_encrypt_bytea(bytea,bytea)", "bytea", "v"),
    ExtensionFunction(15623, "pgp_pub_encrypt(text,bytea,text)", "bytea", "v"),
    ExtensionFunction(15624, "pgp_pub_encrypt_bytea(bytea,bytea,text)", "bytea", "v"),
    ExtensionFunction(15625, "pgp_pub_decrypt(bytea,bytea)", "text"),
    ExtensionFunction(15626, "pgp_pub_decrypt_bytea(bytea,bytea)", "bytea"),
    ExtensionFunction(15627, "pgp_pub_decrypt(bytea,bytea,text)", "text"),
    ExtensionFunction(15628, "pgp_pub_decrypt_bytea(bytea,bytea,text)", "bytea"),
    ExtensionFunction(15629, "pgp_pub_decrypt(bytea,bytea,text,text)", "text"),
    ExtensionFunction(15630, "pgp_pub_decrypt_bytea(bytea,bytea,text,text)", "bytea"),
    ExtensionFunction(15631, "pgp_key_id(bytea)", "text"),
    ExtensionFunction(15632, "armor(bytea)", "text"),
    ExtensionFunction(15633, "armor(bytea,_text,_text)", "text"),
    ExtensionFunction(15634, "dearmor(text)", "bytea"),
    ExtensionFunction(
        13301, "pgp_armor_headers(text)", "record", "i", ("",), returns_set=True,
        columns=(("key", "text"), ("value", "text")),
    ),
)  # fmt: skip

_UUID_OSSP = (
    ExtensionFunction(15640, "uuid_nil()", "uuid"),
    ExtensionFunction(15641, "uuid_ns_dns()", "uuid"),
    ExtensionFunction(15642, "uuid_ns_url()", "uuid"),
    ExtensionFunction(15643, "uuid_ns_oid()", "uuid"),
    ExtensionFunction(15644, "uuid_ns_x500()", "uuid"),
    ExtensionFunction(15645, "uuid_generate_v1()", "uuid", "v"),
    ExtensionFunction(15646, "uuid_generate_v1mc()", "uuid", "v"),
    ExtensionFunction(15647, "uuid_generate_v3(uuid,text)", "uuid", "i", ("namespace", "name")),
    ExtensionFunction(15648, "uuid_generate_v4()", "uuid", "v"),
    ExtensionFunction(15649, "uuid_generate_v5(uuid,text)", "uuid", "i", ("namespace", "name")),
)

_PG_TRGM = (
    ExtensionFunction(15660, "set_limit(float4)", "float4", "v"),
    ExtensionFunction(15661, "show_limit()", "float4", "s"),
    ExtensionFunction(15662, "show_trgm(text)", "_text"),
    ExtensionFunction(15663, "similarity(text,text)", "float4"),
    ExtensionFunction(15664, "similarity_op(text,text)", "bool", "s"),
    ExtensionFunction(15665, "similarity_dist(text,text)", "float4"),
    ExtensionFunction(15666, "word_similarity(text,text)", "float4"),
    ExtensionFunction(15667, "word_similarity_op(text,text)", "bool", "s"),
    ExtensionFunction(15668, "word_similarity_commutator_op(text,text)", "bool", "s"),
    ExtensionFunction(15669, "word_similarity_dist_op(text,text)", "float4"),
    ExtensionFunction(15670, "word_similarity_dist_commutator_op(text,text)", "float4"),
    ExtensionFunction(15671, "strict_word_similarity(text,text)", "float4"),
    ExtensionFunction(15672, "strict_word_similarity_op(text,text)", "bool", "s"),
    ExtensionFunction(15673, "strict_word_similarity_commutator_op(text,text)", "bool", "s"),
    ExtensionFunction(15674, "strict_word_similarity_dist_op(text,text)", "float4"),
    ExtensionFunction(15675, "strict_word_similarity_dist_commutator_op(text,text)", "float4"),
)

_PG_TRGM_OPERATORS = (
    ExtensionOperator(15680, "%", "similarity_op", "%"),
    ExtensionOperator(15681, "<%", "word_similarity_op", "%>"),
    ExtensionOperator(15682, "%>", "word_similarity_commutator_op", "<%"),
    ExtensionOperator(15683, "<<%", "strict_word_similarity_op", "%>>"),
    ExtensionOperator(15684, "%>>", "strict_word_similarity_commutator_op", "<<%"),
    ExtensionOperator(15685, "<->", "similarity_dist", "<->"),
    ExtensionOperator(15686, "<<->", "word_similarity_dist_op", "<->>"),
    ExtensionOperator(15687, "<->>", "word_similarity_dist_commutator_op", "<<->"),
    ExtensionOperator(15688, "<<<->", "strict_word_similarity_dist_op", "<->>>"),
    ExtensionOperator(15689, "<->>>", "strict_word_similarity_dist_commutator_op", "<<<->"),
)

_CITEXT_COMPARISONS = (
    ("=", "citext_eq", "="), ("<>", "citext_ne", "<>"), ("<", "citext_lt", ">"), ("<=", "citext_le", ">="),
    (">", "citext_gt", "<"), (">=", "citext_ge", "<="), ("~<~", "citext_pattern_lt", "~>~"),
    ("~<=~", "citext_pattern_le", "~>=~"), ("~>~", "citext_pattern_gt", "~<~"), ("~>=~", "citext_pattern_ge", "~<=~"),
)  # fmt: skip
_CITEXT_PATTERNS = (
    ("~", "texticregexeq"), ("~*", "texticregexeq"), ("!~", "texticregexne"), ("!~*", "texticregexne"),
    ("~~", "texticlike"), ("~~*", "texticlike"), ("!~~", "texticnlike"), ("!~~*", "texticnlike"),
)  # fmt: skip

_CITEXT = (
    *[
        ExtensionFunction(15700 + place, f"{name}(citext,citext)", "bool")
        for place, (_, name, _) in enumerate(_CITEXT_COMPARISONS)
    ],
    *[
        ExtensionFunction(15711 + place, f"{name}(citext,{right})", "bool")
        for place, (name, right) in enumerate(
            (name, right)
            for name in ("texticregexeq", "texticregexne", "texticlike", "texticnlike")
            for right in ("citext", "text")
        )
    ],
    ExtensionFunction(15720, "citext_cmp(citext,citext)", "int4"),
    ExtensionFunction(15721, "citext_hash(citext)", "int4"),
    ExtensionFunction(15743, "citext_hash_extended(citext,int8)", "int8"),
    ExtensionFunction(15744, "citext_pattern_cmp(citext,citext)", "int4"),
    ExtensionFunction(15722, "citext_smaller(citext,citext)", "citext"),
    ExtensionFunction(15723, "citext_larger(citext,citext)", "citext"),
    ExtensionFunction(15724, "min(citext)", "citext", "i", (), False, "a"),
    ExtensionFunction(15725, "max(citext)", "citext", "i", (), False, "a"),
    ExtensionFunction(15726, "regexp_match(citext,citext)", "_text"),
    ExtensionFunction(15727, "regexp_match(citext,citext,text)", "_text"),
    ExtensionFunction(15728, "regexp_matches(citext,citext)", "_text", returns_set=True),
    ExtensionFunction(15729, "regexp_matches(citext,citext,text)", "_text", returns_set=True),
    ExtensionFunction(15730, "regexp_replace(citext,citext,text)", "text"),
    ExtensionFunction(15731, "regexp_replace(citext,citext,text,text)", "text"),
    ExtensionFunction(15732, "regexp_split_to_array(citext,citext)", "_text"),
    ExtensionFunction(15733, "regexp_split_to_array(citext,citext,text)", "_text"),
    ExtensionFunction(15734, "regexp_split_to_table(citext,citext)", "text", returns_set=True),
    ExtensionFunction(15735, "regexp_split_to_table(citext,citext,text)", "text", returns_set=True),
    ExtensionFunction(15736, "strpos(citext,citext)", "int4"),
    ExtensionFunction(15737, "replace(citext,citext,citext)", "text"),
    ExtensionFunction(15738, "split_part(citext,citext,int4)", "text"),
    ExtensionFunction(15739, "translate(citext,citext,text)", "text"),
    ExtensionFunction(15740, "citext(bpchar)", "citext"),
    ExtensionFunction(15741, "citext(bool)", "citext"),
    ExtensionFunction(15742, "citext(inet)", "citext"),
)

_CITEXT_OPERATORS = (
    *[
        ExtensionOperator(15750 + place, name, function, commutator, "citext", "citext")
        for place, (name, function, commutator) in enumerate(_CITEXT_COMPARISONS)
    ],
    *[
        ExtensionOperator(15760 + place, name, function, "", "citext", right)
        for place, (name, function, right) in enumerate(
            (*one, right) for one in _CITEXT_PATTERNS for right in ("citext", "text")
        )
    ],
)  # fmt: skip

_CITEXT_CASTS = (
    ExtensionCast(15780, "citext", "text", "i"),
    ExtensionCast(15781, "citext", "varchar", "i"),
    ExtensionCast(15782, "citext", "bpchar", "a"),
    ExtensionCast(15783, "text", "citext", "a"),
    ExtensionCast(15784, "varchar", "citext", "a"),
    ExtensionCast(15785, "bpchar", "citext", "a", "citext(bpchar)"),
    ExtensionCast(15786, "bool", "citext", "a", "citext(bool)"),
    ExtensionCast(15787, "inet", "citext", "a", "citext(inet)"),
)

_HSTORE_COMPARISONS = (
    ("=", "hstore_eq", "="), ("<>", "hstore_ne", "<>"), ("#<#", "hstore_lt", "#>#"), ("#<=#", "hstore_le", "#>=#"),
    ("#>#", "hstore_gt", "#<#"), ("#>=#", "hstore_ge", "#<=#"),
)  # fmt: skip

_HSTORE = (
    ExtensionFunction(15800, "fetchval(hstore,text)", "text"),
    ExtensionFunction(15801, "slice_array(hstore,_text)", "_text"),
    ExtensionFunction(15802, "slice(hstore,_text)", "hstore"),
    ExtensionFunction(15803, "isexists(hstore,text)", "bool"),
    ExtensionFunction(15804, "exist(hstore,text)", "bool"),
    ExtensionFunction(15805, "exists_any(hstore,_text)", "bool"),
    ExtensionFunction(15806, "exists_all(hstore,_text)", "bool"),
    ExtensionFunction(15807, "isdefined(hstore,text)", "bool"),
    ExtensionFunction(15808, "defined(hstore,text)", "bool"),
    ExtensionFunction(15809, "delete(hstore,text)", "hstore"),
    ExtensionFunction(15810, "delete(hstore,_text)", "hstore"),
    ExtensionFunction(15811, "delete(hstore,hstore)", "hstore"),
    ExtensionFunction(15812, "hs_concat(hstore,hstore)", "hstore"),
    ExtensionFunction(15813, "hs_contains(hstore,hstore)", "bool"),
    ExtensionFunction(15814, "hs_contained(hstore,hstore)", "bool"),
    ExtensionFunction(15815, "tconvert(text,text)", "hstore", strict=False),
    ExtensionFunction(15816, "hstore(text,text)", "hstore", strict=False),
    ExtensionFunction(15817, "hstore(_text,_text)", "hstore", strict=False),
    ExtensionFunction(15818, "hstore(_text)", "hstore"),
    ExtensionFunction(15819, "hstore(record)", "hstore", strict=False),
    ExtensionFunction(15820, "hstore_to_json(hstore)", "json"),
    ExtensionFunction(15821, "hstore_to_json_loose(hstore)", "json"),
    ExtensionFunction(15822, "hstore_to_jsonb(hstore)", "jsonb"),
    ExtensionFunction(15823, "hstore_to_jsonb_loose(hstore)", "jsonb"),
    ExtensionFunction(15824, "hstore_to_array(hstore)", "_text"),
    ExtensionFunction(15825, "hstore_to_matrix(hstore)", "_text"),
    ExtensionFunction(15826, "akeys(hstore)", "_text"),
    ExtensionFunction(15827, "avals(hstore)", "_text"),
    ExtensionFunction(15828, "skeys(hstore)", "text", returns_set=True),
    ExtensionFunction(15829, "svals(hstore)", "text", returns_set=True),
    ExtensionFunction(
        15830, "each(hstore)", "record", "i", ("hs",), returns_set=True, columns=(("key", "text"), ("value", "text"))
    ),
    ExtensionFunction(15831, "populate_record(anyelement,hstore)", "anyelement", strict=False),
    ExtensionFunction(15832, "hstore_cmp(hstore,hstore)", "int4"),
    ExtensionFunction(15833, "hstore_hash(hstore)", "int4"),
    ExtensionFunction(15834, "hstore_hash_extended(hstore,int8)", "int8"),
    *[
        ExtensionFunction(15835 + place, f"{name}(hstore,hstore)", "bool")
        for place, (_, name, _) in enumerate(_HSTORE_COMPARISONS)
    ],
)

_HSTORE_OPERATORS = (
    ExtensionOperator(15850, "->", "fetchval", "", "hstore", "text"),
    ExtensionOperator(15851, "->", "slice_array", "", "hstore", "_text"),
    ExtensionOperator(15852, "?", "exist", "", "hstore", "text"),
    ExtensionOperator(15853, "?|", "exists_any", "", "hstore", "_text"),
    ExtensionOperator(15854, "?&", "exists_all", "", "hstore", "_text"),
    ExtensionOperator(15855, "-", "delete", "", "hstore", "text"),
    ExtensionOperator(15856, "-", "delete", "", "hstore", "_text"),
    ExtensionOperator(15857, "-", "delete", "", "hstore", "hstore"),
    ExtensionOperator(15858, "||", "hs_concat", "", "hstore", "hstore"),
    ExtensionOperator(15859, "@>", "hs_contains", "<@", "hstore", "hstore"),
    ExtensionOperator(15860, "<@", "hs_contained", "@>", "hstore", "hstore"),
    ExtensionOperator(15861, "%%", "hstore_to_array", "", "", "hstore"),
    ExtensionOperator(15862, "%#", "hstore_to_matrix", "", "", "hstore"),
    ExtensionOperator(15863, "#=", "populate_record", "", "anyelement", "hstore"),
    *[
        ExtensionOperator(15864 + place, name, function, commutator, "hstore", "hstore")
        for place, (name, function, commutator) in enumerate(_HSTORE_COMPARISONS)
    ],
)

_HSTORE_CASTS = (
    ExtensionCast(15880, "_text", "hstore", "e", "hstore(_text)"),
    ExtensionCast(15881, "hstore", "json", "e", "hstore_to_json(hstore)"),
    ExtensionCast(15882, "hstore", "jsonb", "e", "hstore_to_jsonb(hstore)"),
)

_UNACCENT = (
    ExtensionFunction(15790, "unaccent(text)", "text", "s"),
    ExtensionFunction(15791, "unaccent(regdictionary,text)", "text", "s"),
)

_VECTOR_TYPES = {"vector": "halfvec", "halfvec": "vector"}
"""Each type of pgvector, and the other."""
_VECTOR_OPERATORS = {
    "<->": ("l2_distance", "float8"), "<#>": ("{0}_negative_inner_product", "float8"),
    "<=>": ("cosine_distance", "float8"), "<+>": ("l1_distance", "float8"), "+": ("{0}_add", "{0}"),
    "-": ("{0}_sub", "{0}"), "*": ("{0}_mul", "{0}"), "||": ("{0}_concat", "{0}"), "=": ("{0}_eq", "bool"),
    "<>": ("{0}_ne", "bool"), "<": ("{0}_lt", "bool"), "<=": ("{0}_le", "bool"), ">": ("{0}_gt", "bool"),
    ">=": ("{0}_ge", "bool"),
}  # fmt: skip
_VECTOR_CASTS = (
    *[(array, "{0}", f"array_to_{{0}}({array})") for array in ("_int4", "_float4", "_float8", "_numeric")],
    ("{0}", "_float4", "{0}_to_float4({0})"),
    ("{0}", "{1}", "{0}_to_{1}({0})"),
)
_VECTOR_FUNCTIONS = (
    *[(name + "({0},{0})", result) for name, result in _VECTOR_OPERATORS.values()],
    *[(function, target) for _, target, function in _VECTOR_CASTS],
    ("inner_product({0},{0})", "float8"), ("{0}_l2_squared_distance({0},{0})", "float8"), ("{0}_cmp({0},{0})", "int4"),
    ("vector_dims({0})", "int4"), ("l2_normalize({0})", "{0}"), ("binary_quantize({0})", "bit"),
    ("subvector({0},int4,int4)", "{0}"),
)  # fmt: skip

VECTOR_METHODS = {"hnsw": 15300, "ivfflat": 15301}
"""The OIDs of pgvector's access methods."""
VECTOR_CLASSES = {
    key: 15310 + place
    for place, key in enumerate(
        [
            (method, f"{name}_{metric}_ops")
            for method in VECTOR_METHODS
            for name in _VECTOR_TYPES
            for metric in ("l2", "ip", "cosine")
        ]
        + [("hnsw", name) for name in ("vector_l1_ops", "halfvec_l1_ops", "bit_hamming_ops", "bit_jaccard_ops")]
        + [("ivfflat", "bit_hamming_ops")]
    )
}
"""The OIDs of pgvector's operator classes, by access method and name. A name begins with that of its type."""


def _pgvector() -> AvailableExtension:
    functions = [
        ExtensionFunction(15000, "vector_norm(vector)", "float8"),
        ExtensionFunction(15001, "l2_norm(halfvec)", "float8"),
        ExtensionFunction(15002, "hamming_distance(bit,bit)", "float8"),
        ExtensionFunction(15003, "jaccard_distance(bit,bit)", "float8"),
    ]
    operators = [
        ExtensionOperator(15200, "<~>", "hamming_distance", "", "bit", "bit"),
        ExtensionOperator(15201, "<%>", "jaccard_distance", "", "bit", "bit"),
    ]
    casts: list[ExtensionCast] = []
    for name, other in _VECTOR_TYPES.items():
        for signature, result in _VECTOR_FUNCTIONS:
            oid = 15000 + len(functions)
            functions.append(ExtensionFunction(oid, signature.format(name, other), result.format(name, other)))
        for signature in (f"sum({name})", f"avg({name})"):
            functions.append(ExtensionFunction(15000 + len(functions), signature, name, strict=False, kind="a"))
        for symbol, (function, _) in _VECTOR_OPERATORS.items():
            operators.append(ExtensionOperator(15200 + len(operators), symbol, function.format(name), "", name, name))
        for parts in _VECTOR_CASTS:
            source, target, function = (part.format(name, other) for part in parts)
            casts.append(
                ExtensionCast(15250 + len(casts), source, target, "i" if source == "vector" else "a", function)
            )
    return AvailableExtension(
        "vector", "0.8.7", "vector data type and ivfflat and hnsw access methods", tuple(functions), tuple(operators),
        types=(("vector", VECTOR_OID), ("halfvec", HALFVEC_OID)), casts=tuple(casts), missing="sparsevec",
    )  # fmt: skip


LTREE_COMPARISONS = (
    ("=", "ltree_eq", "="), ("<>", "ltree_ne", "<>"), ("<", "ltree_lt", ">"), ("<=", "ltree_le", ">="),
    (">", "ltree_gt", "<"), (">=", "ltree_ge", "<="),
)  # fmt: skip


def _ltree() -> AvailableExtension:
    tests = (*LTREE_COMPARISONS, ("@>", "ltree_isparent", "<@"), ("<@", "ltree_risparent", "@>"))
    operators = [(*test, "ltree", "ltree") for test in tests] + [
        ("||", "ltree_addltree", "", "ltree", "ltree"), ("||", "ltree_addtext", "", "ltree", "text"),
        ("||", "ltree_textadd", "", "text", "ltree"),
        ("~", "ltq_regex", "~", "ltree", "lquery"), ("~", "ltq_rregex", "~", "lquery", "ltree"),
        ("?", "lt_q_regex", "?", "ltree", "_lquery"), ("?", "lt_q_rregex", "?", "_lquery", "ltree"),
        ("@", "ltxtq_exec", "", "ltree", "ltxtquery"),
    ]  # fmt: skip
    functions = [
        (f"{name}({left},{right})", "ltree" if symbol == "||" else "bool") for symbol, name, _, left, right in operators
    ] + [
        ("text2ltree(text)", "ltree"), ("ltree2text(ltree)", "text"), ("nlevel(ltree)", "int4"),
        ("subltree(ltree,int4,int4)", "ltree"), ("subpath(ltree,int4)", "ltree"), ("subpath(ltree,int4,int4)", "ltree"),
        ("index(ltree,ltree)", "int4"), ("index(ltree,ltree,int4)", "int4"), ("lca(ltree,ltree)", "ltree"),
    ]  # fmt: skip
    more_functions, more_operators = _members(13400, """
        ltxtq_rexec(ltxtquery,ltree) bool @; _ltree_isparent(_ltree,ltree) bool @>;
        _ltree_r_isparent(ltree,_ltree) bool <@; _ltree_risparent(_ltree,ltree) bool <@;
        _ltree_r_risparent(ltree,_ltree) bool @>; _ltq_regex(_ltree,lquery) bool ~; _ltq_rregex(lquery,_ltree) bool ~;
        _lt_q_regex(_ltree,_lquery) bool ?; _lt_q_rregex(_lquery,_ltree) bool ?; _ltxtq_exec(_ltree,ltxtquery) bool @;
        _ltxtq_rexec(ltxtquery,_ltree) bool @; _ltree_extract_isparent(_ltree,ltree) ltree ?@>;
        _ltree_extract_risparent(_ltree,ltree) ltree ?<@; _ltq_extract_regex(_ltree,lquery) ltree ?~;
        _ltxtq_extract_exec(_ltree,ltxtquery) ltree ?@; ltree_cmp(ltree,ltree) int4; lca(_ltree) ltree
    """ + "".join([f"; lca({','.join(['ltree'] * count)}) ltree" for count in range(3, 9)]))  # fmt: skip
    every = (*[ExtensionOperator(14850 + place, *each) for place, each in enumerate(operators)], *more_operators)
    # In PostgreSQL, an operator with ^ before it does the same without an index.
    every += tuple([
        each._replace(oid=13450 + place, name=f"^{each.name}", commutator="")
        for place, each in enumerate(every) if each.name in ("@>", "<@", "~", "?", "@")
    ])  # fmt: skip
    return AvailableExtension(
        "ltree", "1.2", "data type for hierarchical tree-like structures",
        (*[ExtensionFunction(14800 + place, *each) for place, each in enumerate(functions)], *more_functions), every,
        types=(("ltree", LTREE_OID), ("lquery", LQUERY_OID), ("ltxtquery", LTXTQUERY_OID)),
        missing=f"(_?ltree|lquery|ltxtq){_SUPPORT}|ltree_gist.*|ltreeparentsel|ltxtquery",
    )  # fmt: skip


_SUPPORT = "_?(in|out|recv|send|consistent|compress|decompress|penalty|picksplit|union|same|distance|(gist_)?options)"
"""Matches the ends of the names of a type's input and output functions, and of GiST's support functions."""

_DISTANCES = _members(13500, """
    int2_dist(int2,int2) int2 <->; int4_dist(int4,int4) int4 <->; int8_dist(int8,int8) int8 <->;
    float4_dist(float4,float4) float4 <->; float8_dist(float8,float8) float8 <->; oid_dist(oid,oid) oid <->;
    date_dist(date,date) int4 <->; time_dist(time,time) interval <->; interval_dist(interval,interval) interval <->;
    ts_dist(timestamp,timestamp) interval <->; tstz_dist(timestamptz,timestamptz) interval <->;
    cash_dist(money,money) money <->
""")  # fmt: skip

_INTARRAY = _members(13550, """
    _int_contains(_int4,_int4) bool @>; _int_contained(_int4,_int4) bool <@; _int_overlap(_int4,_int4) bool &&;
    _int_same(_int4,_int4) bool; _int_different(_int4,_int4) bool; _int_union(_int4,_int4) _int4 |;
    _int_inter(_int4,_int4) _int4 &; intset(int4) _int4; icount(_int4) int4 #; idx(_int4,int4) int4 #;
    sort(_int4) _int4; sort(_int4,text) _int4; sort_asc(_int4) _int4; sort_desc(_int4) _int4; uniq(_int4) _int4;
    subarray(_int4,int4) _int4; subarray(_int4,int4,int4) _int4; intarray_push_elem(_int4,int4) _int4 +;
    intarray_push_array(_int4,_int4) _int4 +; intarray_del_elem(_int4,int4) _int4 -;
    intset_union_elem(_int4,int4) _int4 |; intset_subtract(_int4,_int4) _int4 -; boolop(_int4,query_int) bool @@;
    rboolop(query_int,_int4) bool ~~; querytree(query_int) text
""")  # fmt: skip

QUALIFIED_OPERATORS = frozenset({"intarray.@>", "intarray.<@", "intarray.&&"})
"""The operators that are found only with their schema.

They differ from the built-in operators only by refusing NULL elements. If they took those over, installing the
extension would make existing views, constraints and indexes fail.
"""

_FUZZYSTRMATCH = _members(13600, """
    levenshtein(text,text) int4; levenshtein(text,text,int4,int4,int4) int4;
    levenshtein_less_equal(text,text,int4) int4; levenshtein_less_equal(text,text,int4,int4,int4,int4) int4;
    soundex(text) text; text_soundex(text) text; difference(text,text) int4; metaphone(text,int4) text;
    dmetaphone(text) text; dmetaphone_alt(text) text; daitch_mokotoff(text) _text
""")  # fmt: skip

_TABLEFUNC = (
    ExtensionFunction(13650, "normal_rand(int4,float8,float8)", "float8", "v", returns_set=True),
    *[
        ExtensionFunction(13651 + place, f"crosstab({arguments})", "record", "s", returns_set=True)
        for place, arguments in enumerate(("text", "text,int4", "text,text"))
    ],
    *[
        ExtensionFunction(
            13652 + count, f"crosstab{count}(text)", "record", "s", ("",), returns_set=True,
            columns=(("row_name", "text"), *[(f"category_{place + 1}", "text") for place in range(count)]),
        )
        for count in (2, 3, 4)
    ],
    *[
        ExtensionFunction(13657 + place, f"connectby(text,text,text,text,{rest})", "record", "s", returns_set=True)
        for place, rest in enumerate(("int4", "int4,text", "text,int4", "text,int4,text"))
    ],
)  # fmt: skip


CUBE_COMPARISONS = (
    ("=", "cube_eq", "="), ("<>", "cube_ne", "<>"), ("<", "cube_lt", ">"), ("<=", "cube_le", ">="),
    (">", "cube_gt", "<"), (">=", "cube_ge", "<="),
)  # fmt: skip


def _cube() -> AvailableExtension:
    tests = (
        *CUBE_COMPARISONS,
        ("&&", "cube_overlap", "&&"),
        ("@>", "cube_contains", "<@"),
        ("<@", "cube_contained", "@>"),
    )
    operators = [(*test, "cube", "cube") for test in tests] + [
        ("<->", "cube_distance", "<->", "cube", "cube"), ("<#>", "distance_taxicab", "<#>", "cube", "cube"),
        ("<=>", "distance_chebyshev", "<=>", "cube", "cube"),
        ("->", "cube_coord", "", "cube", "int4"), ("~>", "cube_coord_llur", "", "cube", "int4"),
    ]  # fmt: skip
    constructors = ("float8", "float8,float8", "_float8", "_float8,_float8", "cube,float8", "cube,float8,float8")
    functions = [
        *[(f"{name}(cube,cube)", "bool") for _, name, _ in tests],
        *[(f"{name}(cube,{right})", "float8") for _, name, _, _, right in operators[len(tests) :]],
        *[(f"cube({arguments})", "cube") for arguments in constructors],
        ("cube_cmp(cube,cube)", "int4"), ("cube_union(cube,cube)", "cube"), ("cube_inter(cube,cube)", "cube"),
        ("cube_size(cube)", "float8"), ("cube_subset(cube,_int4)", "cube"), ("cube_dim(cube)", "int4"),
        ("cube_ll_coord(cube,int4)", "float8"), ("cube_ur_coord(cube,int4)", "float8"), ("cube_is_point(cube)", "bool"),
        ("cube_enlarge(cube,float8,int4)", "cube"), ("cube_send(cube)", "bytea"),
    ]  # fmt: skip
    return AvailableExtension(
        "cube", "1.5", "data type for multidimensional cubes",
        tuple([ExtensionFunction(14710 + place, *each) for place, each in enumerate(functions)]),
        tuple([ExtensionOperator(14750 + place, *each) for place, each in enumerate(operators)]),
        types=(("cube", CUBE_OID),), missing=f"(g_)?cube{_SUPPORT}",
    )  # fmt: skip


_EARTHDISTANCE = AvailableExtension(
    "earthdistance", "1.1", "calculate great-circle distances on the surface of the Earth",
    (
        ExtensionFunction(14780, "earth()", "float8", strict=False),
        ExtensionFunction(14781, "sec_to_gc(float8)", "float8"),
        ExtensionFunction(14782, "gc_to_sec(float8)", "float8"),
        ExtensionFunction(14783, "ll_to_earth(float8,float8)", "earth"),
        ExtensionFunction(14784, "latitude(earth)", "float8"),
        ExtensionFunction(14785, "longitude(earth)", "float8"),
        ExtensionFunction(14786, "earth_distance(earth,earth)", "float8"),
        ExtensionFunction(14787, "earth_box(earth,float8)", "cube"),
        ExtensionFunction(14788, "geo_distance(point,point)", "float8"),
    ),
    (ExtensionOperator(14790, "<@>", "geo_distance", "<@>", "point", "point"),),
    types=(("earth", EARTH_OID),), requires=("cube",), is_trusted=False,
    domains=((
        "earth",
        "{cube}.cube CONSTRAINT not_point CHECK ({cube}.cube_is_point(VALUE)) "
        "CONSTRAINT not_3d CHECK ({cube}.cube_dim(VALUE) <= 3) "
        "CONSTRAINT on_surface CHECK "  # Every call matches exactly, so that no other role's overload can take it over.
        "(pg_catalog.abs({cube}.cube_distance(VALUE, '(0)'::{cube}.cube) / 6378168 - 1) < 1e-6)",
    ),),
)  # fmt: skip

EXTENSIONS = {
    fact.name: fact
    for fact in (
        AvailableExtension(
            "bloom", "1.0", "bloom access method - signature file based index", missing="blhandler", is_trusted=False
        ),
        AvailableExtension(
            "btree_gin", "1.3", "support for indexing common datatypes in GIN",
            missing="gin_(extract_value|extract_query|compare_prefix|btree)_.*|gin_(numeric|enum)_cmp",
        ),
        AvailableExtension(
            "btree_gist", "1.7", "support for indexing common datatypes in GiST", *_DISTANCES,
            missing="gbt_.*|gbtreekey.*",
        ),
        AvailableExtension(
            "fuzzystrmatch", "1.2", "determine similarities and distance between strings", *_FUZZYSTRMATCH
        ),
        AvailableExtension(
            "intarray", "1.5", "functions, operators, and index support for 1-D arrays of integers", *_INTARRAY,
            types=(("query_int", QUERY_INT_OID),),
            missing=f"(bqarr|_intbig|g_int|g_intbig){_SUPPORT}|_int_.*sel|ginint4_.*|intbig_gkey",
        ),
        AvailableExtension(
            "moddatetime", "1.0", "functions for tracking last modification time",
            (ExtensionFunction(13302, "moddatetime()", "trigger", "v", strict=False),), is_trusted=False,
        ),
        AvailableExtension(
            "tablefunc", "1.0", "functions that manipulate whole tables, including crosstab", _TABLEFUNC,
            missing="tablefunc_crosstab_[234]",
        ),
        AvailableExtension(
            "tsm_system_rows", "1.0", "TABLESAMPLE method which accepts number of rows as a limit",
            (ExtensionFunction(13303, "system_rows(internal)", "tsm_handler", "v"),),
        ),
        AvailableExtension(
            "citext", "1.6", "data type for case-insensitive character strings", _CITEXT, _CITEXT_OPERATORS,
            types=(("citext", CITEXT_OID),), casts=_CITEXT_CASTS, missing=f"citext{_SUPPORT}",
        ),
        AvailableExtension(
            "hstore", "1.8", "data type for storing sets of (key, value) pairs", _HSTORE, _HSTORE_OPERATORS,
            types=(("hstore", HSTORE_OID),), casts=_HSTORE_CASTS,
            missing=f"g?hstore{_SUPPORT}|ghstore|gin_.*_hstore.*|hstore_version_diag|hstore_subscript_handler",
        ),
        AvailableExtension(
            "pg_trgm", "1.6", "text similarity measurement and index searching based on trigrams", _PG_TRGM,
            _PG_TRGM_OPERATORS, missing=f"gtrgm({_SUPPORT})?|gin_.*trgm.*",
        ),
        AvailableExtension(
            "pg_stat_statements", "1.10", "track planning and execution statistics of all SQL statements executed",
            _STATEMENTS,
            views=(("pg_stat_statements", "SELECT * FROM pg_stat_statements(true)"),),
            missing="pg_stat_statements_info",
            is_trusted=False,  # The owner of the views could redefine them for all readers.
        ),
        AvailableExtension("pgcrypto", "1.3", "cryptographic functions", _PGCRYPTO),
        AvailableExtension("plpgsql", "1.0", "PL/pgSQL procedural language", relocatable=False, schema="pg_catalog"),
        AvailableExtension(
            "unaccent", "1.1", "text search dictionary that removes accents", _UNACCENT,
            missing="unaccent_(init|lexize)",
        ),
        AvailableExtension("uuid-ossp", "1.1", "generate universally unique identifiers (UUIDs)", _UUID_OSSP),
        _cube(),
        _EARTHDISTANCE,
        _ltree(),
        _pgvector(),
    )
}  # fmt: skip
"""Available extensions by name.

As in PostgreSQL, PL/pgSQL is installed in every database.
"""


class ExtensionClass(NamedTuple):
    """An operator class of an extension. It is the only member of an operator family with the same name and OID.

    `type` is the internal name of the type that it accepts. `options` gives the range of each of its parameters.
    """

    oid: int
    extension: str
    method: str
    name: str
    type: str
    is_default: bool = True
    options: dict[str, tuple[int, int]] | None = None


EXTENSION_METHODS = {"bloom": ("bloom", 13304)} | {name: ("vector", oid) for name, oid in VECTOR_METHODS.items()}
"""The extension and the OID of each access method that is not built in."""

_SCALAR_TYPES = """
    anyenum bit bool bpchar bytea cidr date float4 float8 inet int2 int4 int8 interval macaddr macaddr8 money numeric
    oid text time timestamp timestamptz timetz uuid varbit
"""
_GIST_NAMES = {"anyenum": "enum", "money": "cash", "varbit": "vbit"}
_SIGNATURE = {"siglen": (1, 2024)}
_CLASSES: tuple[tuple[Any, ...], ...] = (
    ("bloom", "bloom", "int4_ops", "int4"), ("bloom", "bloom", "text_ops", "text"),
    *[
        ("btree_gin", "gin", f"{name.removeprefix('any')}_ops", name)
        for name in (*_SCALAR_TYPES.split(), "char", "name", "varchar")
    ],
    *[("btree_gist", "gist", f"gist_{_GIST_NAMES.get(name, name)}_ops", name) for name in _SCALAR_TYPES.split()],
    ("citext", "btree", "citext_ops", "citext"), ("citext", "hash", "citext_ops", "citext"),
    ("citext", "btree", "citext_pattern_ops", "citext", False),
    *[("hstore", method, f"{method}_hstore_ops", "hstore") for method in ("btree", "hash", "gin")],
    ("hstore", "gist", "gist_hstore_ops", "hstore", True, _SIGNATURE),
    ("intarray", "gist", "gist__int_ops", "_int4", True, {"numranges": (1, 252)}),
    ("intarray", "gist", "gist__intbig_ops", "_int4", False, _SIGNATURE),
    ("intarray", "gin", "gin__int_ops", "_int4", False),
    ("ltree", "btree", "ltree_ops", "ltree"), ("ltree", "gist", "gist_ltree_ops", "ltree", True, {"siglen": (4, 2024)}),
    ("ltree", "gist", "gist__ltree_ops", "_ltree", True, _SIGNATURE),
    ("pg_trgm", "gin", "gin_trgm_ops", "text", False), ("pg_trgm", "gist", "gist_trgm_ops", "text", False, _SIGNATURE),
    ("cube", "btree", "cube_ops", "cube"), ("cube", "gist", "gist_cube_ops", "cube"),
)  # fmt: skip
EXTENSION_CLASSES = (
    *[ExtensionClass(13700 + place, *each) for place, each in enumerate(_CLASSES)],
    *[
        ExtensionClass(oid, "vector", *key, key[1].partition("_")[0], key == ("ivfflat", "vector_l2_ops"))
        for key, oid in VECTOR_CLASSES.items()
    ],
)
"""The operator classes of all available extensions. Indexes store their names, and not their OIDs."""
