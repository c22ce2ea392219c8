"""The tables and statements of `test_rows_read.py`.

`$(value)` is sent once as a literal and once as a parameter. `{n}` is the number of rows in `event`. Every statement
has a deterministic result, except for row order if it has no ORDER BY. For statements that end in `-- any`, only the
number of rows is deterministic and compared.
"""

from __future__ import annotations

from itertools import product

SCHEMA = """
CREATE TABLE event (id int PRIMARY KEY, owner int NOT NULL, kind smallint NOT NULL, seq bigint NOT NULL,
    at timestamptz NOT NULL, local timestamp, day date, amount numeric(12,2), ratio real, name text, code varchar(20),
    state text NOT NULL, urgent boolean NOT NULL, parent int, doc jsonb, plain int);
INSERT INTO event SELECT g, g * 7 % ({n} / 10), g % 4, g * 13 % {n},
    date_trunc('day', now()) - g * interval '10 min', timestamp '2020-01-01' + g * interval '1 hour', \
date '2000-01-01' + g / 3,
    g * 17 % {n} / 100.0, g * 0.5, 'name_' || (100000 + g * 11 % {n}), 'C' || (100000 + g),
    CASE WHEN g % 499 = 0 THEN 'open' WHEN g % 503 = 0 THEN 'failed' WHEN g % 3 = 0 THEN 'sent' ELSE 'done' END,
    g % 401 = 0, CASE WHEN g % 307 = 0 THEN g / 2 END, jsonb_build_object('key', 'k' || g), g % 100
    FROM generate_series(1, {n}) g;
CREATE INDEX ON event (owner, at);
CREATE INDEX ON event (kind, seq);
CREATE INDEX ON event (seq);
CREATE INDEX ON event (at);
CREATE INDEX ON event (local DESC);
CREATE INDEX ON event (day);
CREATE INDEX ON event (amount);
CREATE INDEX ON event (ratio);
CREATE INDEX ON event (name);
CREATE UNIQUE INDEX ON event (code);
CREATE INDEX ON event (state);
CREATE INDEX ON event (urgent);
CREATE INDEX ON event (parent);
CREATE INDEX ON event (lower(code));
CREATE INDEX ON event ((doc ->> 'key'));
CREATE INDEX ON event ((seq + 10));
CREATE TABLE archive (id int PRIMARY KEY, owner int NOT NULL, at timestamptz NOT NULL, state text, score int, \
deleted date);
INSERT INTO archive SELECT {n} + g, g % ({n} / 10), date_trunc('day', now()) - g * interval '10 min' - interval '5 min',
    CASE WHEN g % 251 = 0 THEN 'open' WHEN g % 257 = 0 THEN 'held' ELSE 'done' END, g * 3 % {n},
    CASE WHEN g % 211 = 0 THEN date '2020-01-01' + g END FROM generate_series(1, {n}) g;
CREATE INDEX ON archive (owner);
CREATE INDEX ON archive (at);
CREATE INDEX ON archive (id) WHERE state = 'open';
CREATE INDEX ON archive (at) WHERE state IN ('held', 'lost');
CREATE INDEX ON archive (score) WHERE score > {n} - 50;
CREATE INDEX ON archive (deleted) WHERE deleted IS NOT NULL;
CREATE TABLE person (id int PRIMARY KEY, email text NOT NULL UNIQUE, team int NOT NULL);
INSERT INTO person SELECT g, 'p' || g || '@example.org', g / 4 FROM generate_series(0, {n} / 10 - 1) g;
CREATE INDEX ON person (team);
CREATE TABLE pick (owner int, note text);
INSERT INTO pick VALUES (3, 'a'), (3, 'b'), (17, 'c'), (NULL, 'd'), (-1, 'e');
CREATE VIEW plain_view AS SELECT id, owner, at, amount * 2 AS doubled FROM event;
CREATE VIEW guarded WITH (security_barrier) AS SELECT id, owner, at FROM event WHERE plain <> 7;
CREATE VIEW both_tables AS SELECT id, owner, at FROM event UNION ALL SELECT id, owner, at FROM archive;
CREATE VIEW totals AS SELECT owner, count(*) AS events, max(at) AS latest FROM event GROUP BY owner;
CREATE VIEW ranked AS SELECT id, owner, at, row_number() OVER (PARTITION BY owner ORDER BY at DESC) AS place FROM event;
CREATE VIEW with_person AS SELECT e.id, e.owner, e.at, p.email FROM event e JOIN person p ON p.id = e.owner;
ANALYZE event; ANALYZE archive; ANALYZE person; ANALYZE pick
"""

_COLUMNS = {
    # column: (a value near its minimum, a slightly larger one, a value near its maximum)
    "id": ("20", "35", "{n} - $(20)"),
    "seq": ("20", "35", "{n} - $(20)"),
    "amount": ("0.2", "0.35", "({n} - $(20)) / 100.0"),
    "ratio": ("10.5", "17.25", "({n} - $(20)) / 2.0"),
    "day": ("'2000-01-05'", "'2000-01-09'", "date '2000-01-01' + ({n} / 3 - $(5))"),
    "local": ("'2020-01-02'", "'2020-01-02 12:00'", "timestamp '2020-01-01' + ({n} - $(20)) * interval '1 hour'"),
    "name": ("'name_100020'", "'name_100035'", "'name_' || (100000 + {n} - $(20))"),
    "code": ("'C100020'", "'C100035'", "'C' || (100000 + {n} - $(20))"),
}

_COMPARISONS = (
    "{c} = $({low})",
    "{c} < $({low})",
    "$({low}) >= {c}",
    "{c} > {top}",
    "{c} BETWEEN $({low}) AND $({high})",
    "{c} BETWEEN SYMMETRIC $({high}) AND $({low})",
    "{c} IN ($({low}), $({high}))",
    "{c} < $({low}) OR {c} >= {top}",
    "{c} > $({low}) AND {c} > {top}",
    "NOT ({c} >= $({low}))",
    "{c} = $({low}) OR owner = $(5)",
)

_CONDITIONS = (
    "at > now() - interval '2 hours'",
    "at > now() - $('5 hours')::interval",
    "at < now() - interval '100 years'",
    "at >= current_date - $(1)::int AND at < current_date",
    "at > localtimestamp - interval '5 hours'",
    "at > date_trunc('day', now()) - interval '3 hours'",
    "at = current_date - $(1)::int",
    "at = ANY (ARRAY[current_date - 1, current_date - 2])",
    "local < $('2020-01-02')::date",
    "local < $('2020-01-02 00:00+02')::timestamptz",
    "local = $('2020-01-02')::date",
    "day < $('2000-01-05 12:00')::timestamp",
    "day <= $('2000-01-05 12:00+00')::timestamptz",
    "day = $('2000-01-05')::timestamp",
    "day BETWEEN date '2000-02-01' - $('3 days')::interval AND date '2000-02-01'",
    "ratio < $(10)::float8",
    "ratio = $(10)::int",
    "amount < $(1)::bigint",
    "seq < $(20)::smallint",
    "id < $(20)::bigint",
    "name = $('name_100020')::name",
    "$(5)::int IS NULL OR owner = $(5)",
    "($(NULL)::int IS NULL OR owner = $(NULL)) AND ($(7)::int IS NULL OR seq = $(7))",
    "($(NULL)::text IS NULL OR name = $(NULL)) AND ($(20)::int IS NULL OR seq < $(20))",
    "$('C100020') = '' OR code = $('C100020')",
    "owner = coalesce($(5), owner)",
    "CASE WHEN $(5)::int IS NULL THEN true ELSE owner = $(5) END",
    "$(1) = 0",
    "plain = $(5) AND $(false)",
    "plain = $(5) AND now() < $('2001-01-01')",
    "plain = $(5) AND EXISTS (SELECT FROM pick WHERE note = $('none'))",
    "state = $('open')",
    "state = $('none')",
    "state IN ($('open'), $('failed'))",
    "state = ANY ($('{{open,failed}}'))",
    "state = $('done') AND seq < $(30)",
    "owner = ANY ($('{{1,2,3}}'))",
    "urgent",
    "urgent IS TRUE",
    "urgent = $(true)",
    "urgent <> false",
    "parent IS NOT NULL",
    "parent > $(0)",
    "day IS NULL",
    "day IS NOT DISTINCT FROM NULL",
    "day IS NULL OR day < $('2000-01-03')",
    "name LIKE $('name\\_10002%')",
    "code LIKE $('C10002%')",
    "code LIKE $('C10002_')",
    "code LIKE $('C100020')",
    "code LIKE $('C10002') || '%'",
    "code ~ $('^C10002')",
    "code ^@ $('C10002')",
    "starts_with(code, $('C10002'))",
    "lower(code) = lower($('C100020'))",
    "lower(code) < $('c100020')",
    "lower(code) LIKE $('c10002%')",
    "doc ->> 'key' = $('k20')",
    "doc ->> $('key') IN ($('k20'), $('k21'))",
    "seq + 10 = $(30)",
    "seq + 10 < $(30)",
    "kind = $(1) AND seq < $(50)",
    "kind IN ($(1), $(2)) AND seq < $(50)",
    "(kind, seq) < ($(0), $(100))",
    "(kind, seq) > ($(3), {n} - $(100))",
    "(kind, seq) >= ($(1), $(100)) AND (kind, seq) <= ($(1), $(200))",
    "(kind, seq) = ($(1), $(13))",
    "(kind, seq) IN (($(1), $(13)), ($(2), $(26)))",
    "(owner, kind) IN (" + ", ".join([f"($({owner}), $({owner % 4}))" for owner in range(20)]) + ")",
    "owner IN ($(1), $(2)) AND at > now() - interval '20 days'",
    "owner = $(5) OR seq = $(7) OR code = $('C100020')",
    "(owner = $(5) AND plain > $(3)) OR (seq < $(9) AND plain < $(90))",
    "seq > (SELECT max(seq) - $(10) FROM event)",
    "seq = (SELECT min(seq) FROM event)",
    "owner IN (SELECT owner FROM pick)",
    "owner IN (VALUES ($(1)::int), ($(2)), ($(2)))",
    "owner IN (SELECT unnest($('{{1,2,2}}')::int[]))",
    "owner IN (SELECT generate_series($(1)::int, $(3)::int))",
    "owner IN (SELECT id FROM person WHERE team = $(3))",
    "owner IN (SELECT owner FROM archive WHERE at > now() - interval '1 day' ORDER BY at DESC LIMIT $(3))",
    "owner = ANY (ARRAY(SELECT owner FROM pick))",
    "EXISTS (SELECT FROM pick WHERE pick.owner = event.owner)",
    "seq < $(20) AND NOT EXISTS (SELECT FROM archive WHERE archive.owner = event.owner AND score < 100)",
)

_USES = (
    "SELECT count(*), sum(plain) FROM event WHERE {}",
    "SELECT id FROM event WHERE {} ORDER BY id LIMIT $(5)",
    "UPDATE event SET plain = plain + 1 WHERE {} RETURNING id",
    "DELETE FROM event WHERE {} RETURNING id",
    "WITH found AS (SELECT * FROM event) SELECT id FROM found AS event WHERE {}",
    "SELECT event.id, p.email FROM event LEFT JOIN (SELECT id AS key, email FROM person) p ON key = owner WHERE {}",
)

_SOURCES = ("plain_view", "guarded", "both_tables", "with_person", "(SELECT * FROM event ORDER BY seq) s")
_OVER_SOURCES = (
    "SELECT id FROM {} WHERE owner = $(5)",
    "SELECT id FROM {} WHERE id IN ($(5), $(6))",
    "SELECT id FROM {} WHERE at > now() - $('5 hours')::interval",
    "SELECT id FROM {} ORDER BY at DESC LIMIT $(10)",
    "SELECT id FROM {} ORDER BY id LIMIT $(10) OFFSET $(20)",
    "SELECT id FROM {} LIMIT $(10) -- any",
    "SELECT max(at), min(id) FROM {}",
    "SELECT id, note FROM pick JOIN {} USING (owner)",
    "SELECT id, note FROM pick LEFT JOIN {} USING (owner)",
    "SELECT id FROM {} WHERE owner IN (SELECT owner FROM pick)",
)

_WINDOW_CALLS = (
    "row_number() OVER ({})",
    "rank() OVER ({})",
    "sum(plain) OVER ({})",
    "lag(plain) OVER ({})",
    "lead(plain, $(2)) OVER ({})",
    "lag(plain, -3) OVER ({})",
    "sum(plain) OVER ({} ROWS BETWEEN $(2) PRECEDING AND $(2) FOLLOWING)",
)
_WINDOWS = (
    "SELECT id, {} FROM event ORDER BY id LIMIT $(10)|ORDER BY id",
    "SELECT id, {} FROM event ORDER BY at DESC LIMIT $(10) OFFSET $(5)|ORDER BY at DESC",
    "SELECT id, {} FROM event ORDER BY owner, at LIMIT $(25)|PARTITION BY owner ORDER BY at",
    "SELECT id, {} FROM event LIMIT $(10) -- any|ORDER BY seq",
    "SELECT id, {} FROM event LIMIT $(10) -- any|PARTITION BY owner ORDER BY at",
)

_STATEMENTS = (
    f"SELECT id FROM guarded WHERE id IN ({', '.join([f'$({item!r})::smallint' for item in '12345678'])})",
    "SELECT min(id), max(id) FROM event",
    "SELECT min(at), max(at), min(seq), max(name) FROM event",
    "SELECT max(seq) - min(seq) FROM event WHERE kind = $(2)",
    "SELECT min(local), max(local) FROM event",
    "SELECT min(parent), max(parent) FROM event",
    "SELECT min(seq), max(seq) FROM event WHERE seq < $(0)",
    "SELECT max(lower(code)), min(doc ->> 'key') FROM event",
    "SELECT bool_or(urgent), bool_and(urgent) FROM event",
    "SELECT min(id), max(id) FROM event HAVING max(id) > $(5)",
    "SELECT id, (SELECT max(at) - min(at) FROM event WHERE owner = person.id) FROM person WHERE team = $(2)",
    "SELECT id FROM archive WHERE state = $('open')",
    "SELECT id FROM archive WHERE state = $('open') ORDER BY id LIMIT $(3)",
    "SELECT id FROM archive WHERE state = $('held')",
    "SELECT id FROM archive WHERE state IN ($('held'), $('lost')) ORDER BY at LIMIT $(3)",
    "SELECT id FROM archive WHERE state IN (" + "$('held'), " * 9 + "$('lost'))",
    "SELECT id FROM archive WHERE state = ANY ($('{{open}}'))",
    "SELECT id FROM archive WHERE deleted IN (" + "$('2020-07-30'), " * 9 + "$('2020-01-01'))",
    "SELECT count(*) FROM archive WHERE state = $('done')",
    "SELECT id FROM archive WHERE score > {n} - $(20)",
    "SELECT id FROM archive WHERE score = {n} - $(20)",
    "SELECT count(*) FROM archive WHERE score > {n} - $(80)",
    "SELECT id FROM archive WHERE deleted > $('2020-01-01')",
    "SELECT id FROM archive WHERE deleted IS NOT NULL",
    "SELECT min(deleted), max(deleted) FROM archive",
    "SELECT id FROM event WHERE (kind, seq) > ($(1), {n} / $(2)) ORDER BY kind, seq LIMIT $(10)",
    "SELECT id FROM event WHERE (kind, seq) < ($(2), {n} / $(2)) ORDER BY kind DESC, seq DESC LIMIT $(10)",
    "SELECT id FROM event WHERE (day, id) > ($('2001-01-01'), $(0)) ORDER BY day, id LIMIT $(10)",
    "SELECT id FROM event WHERE state = $('done') ORDER BY at DESC LIMIT $(10)",
    "SELECT id FROM event WHERE state = $('failed') ORDER BY at LIMIT $(10)",
    "SELECT id FROM event WHERE kind IN ($(1), $(2)) ORDER BY kind, seq LIMIT $(10)",
    "SELECT id FROM event WHERE kind IN ($(1), $(2)) ORDER BY seq DESC LIMIT $(10)",
    "SELECT id FROM event WHERE kind = $(1) ORDER BY seq DESC, kind LIMIT $(10)",
    "SELECT id FROM event WHERE kind = $(1) ORDER BY kind DESC, at LIMIT $(10)",
    "SELECT id FROM event WHERE at < now() - $('3 days')::interval ORDER BY at DESC LIMIT $(10)",
    "SELECT id FROM event WHERE code LIKE $('C101%') ORDER BY code LIMIT $(10)",
    "SELECT count(*) FROM event WHERE code LIKE $('%99')",
    "SELECT id FROM event ORDER BY local LIMIT $(10)",
    "SELECT id FROM event ORDER BY lower(code) DESC LIMIT $(10)",
    "SELECT id FROM event ORDER BY doc ->> 'key' LIMIT $(10)",
    "SELECT id FROM event ORDER BY day, seq DESC LIMIT $(10)",
    "SELECT id FROM event ORDER BY seq LIMIT $(0)",
    "SELECT day FROM event ORDER BY day FETCH FIRST 4 ROWS WITH TIES",
    "SELECT day, kind FROM event ORDER BY day, kind OFFSET $(3) FETCH FIRST 4 ROWS WITH TIES",
    "SELECT id FROM event ORDER BY at LIMIT $(3) FOR UPDATE",
    "SELECT id FROM event WHERE state = $('done') ORDER BY at LIMIT $(1) FOR UPDATE SKIP LOCKED",
    "SELECT id, generate_series(1, 2) FROM event ORDER BY at LIMIT $(4)",
    "SELECT id FROM (SELECT id, plain + 1 AS next FROM event ORDER BY at OFFSET 0) s WHERE next > $(5) LIMIT $(5)",
    "SELECT id FROM (SELECT * FROM event ORDER BY at) s LIMIT $(5)",
    "SELECT count(*) FROM (SELECT FROM event WHERE plain > $(5) LIMIT $(50)) s",
    "DELETE FROM event WHERE id IN (SELECT id FROM event ORDER BY at LIMIT $(5)) RETURNING id",
    (
        "UPDATE event SET plain = 0 WHERE id = (SELECT id FROM event WHERE state = $('open') ORDER BY at LIMIT 1 FOR "
        "UPDATE) RETURNING id"
    ),
    "UPDATE event SET plain = 0 FROM person WHERE person.id = owner AND email = $('p5@example.org') RETURNING event.id",
    "DELETE FROM event USING pick WHERE pick.owner = event.owner RETURNING id",
    (
        "MERGE INTO event USING (VALUES ($(5)::int), ($(6))) v (id) ON event.id = v.id WHEN MATCHED THEN UPDATE SET "
        "plain = 0"
    ),
    "INSERT INTO pick SELECT owner, name FROM event WHERE at > now() - $('5 hours')::interval RETURNING owner",
    "SELECT DISTINCT owner FROM event ORDER BY owner LIMIT $(5)",
    "SELECT DISTINCT day FROM event LIMIT $(5) -- any",
    "SELECT DISTINCT owner, kind FROM event ORDER BY owner, kind LIMIT $(5)",
    "SELECT DISTINCT ON (owner) owner, id FROM event ORDER BY owner, at LIMIT $(5)",
    "SELECT DISTINCT ON (owner) owner, id FROM event ORDER BY owner, at DESC LIMIT $(5)",
    "SELECT DISTINCT ON (day) day, id FROM event ORDER BY day DESC, seq LIMIT $(5)",
    "SELECT DISTINCT ON (owner) owner FROM event LIMIT $(5) -- any",
    "SELECT * FROM (SELECT DISTINCT ON (owner) owner, id FROM event ORDER BY owner, at) s WHERE owner = $(5)",
    "SELECT * FROM (SELECT DISTINCT ON (owner) owner, id FROM event ORDER BY owner, at) s ORDER BY owner LIMIT $(5)",
    "SELECT * FROM (SELECT DISTINCT owner, kind FROM event) s WHERE owner < $(5)",
    "SELECT owner, count(*) FROM event GROUP BY owner ORDER BY owner LIMIT $(5)",
    "SELECT owner, count(*) FROM event GROUP BY owner HAVING count(*) > $(1) LIMIT $(5) -- any",
    "SELECT owner, count(*) FROM event GROUP BY owner HAVING owner = $(5)",
    "SELECT owner, kind, count(*) FROM event GROUP BY kind, owner ORDER BY owner, kind LIMIT $(5)",
    "SELECT * FROM totals WHERE owner IN ($(5), $(6))",
    "SELECT * FROM totals ORDER BY owner DESC LIMIT $(5)",
    "SELECT email, events FROM person JOIN totals ON owner = id WHERE id = $(5)",
    "SELECT email, events FROM person LEFT JOIN totals ON owner = id WHERE id = $(5)",
    "SELECT email, events FROM person JOIN totals ON owner = id ORDER BY id LIMIT $(5)",
    "SELECT id, place FROM ranked WHERE owner = $(5)",
    "SELECT id FROM ranked WHERE owner < $(5) AND place = $(1)",
    (
        "SELECT id FROM (SELECT id, owner, rank() OVER (PARTITION BY owner ORDER BY at) r FROM event) s WHERE r = $(1) "
        "ORDER BY owner LIMIT $(5)"
    ),
    "SELECT id FROM (SELECT id, row_number() OVER (ORDER BY at) r FROM event) s WHERE r <= $(10)",
    "SELECT id FROM (SELECT id, row_number() OVER (ORDER BY at) r FROM event) s WHERE r BETWEEN $(11) AND $(20)",
    "SELECT id FROM (SELECT id, rank() OVER (ORDER BY day) r FROM event) s WHERE r < $(10)",
    "SELECT id FROM (SELECT id, dense_rank() OVER (ORDER BY day) r FROM event) s WHERE r <= $(3)",
    "SELECT count(*) FROM (SELECT rank() OVER () r FROM event) s WHERE r <= $(3)",
    "SELECT id, count(*) OVER (PARTITION BY owner) FROM event ORDER BY owner, id LIMIT $(15)",
    "SELECT id, count(*) OVER (), ntile(4) OVER (ORDER BY id) FROM event ORDER BY id LIMIT $(5)",
    "SELECT day, count(*) OVER (ORDER BY day) FROM event ORDER BY day LIMIT $(4)",
    "SELECT id, row_number() OVER () FROM event LIMIT $(5) -- any",
    "SELECT id FROM event WHERE owner = $(5) UNION SELECT id FROM event WHERE seq < $(9)",
    "SELECT * FROM (SELECT owner FROM event UNION SELECT owner FROM archive) s WHERE owner = $(5)",
    "SELECT * FROM (SELECT owner FROM event INTERSECT SELECT owner FROM archive) s WHERE owner < $(3)",
    "SELECT id, at FROM event UNION ALL SELECT id, at FROM archive ORDER BY at DESC LIMIT $(10)",
    (
        "SELECT id, 'e' FROM event UNION ALL SELECT id, 'a' FROM archive UNION ALL SELECT id, 'p' FROM person ORDER BY "
        "1 DESC LIMIT $(10)"
    ),
    (
        "SELECT id FROM event UNION ALL SELECT id FROM archive ORDER BY 1 LIMIT $(9223372036854775807) OFFSET {n} * 2 "
        "- $(3)"
    ),
    (
        "SELECT * FROM (SELECT id, 'e' AS t FROM event UNION ALL SELECT id, 'p' FROM person WHERE id < 5) s WHERE t = "
        "$('p')"
    ),
    "(SELECT id FROM event ORDER BY at LIMIT $(3)) UNION (SELECT id FROM archive ORDER BY at LIMIT $(3))",
    "SELECT e.id, email FROM event e JOIN person p ON p.id = owner ORDER BY at DESC LIMIT $(10)",
    "SELECT e.id, email FROM event e JOIN person p ON p.id = owner ORDER BY email, e.id LIMIT $(10)",
    "SELECT e.id, email FROM event e JOIN person p ON p.id = owner ORDER BY p.id, e.id LIMIT $(10)",
    "SELECT e.id, email FROM person p LEFT JOIN event e ON p.id = owner ORDER BY email, e.id LIMIT $(10)",
    "SELECT e.id, email FROM event e RIGHT JOIN person p ON p.id = owner WHERE team = $(3)",
    "SELECT e.id, a.id FROM event e JOIN archive a USING (owner) LIMIT $(10) -- any",
    (
        "SELECT e.id, a.id FROM event e JOIN archive a USING (owner) WHERE e.at > now() - $('2 hours')::interval AND "
        "e.kind = $(1)"
    ),
    "SELECT e.id, a.id FROM event e JOIN archive a USING (owner) WHERE $(1) = 0",
    "SELECT e.id, a.id FROM event e JOIN archive a ON a.at BETWEEN e.at AND e.at + interval '20 min' WHERE e.id < $(5)",
    "SELECT e.id, o.id FROM event e JOIN event o ON o.day = e.local - interval '20 years' WHERE e.id < $(30)",
    "SELECT e.id, a.id FROM event e JOIN archive a ON a.owner = e.owner OR a.id = e.seq WHERE e.id = $(5)",
    (
        "SELECT p.id, e.id, a.id FROM person p LEFT JOIN (event e JOIN archive a ON a.id = e.id + {n}) ON e.owner = "
        "p.id WHERE team = $(3)"
    ),
    (
        "SELECT p.id, e.id FROM person p, LATERAL (SELECT id FROM event WHERE owner = p.id ORDER BY at DESC LIMIT "
        "$(2)) e WHERE team = $(3)"
    ),
    (
        "SELECT p.id, e.id FROM person p LEFT JOIN LATERAL (SELECT id FROM event WHERE owner = p.id ORDER BY at LIMIT "
        "1) e ON true ORDER BY email LIMIT $(5)"
    ),
    "SELECT e.id FROM unnest($('{{4,5,6}}')::int[]) u JOIN event e ON e.owner = u",
    "SELECT e.id FROM generate_series($(1)::int, $(5)::int) g LEFT JOIN event e ON e.seq = g",
    "SELECT id FROM person p WHERE EXISTS (SELECT FROM event WHERE owner = p.id) ORDER BY email LIMIT $(5)",
    "SELECT id FROM event e WHERE NOT EXISTS (SELECT FROM archive WHERE id = e.seq) ORDER BY at LIMIT $(5)",
    "SELECT id, EXISTS (SELECT FROM event WHERE owner = p.id AND plain > $(50)) FROM person p WHERE team = $(3)",
    "SELECT id, (SELECT count(*) FROM archive WHERE owner = p.id) FROM person p ORDER BY email LIMIT $(5)",
    "SELECT EXISTS (SELECT FROM event WHERE at < now() - $('100 years')::interval)",
    "SELECT EXISTS (SELECT FROM event WHERE plain = $(5))",
    "SELECT EXISTS (SELECT FROM event e JOIN archive a USING (owner))",
    "SELECT EXISTS (SELECT FROM event ORDER BY plain)",
    "SELECT id FROM event WHERE ctid = (SELECT ctid FROM event WHERE id = $(5))",
    "SELECT id FROM event WHERE ctid = ANY (ARRAY(SELECT ctid FROM event ORDER BY id LIMIT $(10)))",
    "SELECT id FROM event WHERE ctid IN (SELECT ctid FROM event ORDER BY id LIMIT $(10))",
    "SELECT count(*) FROM pick LEFT JOIN event ON event.id = pick.owner",
    "WITH recent AS MATERIALIZED (SELECT id FROM event WHERE at > now() - $('5 hours')::interval) SELECT * FROM recent",
    "WITH everything AS MATERIALIZED (SELECT id FROM event) SELECT * FROM everything LIMIT $(5) -- any",
    (
        "WITH e AS NOT MATERIALIZED (SELECT * FROM event) SELECT a.id, b.id FROM e a JOIN e b ON b.seq = a.id WHERE "
        "a.id = $(5)"
    ),
    "WITH RECURSIVE up AS (SELECT id, seq, 0 AS depth FROM event WHERE id = $(5) UNION ALL"
    " SELECT e.id, e.seq, depth + 1 FROM up JOIN event e ON e.id = up.seq WHERE depth < $(5)) SELECT id FROM up",
    "WITH RECURSIVE kinds AS (SELECT min(kind) AS k FROM event UNION ALL"
    " SELECT (SELECT min(kind) FROM event WHERE kind > k) FROM kinds WHERE k IS NOT NULL) SELECT k FROM kinds",
)


def shapes() -> list[str]:
    """Return all statements. Each condition is used in a plain SELECT and in one other kind of statement."""
    generated = [
        form.format(c=column, low=low, high=high, top=top)
        for (column, (low, high, top)), form in product(_COLUMNS.items(), _COMPARISONS)
    ]
    found = []
    for place, condition in enumerate([*generated, *_CONDITIONS]):
        found.append(f"SELECT id FROM event WHERE {condition}")
        found.append(_USES[place % len(_USES)].format(condition))
    found += [form.format(source) for source, form in product(_SOURCES, _OVER_SOURCES)]
    for call, window in product(_WINDOW_CALLS, _WINDOWS):
        statement, definition = window.split("|")
        found.append(statement.format(call.format(definition)))
    return [*found, *_STATEMENTS]
