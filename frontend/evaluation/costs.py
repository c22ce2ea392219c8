"""How the time and memory of a SQL function grow with the size of its arguments.

The plan compiler passes the cost to `frontend.evaluation.large_values.guarded`, so that a costly call runs in a forked
worker. **A function that is not listed here is taken to be quadratic**, and leaves the event loop as soon as its
arguments have 16 KiB. That is safe but takes a fork, so list a function if larger arguments are common.

Only what happens inside single calls of C code counts. Loops in Python are preempted, and the watchdog limits their
memory. `python -m tests.hostile` checks the lists. Functions are listed by pg_proc name, or by signature if their
overloads differ. An `inline` template and a `blocking` function are never guarded.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.evaluation.large_values import SMALL_BYTES_MAX, VALUE_BYTES_MAX, Cost

_STEPS_PER_BYTE = SMALL_BYTES_MAX**2 // VALUE_BYTES_MAX


def scan(sizes: Sequence[int]) -> int:
    """Return the cost of a function that copies, searches or hashes bytes, at hundreds of megabytes a second."""
    return sum(sizes) // 8


def linear(sizes: Sequence[int]) -> int:
    """Return the cost of a function that makes a few passes over its arguments."""
    return sum(sizes)


def search(sizes: Sequence[int]) -> int:
    """Return the cost of a function that may compare each byte of any argument with all arguments but the first."""
    return sum(sizes) + sum(sizes) * sum(sizes[1:]) // _STEPS_PER_BYTE


def quadratic(sizes: Sequence[int]) -> int:
    """Return the cost of a function that may compare each byte of its arguments with every other."""
    return sum(sizes) ** 2 // _STEPS_PER_BYTE


_NEGLIGIBLE = """
    array_append array_cat array_dims array_fill array_length array_lower array_ndims array_prepend array_upper
    cardinality generate_subscripts trim_array unnest(anyarray) num_nonnulls num_nulls pg_typeof
    ascii bit_length byteacat get_byte left length(bytea) octet_length repeat right starts_with substr textcat
    substring(text,int4) substring(text,int4,int4) substring(bytea,int4) substring(bytea,int4,int4)
    json_typeof jsonb_typeof ts_stat ts_rewrite(tsquery,text) lo_from_bytea lo_put lowrite
    tablefunc.connectby tablefunc.crosstab tablefunc.crosstab2 tablefunc.crosstab3 tablefunc.crosstab4
"""
"""At most copies its arguments, not their elements, and checks the size of a result that can be larger than they."""

_SCAN = """
    anytextcat bpchar btrim(text) char_length concat concat_ws crc32 length ltrim(text) md5 overlay position replace
    reverse rtrim(text) sha224 sha256 sha384 sha512 split_part strpos textanycat varchar pgcrypto.digest pgcrypto.hmac
"""

_LINEAR = """
    casefold format initcap is_normalized lower lpad normalize quote_literal quote_nullable rpad string_to_array
    string_to_table translate upper unaccent.unaccent
    pg_snapshot_xmin pg_snapshot_xmax pg_visible_in_snapshot txid_snapshot_xmin txid_snapshot_xmax
    txid_visible_in_snapshot
    convert convert_from convert_to decode encode hashtext hashtextextended pg_column_size
    pgcrypto.decrypt pgcrypto.decrypt_iv pgcrypto.encrypt pgcrypto.encrypt_iv
    bool ceil ceiling div float4 float8 floor int2 int4 int8 mod numeric numeric_add numeric_div numeric_mod numeric_mul
    numeric_sub numeric_uminus round sign trunc
    array_eq array_ne array_position array_positions array_remove array_replace array_to_string arraycontained
    arraycontains arrayoverlap record_eq record_ne record_image_eq record_image_ne
    array_to_json json_build_array json_build_object jsonb_build_array jsonb_build_object row_to_json to_json to_jsonb
    json_array_element json_array_element_text json_array_elements json_array_elements_text json_array_length json_each
    json_each_text json_extract_path json_extract_path_text json_object_field json_object_field_text json_object_keys
    json_populate_record json_populate_recordset json_strip_nulls json_to_record json_to_recordset
    jsonb_array_element jsonb_array_element_text jsonb_array_elements jsonb_array_elements_text jsonb_array_length
    jsonb_concat jsonb_contained jsonb_contains jsonb_delete jsonb_delete_path jsonb_each jsonb_each_text jsonb_eq
    jsonb_exists jsonb_exists_all jsonb_exists_any jsonb_extract_path jsonb_extract_path_text jsonb_insert jsonb_ne
    jsonb_object_field jsonb_object_field_text jsonb_object_keys jsonb_populate_record jsonb_populate_recordset
    jsonb_set jsonb_set_lax jsonb_strip_nulls jsonb_to_record jsonb_to_recordset
    hstore.exist hstore.fetchval hstore.hs_concat hstore.hs_contains hstore.hstore
    intarray._int_contained intarray._int_contains intarray._int_inter intarray._int_overlap intarray._int_union
    intarray.icount intarray.idx intarray.intarray_del_elem intarray.intarray_push_array intarray.intarray_push_elem
    intarray.intset_subtract intarray.intset_union_elem intarray.sort intarray.subarray intarray.uniq
    json_to_tsvector jsonb_to_tsvector setweight(tsvector,char) to_tsvector ts_headline tsvector_concat
    vector.array_to_vector vector.cosine_distance vector.inner_product vector.l1_distance vector.l2_distance
    vector.vector_negative_inner_product vector.halfvec_negative_inner_product vector.vector_to_halfvec
    vector.halfvec_to_vector vector.binary_quantize vector.subvector vector.l2_normalize
    area box circle dist_polyp dist_ppoly npoints path point poly_contain poly_contain_pt poly_contained poly_overlap
    polygon pt_contained_poly
    collation_key
"""

_SEARCH = """
    btrim ltrim rtrim like notlike textlike textnlike texticlike texticnlike textregexeq textregexne texticregexeq
    texticregexne regexp_count regexp_instr regexp_like regexp_match regexp_matches regexp_replace regexp_split_to_array
    regexp_split_to_table regexp_substr substring
    jsonb_path_exists jsonb_path_exists_opr jsonb_path_match jsonb_path_match_opr jsonb_path_query
    jsonb_path_query_array jsonb_path_query_first
"""

COSTS: dict[str, Cost | None] = {
    **dict.fromkeys(_NEGLIGIBLE.split()),
    **dict.fromkeys(_SCAN.split(), scan),
    **dict.fromkeys(_LINEAR.split(), linear),
    **dict.fromkeys(_SEARCH.split(), search),
}


def cost_of(signature: str) -> Cost | None:
    """Return the cost of a function, or None if it needs no guard. The signature may be a collated one."""
    return COSTS.get(signature.partition(" for ")[0], COSTS.get(signature.partition("(")[0], quadratic))
