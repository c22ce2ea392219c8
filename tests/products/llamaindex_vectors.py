"""LlamaIndex's PostgreSQL vector store: several clients add nodes, then search by vector, by text and by both."""

import asyncio
import math
import os
import random
from concurrent.futures import ThreadPoolExecutor

from llama_index.core.schema import TextNode
from llama_index.core.vector_stores.types import MetadataFilter, MetadataFilters, VectorStoreQuery
from llama_index.vector_stores.postgres import PGVectorStore

DIMENSIONS, CLIENTS, NODES = 64, 4, 200


def embedding(number: int) -> list[float]:
    """Return a random unit vector that depends only on the number."""
    generator = random.Random(number)
    vector = [generator.gauss(0, 1) for _ in range(DIMENSIONS)]
    return [each / math.hypot(*vector) for each in vector]


def nearest(number: int, count: int) -> list[str]:
    return [str(n) for n in sorted(range(count), key=lambda n: math.dist(embedding(n), embedding(number)))[:3]]


def exercise(table: str, *, use_halfvec: bool) -> None:
    store = PGVectorStore.from_params(
        host=os.environ["PGHOST"], port=os.environ["PGPORT"], user="postgres", password="postgres", database="postgres",
        table_name=table, embed_dim=DIMENSIONS, hybrid_search=True, use_jsonb=True, use_halfvec=use_halfvec,
        hnsw_kwargs={"hnsw_m": 16, "hnsw_ef_construction": 64, "hnsw_ef_search": 400},
    )  # fmt: skip
    store.initialization_fail_on_error = True
    nodes = [
        TextNode(id_=str(n), text=f"report {n} about sailing ships", embedding=embedding(n), metadata={"number": n})
        for n in range(NODES)
    ]
    early = MetadataFilters(filters=[MetadataFilter(key="number", value=50, operator="<")])

    def search(client: int) -> None:
        for n in range(client, 40, CLIENTS):
            assert store.query(VectorStoreQuery(embedding(n), 3)).ids == nearest(n, NODES)
            assert store.query(VectorStoreQuery(embedding(n), 3, filters=early)).ids == nearest(n, 50)
            assert store.query(VectorStoreQuery(query_str=f"{n} ship", mode="sparse")).ids == [str(n)]
            both = VectorStoreQuery(embedding(n), 1, query_str="150", mode="hybrid")
            assert store.query(both).ids == [str(n), "150"]

    store.add(nodes[:CLIENTS])
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(store.add, [nodes[CLIENTS + client :: CLIENTS] for client in range(CLIENTS)]))
        list(pool.map(search, range(CLIENTS)))
    assert asyncio.run(store.aquery(VectorStoreQuery(embedding(7), 3))).ids == nearest(7, NODES)
    store.delete_nodes(filters=early)
    assert [node.id_ for node in store.get_nodes(["49", "50"])] == ["50"]


if __name__ == "__main__":
    exercise("full", use_halfvec=False)
    exercise("half", use_halfvec=True)
    print(f"{NODES} nodes as vector and halfvec by {CLIENTS} clients; vector, filtered, text and hybrid search")
