"""Procrastinate: a job queue made of PL/pgSQL functions and triggers, with three competing worker processes.

Each job must run exactly once, a failing job is retried, and jobs with the same lock run in order.
"""

import os
import subprocess
import sys

import procrastinate
import psycopg

JOBS = 60
URL = os.environ["DATABASE_URL"].replace("+psycopg", "")
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=URL))


@app.task(name="note", retry=2, pass_context=True)
def note(context: procrastinate.JobContext, number: int) -> None:
    if number == 7 and not context.job.attempts:
        raise ValueError("the first attempt fails")
    with psycopg.connect(URL) as connection:
        connection.execute("INSERT INTO done (number) VALUES (%s)", (number,))


def main() -> None:
    with app.open(), psycopg.connect(URL, autocommit=True) as connection:
        app.schema_manager.apply_schema()
        connection.execute("CREATE TABLE done (at timestamptz DEFAULT clock_timestamp(), number int)")
        note.batch_defer(*[{"number": number} for number in range(JOBS)])
        for number in range(JOBS, JOBS + 10):
            note.configure(lock="in order").defer(number=number)
        waiting = note.configure(queueing_lock="once", schedule_in={"hours": 1})
        job = waiting.defer(number=-1)
        try:
            waiting.defer(number=-1)
        except procrastinate.exceptions.AlreadyEnqueued:
            assert app.job_manager.cancel_job_by_id(job)
        for count in (3, 1, 1):  # A worker ends when it finds no job that it can start.
            workers = [subprocess.Popen([sys.executable, __file__, "work"]) for _ in range(count)]
            assert [worker.wait() for worker in workers] == [0] * count
        numbers = [number for (number,) in connection.execute("SELECT number FROM done ORDER BY at")]
        assert sorted(numbers) == list(range(JOBS + 10)), numbers
        assert [number for number in numbers if number >= JOBS] == list(range(JOBS, JOBS + 10))
        events = dict(connection.execute("SELECT type::text, count(*) FROM procrastinate_events GROUP BY 1").fetchall())
        assert (events["succeeded"], events["deferred_for_retry"], events["cancelled"]) == (JOBS + 10, 1, 1), events
    print(f"3 workers run {JOBS + 10} jobs once each, with a retry, a lock and a queueing lock")


if __name__ == "__main__":
    app.run_worker(wait=False) if sys.argv[1:] else main()
