"""LangGraph with its conversation checkpoints and document store in PostgreSQL.

Runs 24 conversations, eight at a time, in psycopg's pipeline mode.
"""

import operator
import os
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, TypedDict

from langgraph.checkpoint.postgres import PostgresSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.postgres import PostgresStore
from psycopg.rows import dict_row
from psycopg_pool import ConnectionPool

THREADS = 24
TURNS = 4


class State(TypedDict):
    number: int
    seen: Annotated[list[int], operator.add]


def main() -> None:
    options = {"autocommit": True, "prepare_threshold": 0, "row_factory": dict_row}
    with ConnectionPool(os.environ["DATABASE_URL"], min_size=1, max_size=8, kwargs=options) as pool:
        saver, store = PostgresSaver(pool), PostgresStore(pool)
        for _ in range(2):
            saver.setup()
            store.setup()
        graph = StateGraph(State)
        graph.add_node("add", lambda state: {"number": state["number"] + 1, "seen": [state["number"]]})
        graph.add_node("double", lambda state: {"number": state["number"] * 2, "seen": [state["number"]]})
        graph.add_edge(START, "add")
        graph.add_edge("add", "double")
        graph.add_edge("double", END)
        application = graph.compile(checkpointer=saver, store=store)

        def talk(thread: int) -> None:
            configuration = {"configurable": {"thread_id": str(thread)}}
            for turn in range(TURNS):
                application.invoke({"number": turn, "seen": []}, configuration)
            assert application.get_state(configuration).values["seen"] == [
                n for turn in range(TURNS) for n in (turn, turn + 1)
            ]
            assert len(list(application.get_state_history(configuration))) == 4 * TURNS
            store.put(("documents", str(thread % 4)), f"document {thread}", {"thread": thread, "odd": bool(thread % 2)})
            store.put(("documents", "shared"), "the same", {"thread": thread})

        with ThreadPoolExecutor(8) as workers:
            list(workers.map(talk, range(THREADS)))
        assert len(store.search(("documents",), limit=100)) == THREADS + 1
        assert len(store.search(("documents",), filter={"odd": True}, limit=100)) == THREADS // 2
        assert len(store.list_namespaces(prefix=("documents",))) == 5
        saver.delete_thread("1")
        assert not application.get_state({"configurable": {"thread_id": "1"}}).values
    print(f"{THREADS} conversations of {TURNS} turns, eight at a time, and a store that they share")


if __name__ == "__main__":
    main()
