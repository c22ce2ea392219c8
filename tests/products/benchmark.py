"""Compare the CPU time that PostgreSQL and Boreal need for the jobs of real applications.

Usage: `python -m tests.products.benchmark homeassistant synapse wagtail`. Each job runs once on a new server, so it
includes its migrations and every first execution. The whole job's time includes background and idle work.
`loadtest.statement_times` describes how the time of a statement is measured.
"""

from __future__ import annotations

from contextlib import AbstractContextManager

import click

from loadtest.builds import checkout, wait_until_idle
from loadtest.compare import boreal_server, build_server, postgresql_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.statement_times import StatementTimes, measuring_proxy
from loadtest.target import Target
from tests.products.products import PRODUCTS, Product, try_out

SLOW_RATIO = 10
_PRODUCTS = {product.name: product for product in PRODUCTS if not product.needs_http}

Job = tuple[float, StatementTimes]
"""The server's CPU time for a whole job in seconds, and that for its statements."""


@click.command(help=__doc__)
@click.argument("names", nargs=-1, required=True, type=click.Choice([*_PRODUCTS]))
@click.option("--against", metavar="COMMIT", help="Also measure this commit.")
@click.option("--statements", default=15, help="How many of the most expensive statements to list.")
def main(names: tuple[str, ...], against: str | None, statements: int) -> None:
    for name in names:
        reference = _measure(_PRODUCTS[name], postgresql_server())
        _report(name, _measure(_PRODUCTS[name], boreal_server()), reference, statements)
        if against:
            with checkout(against) as tree:
                job = _measure(_PRODUCTS[name], build_server(tree, against))
            _report(f"{name} at {against}", job, reference, statements)


def _measure(product: Product, server: AbstractContextManager[Target]) -> Job:
    with server as target:
        wait_until_idle(target)
        times, before = StatementTimes(target.process), cpu_time_seconds(target.process)
        with measuring_proxy(target, times) as port:
            outcome = try_out(product, port)
        if not outcome.right:
            raise click.ClickException(f"{product.name} failed on {target.name}: {outcome.said}\n{outcome.output}")
        wait_until_idle(target)
        return cpu_time_seconds(target.process) - before, times


def _report(title: str, job: Job, reference: Job, listed_count: int) -> None:
    (seconds, ours), (their_seconds, theirs) = job, reference
    click.echo(f"{title}: {seconds:.2f} s, PostgreSQL {their_seconds:.2f} s: {seconds / their_seconds:.1f} times")
    means_ms = {
        text: [1000 * side.seconds[text] / side.calls[text] for side in (ours, theirs)]
        for text in sorted(ours.calls & theirs.calls, key=ours.seconds.__getitem__, reverse=True)
        if theirs.seconds[text]
    }
    slow = [text for text, (own, other) in means_ms.items() if own > SLOW_RATIO * other]
    share = sum([ours.seconds[text] for text in slow]) / seconds
    click.echo(f"{len(slow)} of {len(means_ms)} statements are above {SLOW_RATIO} times, with {share:.0%} of the time")
    click.echo(f"{'calls':>6} {'ms each':>8} {'PostgreSQL':>10} {'ratio':>6}")
    for text in dict.fromkeys([*means_ms][:listed_count] + slow[:listed_count]):
        own, other = means_ms[text]
        shown = text if len(text) <= 120 else f"{text[:60]}…{text[-59:]}"
        click.echo(f"{ours.calls[text]:6} {own:8.2f} {other:10.2f} {own / other:6.1f}  {shown}")


if __name__ == "__main__":
    main()
