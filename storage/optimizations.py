"""One switch per optimization, so that a test or an operator can disable it.

An optimization never changes a result. Each has a precondition, stated in the docstring of `Switches`. The switches are
process-wide and are set once, before the node opens its storage view; forked workers inherit them. The module is in
`storage/` because that is the lowest package with switchable optimizations.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, fields


@dataclass(slots=True)
class Switches:
    """Which optimizations are in use. Each entry says what the optimization does, then its precondition.

    Attributes:
        constant_folding: compute calls and casts of constants while planning. The function is immutable; an error is
            left to execution.
        boolean_simplification: simplify AND, OR, NOT, CASE and IS NULL with constant or repeated operands. Repeated
            operands are not volatile.
        or_to_in_list: `x = 1 OR x = 2` becomes `x IN (1, 2)`. One operator, an operand that is not volatile, constants
            or parameters.
        or_factoring: `(a AND b) OR (a AND c)` becomes `a AND (b OR c)`. `a` is not volatile.
        date_comparisons: a date compared with a timestamp is compared with a date. The timestamp is a constant without
            time zone.
        cte_inlining: a WITH query becomes a subquery. It is used once or NOT MATERIALIZED, and is not recursive,
            volatile, locking, writing or MATERIALIZED.
        filter_pushdown: conditions move below projections, joins, groups, windows and set operations. They are not
            volatile, and only leakproof ones pass a security barrier or EXCEPT.
        subquery_joins: EXISTS, IN and their negations in WHERE become semi and anti joins. Only filters of the subquery
            are correlated, and then it is not volatile; NOT IN has no NULL on either side.
        anti_joins: `LEFT JOIN … WHERE c IS NULL` becomes an anti join. The test is false for every row of the right
            side.
        outer_join_reduction: an outer join becomes an inner one. A condition above it rejects its null-extended rows.
        implied_conditions: `x = 5` and the join condition `x = y` give `y = 5`. Plain equalities; the join does not
            preserve the side of `y`, and its condition cannot fail on `x` or tell equal values apart (1.0 and 1.00).
        or_side_conditions: an OR over both sides of a join also filters each side. Every arm restricts that side, which
            the join does not preserve.
        transitive_equalities: `a = b AND b = c` gives `a = c`. Columns of one type in inner joins.
        limit_pushdown: LIMIT moves below a projection. The projection is not volatile.
        negation_pushdown: NOT moves into AND, OR and comparisons. The compared types have a total order.
        one_time_filters: a condition is tested before anything is read. It has no columns and is not volatile.
        early_stop: what a LIMIT or EXISTS reads through filters, windows, unions and WITH is planned for its first
            rows. A window or WITH query that stops early is not volatile and locks no rows.
        repeated_limits: a LIMIT, or a bound on a rank, also cuts the arms of UNION ALL and the input of a window. The
            skipped rows cannot affect the first ones, and computing them has no effects.
        partition_pruning: a scan of a partitioned table skips partitions, when it is planned or each time it starts.
            Their bounds contradict a comparison of the partition key with a value that is not volatile.
        primary_key_scans: read a key or a range of the primary key that rows are stored under. The compared values do
            not depend on the row and are not volatile.
        index_scans: the same through a B-tree index. It is valid, and the conditions include its predicate.
        list_scans: IN and `= ANY` look up each distinct value. The comparison is the key type's equality.
        prefix_scans: LIKE reads a key range. The pattern is a constant with a fixed prefix.
        converted_keys: an index answers a comparison with another date or time type, or with the prefix of a pattern
            that is known only at run time. The range includes all matches; the condition is tested again.
            Likewise, the key in a ctid locates its row.
        compound_bounds: an index range or order continues after an IN list, and a range over the columns of a row
            comparison. Those columns have one direction; the comparison is tested again.
        implied_predicates: a partial index serves conditions that do not repeat its predicate. They imply it.
        inverted_index_scans: a GIN index proposes rows. Its operator class knows the operator; the condition is tested
            again.
        distance_scans: a spatial index returns rows in the order of their distance. The order is ascending with NULLs
            last, and the other operand is a point or cube that does not depend on the row.
        skipped_rechecks: a text search by an expression index does not compute the expression again. The query has only
            & and | of lexemes without weights, and all their posting lists were read.
        or_scans: an OR reads the union of several paths. Each arm has a path; the condition is tested again.
        ordered_scans: an index supplies a sort order. Directions and NULL placement agree, forward or in reverse.
        incremental_sort: under a LIMIT, a sort stops reading early. The input is ordered by the leading sort keys.
        ordered_groups: GROUP BY returns each group when the next begins. The input is ordered by grouping keys; no
            grouping sets.
        min_max_scans: each min and max reads one row. An index orders the argument; no FILTER. Several of them need an
            input that is not volatile.
        catalog_lookups: a system catalog looks rows up by a column. The condition is an equality, and is tested again.
        partial_catalogs: such a look-up computes only the rows about one object. The column holds its name or OID.
        hash_lookups: a correlated scan without an index reads a hash table that is built once. Its other conditions are
            neither correlated nor volatile.
        hashed_exists: a correlated EXISTS becomes membership in a set that is built once. It is correlated by
            equalities only, and is not volatile.
        join_reordering: inner joins are ordered by cost. Volatile conditions stay above them, LATERAL items after what
            they refer to.
        join_search: all orders of an expensive join are compared. It has five to nine relations.
        hash_joins: join through a hash table. An equality agrees with the hash keys of its type. FULL JOIN does so
            regardless.
        index_joins: look the inner side up for each outer row. It is a table with a path for the join condition, and is
            not volatile.
        unique_joins: a semi join is planned as an inner one, and a hash table holds single rows. A unique index or
            GROUP BY makes the join key unique.
        single_row_plans: the planner tries no other join order and plans no sort once it has a plan that returns at
            most one row. Each table is read by one value of a unique key, and the sort keys are plain columns.
        lateral_flattening: a LATERAL subquery becomes a plain join. Only its filter and select list are correlated; it
            is not volatile or a security barrier.
        parameterized_subplans: a union, grouping or join runs for each outer row, with the join conditions pushed into
            it. It is not volatile and has no LIMIT or row locks; the conditions cannot tell equal values apart.
        deduplicated_semi_joins: a semi join becomes an inner join with its distinct right rows. All its conditions are
            plain equalities; neither side is volatile or locks rows.
        inline_plans: compile a plan to a plain function that never pauses to let other sessions run. Its work is
            bounded whatever the data.
        shared_yields: the short ranges of a join, subquery or list pause for other sessions together, not one by one.
            Their rows and their time since the last pause are within a bound. The steps of a recursion pause less often
            if its rows have a fixed size and it calls no volatile function.
        subquery_memoization: remember a correlated subquery's result by its outer values. It depends on nothing else
            and is not volatile; equal values are identical.
        hashed_subqueries: IN (SELECT …) as an expression tests a hash set. The equality agrees with the hash keys of
            its type.
        hashed_lists: a long IN list is a hash set. Its items are constants or parameters, with such an equality.
        invariant_hoisting: compute an expression once per execution. It has no columns and is not volatile, and the
            statement does not call set_config.
        precompiled_patterns: compile a LIKE pattern or regular expression with the plan. It is a valid constant.
        prepared_operands: the key, path or contained operand of a jsonb operator is parsed once per execution, and
            documents that lack a fragment of its text are rejected unparsed. It has no columns and is not volatile; the
            text of jsonb is canonical.
        jsonb_text_search: find a member of a jsonb object by searching for its key. The text is canonical, and the text
            before or after the match is a whole number of members. A path is found in a short document by a decoder
            that skips all other members.
        merged_frames: a sliding window frame is merged from two partial aggregates. The aggregate is exactly
            associative, which sums of floats are not; no EXCLUDE. Numerics that are all finite and have one scale are
            subtracted from a sum instead.
        top_n_sort: a sort under a LIMIT drops rows that cannot be among the first. No WITH TIES.
        abbreviated_keys: a sort by jsonb first orders objects by their size and first member, and computes whole keys
            only for ties. Those two decide first in the order of jsonb; all sort keys have one direction.
        numeric_cache: reuse decoded values of a numeric column. Equal stored forms decode to identical values.
        in_place_arrays: PL/pgSQL assigns or appends array elements without copying the array. It has one dimension, and
            only the variable refers to it.
        spilling: sorts, hash tables and row sets continue on disk beyond work_mem. Their values can be serialized. Off,
            they fail with 53200 beyond 512 MB.
        bulk_inserts: INSERT and COPY store rows in batches. No ON CONFLICT or RETURNING needs single rows.
        bulk_foreign_keys: a bulk insert checks each distinct foreign key value once. The constraint is validated and
            MATCH SIMPLE, and equal values have equal keys.
        bulk_unique_checks: one scan shows that a batch's keys are not stored. The snapshot has no key from the smallest
            of them to the end of the index; the write buffer is still checked for each key.
        exclusion_neighbors: an exclusion constraint compares a new row only with its two neighbors in the index. At
            most one operator is not `=`, and that one is `<>`, or `&&` on a range.
        single_row_changes: an UPDATE or DELETE does not hide its own writes from its scan. That is its only scan, and
            looks up one unique key; it calls no routine and does not use xmin.
        narrow_updates: UPDATE skips NOT NULL constraints and indexes. They use no assigned column.
        write_only_buffers: COPY, index builds and rewrites pack their writes eagerly. The transaction ends with the
            statement, which does not read them, and their keys are distinct.
        sorted_loads: a storage view writes the keys of a large transaction to SST files, ingests them, and compacts
            them together afterward. They ascend within one table or index.
        derived_indexes: each storage view computes the entries of a new index from its own rows. The keys are plain
            columns without a collation, the transaction ends with the statement, and there are no storage nodes.
        clustered_keys: store rows under their primary key instead of a row id. The table is empty or is being
            rewritten.
        late_keys: a primary key added to a table with rows is a separate index, so that the table is not rewritten. The
            rows have row ids.
        recent_writes: keep the newest versions of recently written keys. Every write since a known commit timestamp is
            recorded.
        row_cache: keep rows that an index or join reached. A write evicts the row, and the reader's snapshot is not
            older than the cached version. A stateless gateway keeps every row that it reads by key, and the empty key
            range after ascending new keys or checksums of the keys around unordered ones, for as long as it knows all
            keys that have been written since.
        range_cache: keep the first entries of short key ranges, with the same rule for every key in the range.
        index_pages: keep key ranges of an index in pages, with the same rule for every key in the page.
        row_pages: keep short ranges of a table's rows in pages. A write is applied to its page, and the reader's
            snapshot is not older than the last such write.
        column_pages: keep the columns that full scans read in pages, with the same rule. The transaction has not
            written the table.
        wide_columns: those pages also keep columns of long values. The table has at most half of the cache.
        large_values: an update does not journal or store a large value again. The row keeps its key, and the value
            has the same bytes as at the transaction's snapshot.
        batched_reads: read the rows of several index entries in key order with one iterator. No large transaction is
            being applied, and the snapshot is recent. A stateless gateway also computes a batch of rows ahead and
            fetches what they need in one round trip, unless a volatile function could show the changed order. That
            includes all checks of a single-row INSERT. Its scans read ahead in several ranges, at one snapshot.
        storage_pushdown: storage nodes filter the rows of a stateless gateway's scan, and merge them into partial
            aggregates or keep the first of an order. The transaction has not written the scanned range, and no volatile
            function or routine would miss a row; the gateway tests the filter again.
        bloom_filters: a point read skips the files and staged rows whose filter lacks its key. For files, the key's
            columns have 16 bytes or more.
        tombstone_skip: a scan starts after a run of deleted keys. Nothing has been written into the run since it was
            seen.
        row_hints: guess the row id for an integer primary key that is a separate index. The row found is checked; not
            in SERIALIZABLE.
        row_counts: count(*) of a whole table uses its maintained row count. The count is that of the snapshot; the
            transaction has no writes and is not SERIALIZABLE.
        feed_shares: a storage node receives only the writes of its ranges, and a stateless gateway only keys and the
            values that are short or often written. A node reads again from its frontier when it needs more; a gateway
            has no open change stream, and fetches a missing value from a storage node.
        feed_relays: gateways and storage nodes pass the journal's events on to others. The member has more than eight
            receivers of their kind in their region; a receiver returns to the member when its relay is late.
        literal_lifting: statements that differ only in literals share a plan. A literal that the plan depends on is
            part of the cache key.
        list_lifting: statements that differ only in the length of an IN list share a plan, in which the list is an
            array. It has eight or more literals, which are all strings or all integers of one type, or as many
            parameters of one representation that occur nowhere else. The literals may have signs, or else one cast to a
            built-in type without a typmod.
        plan_cache: sessions share plans. Catalog, statistics, role, search path and the settings that affect binding
            are the same.
        plan_dependencies: a cached plan or compiled routine outlasts DDL. Each object that was looked up for it is
            unchanged, each name that was not found is still unused, and no extension or existing type, collation or
            text search object has changed.
        plan_warm_up: a node saves the texts of its cached statements when it stops, and plans them in idle time after
            its next start. The planning needs no session, and the plans are validated like all cached ones.
        comment_removal: statements that differ only in comments share a plan. No comment is nested or directly followed
            by a string, and the text has no dollar quotes or backslashes in strings.
        plan_variants: checks of run-time values at statement start select among cached plans. The checked expressions
            read no rows and have no effects; those that a result depends on are immutable.
        custom_plans: a costly statement is planned with its parameters as constants. It runs that plan only with
            identical values.
        bulk_values: a long VALUES list is planned as one row over a list of parameters. Its rows have the same shape.
        extended_fast_path: Bind, Execute and Sync are answered in one step. Catalog, privileges, settings and formats
            are those of the previous execution.
        optimistic_execution: a statement that reads ranges starts as a direct call, and restarts in an asyncio task if
            it takes long. It is not volatile and has sent nothing.
        columnar_queries: DuckDB runs the parts of a long query that consist of listed operations. The query has no
            effects, the columns cover its snapshot, and the transaction is not SERIALIZABLE and has not written the
            tables. After any error there, the row engine runs it.
        measured_costs: a repeated query goes to DuckDB without first spending its time in the row engine again. It has
            the same plan and parameters, and DuckDB has answered it within the last minute.
        vector_indexes: ORDER BY a distance with a LIMIT reads the rows that an `hnsw` or `ivfflat` index proposes. The
            query has no effects. As in pgvector, a near row may be missed, so this switch can change results.
        vector_kernels: NumKong computes the sums of a distance. Its result is certain to round to the same float4.
        forking: a long statement continues in a forked worker. Its reads, writes and locks can be returned to the node.
        password_cache: a password that is sent in cleartext is hashed only once. It was correct, and the role's name
            and stored verifier are the same.
        shared_position: a secondary process reads without a read barrier. The node is a single node, and the secondary
            process has reached the journal position that the main process keeps in shared memory.
        direct_reads: a secondary process reads the table files of its main process, and sends no message. It has all
            writes that the files lack in memory, so none of them belongs to a large transaction.
        waits_by_key: a statement waits only for those commits in flight between regions that write what it reads. They
            change no definitions, and the session has no open cursor.
    """

    # Planner rewrites
    constant_folding: bool = True
    boolean_simplification: bool = True
    or_to_in_list: bool = True
    or_factoring: bool = True
    date_comparisons: bool = True
    cte_inlining: bool = True
    filter_pushdown: bool = True
    subquery_joins: bool = True
    anti_joins: bool = True
    outer_join_reduction: bool = True
    implied_conditions: bool = True
    or_side_conditions: bool = True
    transitive_equalities: bool = True
    limit_pushdown: bool = True
    negation_pushdown: bool = True
    one_time_filters: bool = True
    early_stop: bool = True
    repeated_limits: bool = True

    # Access paths
    partition_pruning: bool = True
    primary_key_scans: bool = True
    index_scans: bool = True
    list_scans: bool = True
    prefix_scans: bool = True
    converted_keys: bool = True
    compound_bounds: bool = True
    implied_predicates: bool = True
    inverted_index_scans: bool = True
    distance_scans: bool = True
    skipped_rechecks: bool = True
    or_scans: bool = True
    ordered_scans: bool = True
    incremental_sort: bool = True
    ordered_groups: bool = True
    min_max_scans: bool = True
    catalog_lookups: bool = True
    partial_catalogs: bool = True
    hash_lookups: bool = True
    hashed_exists: bool = True

    # Joins
    join_reordering: bool = True
    join_search: bool = True
    hash_joins: bool = True
    index_joins: bool = True
    unique_joins: bool = True
    single_row_plans: bool = True
    lateral_flattening: bool = True
    parameterized_subplans: bool = True
    deduplicated_semi_joins: bool = True

    # Compiler and executor
    inline_plans: bool = True
    shared_yields: bool = True
    subquery_memoization: bool = True
    hashed_subqueries: bool = True
    hashed_lists: bool = True
    invariant_hoisting: bool = True
    precompiled_patterns: bool = True
    prepared_operands: bool = True
    jsonb_text_search: bool = True
    merged_frames: bool = True
    top_n_sort: bool = True
    abbreviated_keys: bool = True
    numeric_cache: bool = True
    in_place_arrays: bool = True
    spilling: bool = True

    # Writes
    bulk_inserts: bool = True
    bulk_foreign_keys: bool = True
    bulk_unique_checks: bool = True
    exclusion_neighbors: bool = True
    single_row_changes: bool = True
    narrow_updates: bool = True
    write_only_buffers: bool = True
    sorted_loads: bool = True
    derived_indexes: bool = True
    clustered_keys: bool = True
    late_keys: bool = True

    # Storage
    recent_writes: bool = True
    row_cache: bool = True
    range_cache: bool = True
    index_pages: bool = True
    row_pages: bool = True
    column_pages: bool = True
    wide_columns: bool = True
    large_values: bool = True
    batched_reads: bool = True
    storage_pushdown: bool = True
    bloom_filters: bool = True
    tombstone_skip: bool = True
    row_hints: bool = True
    row_counts: bool = True
    feed_shares: bool = True
    feed_relays: bool = True

    # Sessions
    literal_lifting: bool = True
    list_lifting: bool = True
    plan_cache: bool = True
    plan_dependencies: bool = True
    plan_warm_up: bool = True
    comment_removal: bool = True
    plan_variants: bool = True
    custom_plans: bool = True
    bulk_values: bool = True
    extended_fast_path: bool = True
    optimistic_execution: bool = True
    columnar_queries: bool = True
    measured_costs: bool = True
    vector_indexes: bool = True
    vector_kernels: bool = True
    forking: bool = True
    password_cache: bool = True
    shared_position: bool = True
    direct_reads: bool = True
    waits_by_key: bool = True


ENABLED = Switches()
"""The switches of this process. Read an attribute where the optimization is chosen, not at import time."""

check_plans = False
"""Debug mode: check every plan for the properties that optimizations must preserve.

See `frontend.sql.planner.invariants`.
"""

NAMES = tuple(field.name for field in fields(Switches))

REMOVED_NAMES = ("lock_leases", "row_claims", "busy_queues")
"""Switches of version 0.2.0 that a configuration may still name. They have no effect."""


def turn_off(names: Collection[str]) -> None:
    """Disable the named optimizations (every one if `names` contains "all") and enable the rest."""
    for name in NAMES:
        setattr(ENABLED, name, name not in names and "all" not in names)
