"""Measures Boreal and PostgreSQL side by side, and writes docs/reference/benchmarks.md with its charts.

    measure.py ──▶ results.py (benchmarks/results.json) ──▶ page.py (benchmarks.md), charts.py (benchmarks/*.svg)

The page and the charts depend only on the saved results, so they can be rewritten and checked without measuring.
"""
