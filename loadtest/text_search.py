"""Benchmarks full-text search on PostgreSQL and Boreal, over 100,000 documents.

    python -m loadtest.text_search                   run all queries and print a table
    python -m loadtest.text_search --directory DIR   keep the data in DIR and reuse it in the next run

A document has a title of 6 words and a body of 40, drawn from 20,000 words with Zipf's distribution. `word(n)` is the
nth most frequent: 10 is in a third of the bodies, 100 in 4% and 1,000 in 0.4%. The output has the columns of
`loadtest.applications`.
"""

from __future__ import annotations

import argparse
import random
import statistics
from functools import partial
from itertools import accumulate
from pathlib import Path

from loadtest.application_queries import Query
from loadtest.applications import Connection, Line, Side, measure_rounds, print_heading
from loadtest.cpu_time import lowest
from loadtest.datasets import loaded_servers

DOCUMENTS = 100_000
VOCABULARY = 20_000
BATCH_ROWS = 2_000

SCHEMA = """
CREATE TABLE documents (
    id int PRIMARY KEY, title text, body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED
);
CREATE INDEX ON documents USING gin (words);
CREATE INDEX ON documents USING gin (to_tsvector('english', title))
"""


def word(rank: int) -> str:
    """Return the word with this rank in frequency, from 1."""
    return "".join(["bdfgklmnpr"[int(digit)] + "o" for digit in f"{rank:05}"[::-1]])


def load(connection: Connection, count: int) -> None:
    """Create the table and its indexes, and insert `count` documents."""
    generator, words = random.Random(1), [word(rank) for rank in range(1, VOCABULARY + 1)]
    weights = list(accumulate([1 / rank for rank in range(1, VOCABULARY + 1)]))
    connection.execute(SCHEMA)
    for first in range(0, count, BATCH_ROWS):
        with connection.cursor().copy("COPY documents (id, title, body) FROM STDIN") as copy:
            for number in range(first, min(first + BATCH_ROWS, count)):
                drawn = generator.choices(words, cum_weights=weights, k=46)
                copy.write_row((number, " ".join(drawn[:6]), " ".join(drawn[6:]) + "."))
    connection.execute("VACUUM ANALYZE documents")


def queries() -> list[Query]:
    """Return the benchmark's queries."""
    asked = "websearch_to_tsquery('english', %s)"
    count = f"SELECT count(*) FROM documents WHERE words @@ {asked}"
    best = f"FROM documents WHERE words @@ {asked} ORDER BY ts_rank(words, {asked}) DESC, id LIMIT 10"
    return [
        Query("search", name, text, (search,) * text.count("%s"))
        for name, text, search in (
            ("best 10 of a rare word", f"SELECT id, title {best}", word(10_000)),
            ("best 10 of 400", f"SELECT id, title {best}", word(1000)),
            ("best 10 of 4,000", f"SELECT id, title {best}", word(100)),
            ("best 10 of two words", f"SELECT id, title {best}", f"{word(100)} {word(200)}"),
            ("best 10 of a rare and a frequent word", f"SELECT id, title {best}", f"{word(10)} {word(2000)}"),
            ("best 10 by cover density", f"SELECT id {best.replace('ts_rank', 'ts_rank_cd')}", word(1000)),
            ("best 10 with headlines", f"SELECT id, ts_headline(body, {asked}) {best}", word(1000)),
            ("count of either word", count, f"{word(500)} or {word(600)}"),
            ("count of a phrase", count, f'"{word(30)} {word(40)}"'),
            ("count by an expression index", count.replace("words", "to_tsvector('english', title)"), word(100)),
            ("count without an index", count.replace("WHERE", "WHERE id < 0 OR body = '' OR"), word(1000)),
            ("to_tsvector of 500 bodies", "SELECT sum(length(to_tsvector(body))) FROM documents WHERE id < 500", ""),
        )
    ]


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="full-text search on PostgreSQL and Boreal side by side")
    parser.add_argument("--documents", type=int, default=DOCUMENTS)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per query; the lowest time is reported")
    parser.add_argument("--directory", type=Path, help="keep the data here and reuse it in the next run")
    arguments = parser.parse_args()
    fill = partial(load, count=arguments.documents)
    with loaded_servers(f"{arguments.documents} documents", fill, arguments.directory) as targets:
        print_heading()
        sides, lines = [Side(target) for target in targets], []
        for query in queries():
            lines.append(Line(query.mapper, query.name, *map(lowest, measure_rounds(query, sides, arguments.rounds))))
            print(lines[-1], flush=True)
    print(f"CPU time: median {statistics.median([line.ratio for line in lines]):.1f} times PostgreSQL's")


if __name__ == "__main__":
    main()
