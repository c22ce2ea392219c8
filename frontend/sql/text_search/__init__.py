"""Full-text search (PostgreSQL manual, chapter 12).

    text ─ parser ─▶ tokens ─ dictionaries ─▶ lexemes ─┬─▶ tsvector ─┬─ matching: @@
                                                       └─▶ tsquery ──┴─ ranking, headlines

`objects.py` has the configurations and dictionaries, and `analysis.py` applies them. The two types are in
`frontend/types`, and the SQL functions in `frontend/sql/functions/text/text_search.py`.
"""
