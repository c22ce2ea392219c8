"""The macros that the DuckDB process defines, for operations that DuckDB lacks or computes unlike PostgreSQL.

Dates and timestamps are Boreal's integers, counted from 2000-01-01. A numeric is an integer with an implied scale. A
macro raises an error for any value that it does not cover, and the row engine then runs the statement.
"""

QUOTIENT_SCALE = 24
"""The implied scale of every quotient. Its display scale is PostgreSQL's, and must not be greater."""

DIGITS_MAX = 38

_POWERS = ", ".join(str(10**exponent) for exponent in range(DIGITS_MAX + 1))
_TIMESTAMP = "make_timestamp(v + 946684800000000)"

MACROS = {
    "fail()": "1 // 0",  # error() is volatile, which would keep conditions and joins from being moved
    # The years 83 to 3916, which excludes BC and the infinities. The check must enclose the whole computation: DuckDB
    # can decide a comparison from the range of the outermost function alone, without evaluating its arguments.
    "if_near_days(v, result)": "CASE WHEN v NOT BETWEEN -700000 AND 700000 THEN fail() ELSE result END",
    "if_near_us(v, result)": (
        "CASE WHEN v NOT BETWEEN -60480000000000000 AND 60480000000000000 THEN fail() ELSE result END"
    ),
    "near_days(v)": "if_near_days(v, v)",
    "days_to_us(v)": "if_near_days(v, v::BIGINT * 86400000000)",
    "part_of_days(unit, v)": "if_near_days(v, date_part(unit, DATE '2000-01-01' + v))",
    "part_of_us(unit, v)": f"if_near_us(v, date_part(unit, {_TIMESTAMP}))",
    "us_to_days(v)": f"if_near_us(v, ({_TIMESTAMP}::DATE - DATE '2000-01-01')::INTEGER)",
    "truncate_us(unit, v)": f"if_near_us(v, epoch_us(date_trunc(unit, {_TIMESTAMP})::TIMESTAMP) - 946684800000000)",
    "ten_to(n)": f"CASE WHEN n BETWEEN 0 AND {DIGITS_MAX} THEN ('[{_POWERS}]'::HUGEINT[])[n + 1] ELSE fail() END",
    "round_to(v, unit)": "(v + sign(v) * (unit // 2)) // unit",
    "within(v, bound)": "CASE WHEN abs(v) >= bound THEN fail() ELSE v END",
    "agreed(low, high)": "CASE WHEN low <> high THEN fail() ELSE low END",
    "numeric_text(v, scale, shown)": (
        "CASE WHEN v IS NOT NULL THEN (v // ten_to(scale - shown))::VARCHAR || 'E-' || shown::VARCHAR END"
    ),
    # 10,000 times the weight of the first base-10,000 digit, plus that digit. The lambdas evaluate their operands once.
    "leading_digit(v, scale)": """
        list_transform([abs(v::HUGEINT)::VARCHAR || repeat('0', (4 - scale % 4) % 4)], lambda x:
            CASE WHEN x[1] = '0' THEN 0
            ELSE ((length(x) - 1) // 4 - (scale + 3) // 4) * 10000 + left(x, (length(x) - 1) % 4 + 1)::INTEGER END
        )[1]""",
    # As `frontend.sql.functions.numeric.numeric_division.quotient_scale`, without the display scales of the operands.
    "quotient_scale(dividend, dividend_scale, divisor, divisor_scale)": """
        16 - 4 * floor(
            (leading_digit(dividend, dividend_scale) - leading_digit(divisor, divisor_scale) - 1) / 10000
        )::INTEGER""",
    # `shift` is the divisor's implied scale minus the dividend's. Halves are rounded away from zero.
    "quotient(dividend, divisor, shift, shown)": f"""
        list_transform([{{'n': dividend::HUGEINT, 'd': divisor::HUGEINT, 'r': shown}}], lambda x:
            CASE WHEN x.n IS NOT NULL AND x.d IS NOT NULL THEN
                ((2 * abs(x.n) * ten_to(greatest(x.r + shift, 0))) // (abs(x.d) * ten_to(greatest(-x.r - shift, 0)))
                    + 1) // 2 * sign(x.n) * sign(x.d) * ten_to({QUOTIENT_SCALE} - x.r)
            END
        )[1]""",
}

REPEATING = frozenset(head.partition("(")[0] for head in MACROS) - {"leading_digit", "quotient_scale", "quotient"}
"""The macros that expand an argument more than once, and at most three times."""
