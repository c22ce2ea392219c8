"""langchain-postgres: several clients fill, search, filter, update and delete in both of its vector stores."""

import math
import os
import random
from concurrent.futures import ThreadPoolExecutor

from langchain_core.documents import Document
from langchain_core.embeddings import Embeddings
from langchain_postgres import Column, PGEngine, PGVector, PGVectorStore
from langchain_postgres.v2.hybrid_search_config import HybridSearchConfig, reciprocal_rank_fusion
from langchain_postgres.v2.indexes import HNSWIndex

URL = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
DIMENSIONS, CLIENTS, DOCUMENTS = 64, 4, 200
TEXTS = [f"report {number} about {('sailing ships', 'steam engines')[number % 2]}" for number in range(DOCUMENTS)]


class FakeEmbeddings(Embeddings):
    """Random unit vectors that depend only on the text."""

    def embed_query(self, text: str) -> list[float]:
        generator = random.Random(text)
        vector = [generator.gauss(0, 1) for _ in range(DIMENSIONS)]
        return [each / math.hypot(*vector) for each in vector]

    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [self.embed_query(text) for text in texts]


def nearest(text: str, among: list[str]) -> list[str]:
    embed = FakeEmbeddings().embed_query
    return sorted(among, key=lambda other: math.dist(embed(text), embed(other)))[:5]


def exercise(store: PGVector | PGVectorStore) -> None:
    ids = [f"00000000-0000-0000-0000-{number:012}" for number in range(DOCUMENTS)]

    def add(client: int) -> None:
        numbers = range(client, DOCUMENTS, CLIENTS)
        store.add_documents([Document(TEXTS[n], id=ids[n], metadata={"number": n}) for n in numbers])

    def search(client: int) -> None:
        for text in TEXTS[client:40:CLIENTS]:
            assert [each.page_content for each in store.similarity_search(text, k=5)] == nearest(text, TEXTS)
            early = store.similarity_search(text, k=5, filter={"number": {"$lt": 50}})
            assert [each.page_content for each in early] == nearest(text, TEXTS[:50])
            assert store.max_marginal_relevance_search(text, k=3)[0].page_content == text

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(add, range(CLIENTS)))
        list(pool.map(search, range(CLIENTS)))
    store.add_documents([Document("replaced", id=ids[0], metadata={"number": 0})])
    [(found, distance)] = store.similarity_search_with_score("replaced", k=1)
    assert (found.id, round(distance, 5)) == (ids[0], 0)
    store.delete(ids[:10])
    assert [each.id for each in store.get_by_ids(ids[9:11])] == [ids[10]]


def main() -> None:
    exercise(PGVector(FakeEmbeddings(), connection=URL, collection_name="reports", embedding_length=DIMENSIONS))
    engine = PGEngine.from_connection_string(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+asyncpg:"))
    hybrid = HybridSearchConfig(tsv_column="words", fusion_function=reciprocal_rank_fusion)
    for table, config in (("plain", None), ("hybrid", hybrid)):
        columns = [Column("number", "INTEGER")]
        engine.init_vectorstore_table(table, DIMENSIONS, metadata_columns=columns, hybrid_search_config=config)
        store = PGVectorStore.create_sync(
            engine, FakeEmbeddings(), table, metadata_columns=["number"], hybrid_search_config=config
        )
        if config is None:
            exercise(store)
            store.apply_vector_index(HNSWIndex())
            assert store.is_valid_index()
            store.reindex()
        else:
            store.add_texts(TEXTS, [{"number": number} for number in range(DOCUMENTS)])
            assert TEXTS[17] in [each.page_content for each in store.similarity_search("17 engine", k=8)]
    print(
        f"{DOCUMENTS} documents in PGVector and PGVectorStore by {CLIENTS} clients; exact, filtered and hybrid search"
    )


if __name__ == "__main__":
    main()
