"""Users that renew their connections, as a pool does, and print the key of each row that they have committed."""

from __future__ import annotations

import os
import time
import uuid

from locust import constant, task

from deploy.tools.load.users import Connection, SqlUser

CONNECTION_SECONDS = 4.0


class PoolUser(SqlUser):
    wait_time = constant(float(os.environ["PAUSE_SECONDS"]))
    last: uuid.UUID | None = None

    def on_start(self) -> None:
        super().on_start()
        self.renew_at = time.monotonic() + CONNECTION_SECONDS * self.chance.uniform(0.5, 1.5)

    @task
    def order(self) -> None:
        key = uuid.uuid4()

        def work(connection: Connection) -> None:
            query = "SELECT count(DISTINCT md5(repeat(name, 1000))) FROM item WHERE id BETWEEN 1 AND 1000"
            assert connection.execute(query).fetchone() == (1000,)
            assert self.last is None or connection.execute("SELECT 1 FROM sale WHERE id = %s", [self.last]).fetchone()
            connection.execute("INSERT INTO sale VALUES (%s, pg_backend_pid())", [key])

        self.transaction("order", work)
        self.last = key
        print(key)
        if time.monotonic() > self.renew_at:
            self.on_stop()
            self.on_start()
