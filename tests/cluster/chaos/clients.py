"""Workload clients that run transactions against any gateway and record only the outcomes the protocol guarantees.

A transaction is committed if COMMIT returns CommandComplete. It is aborted if an error occurs before COMMIT is sent, or
if COMMIT fails with an error other than 40003 or 57P01. Its outcome is unknown after those two errors, or if the
connection is lost while COMMIT is in flight.

Each client has a home gateway. When that gateway fails, the client fails over to another one and returns later. The
last statement of every transaction fetches the transaction id and snapshot, which the white-box proof needs. A READ
COMMITTED snapshot can advance up to that statement, but not after it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from random import Random

from tests.checker.history import Append, Isolation, Outcome, ReadList, ReadRegister, Write
from tests.cluster.chaos.recorder import Attempt, Recorder, now_us
from tests.cluster.chaos.sessions import Gone, Refused, Session
from tests.local_cluster import NodePlace

ACCOUNTS = 20
ACCOUNT_START = 100
TOTAL = ACCOUNTS * ACCOUNT_START

SCHEMA = (
    "CREATE TABLE list (id int PRIMARY KEY, elements int[] NOT NULL)",
    "CREATE TABLE register (id int PRIMARY KEY, value int NOT NULL)",
    "CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)",
    f"INSERT INTO account SELECT n, {ACCOUNT_START} FROM generate_series(1, {ACCOUNTS}) n",
)
FACTS = "SELECT txid_current(), current_setting('boreal.snapshot')"
APPEND = (
    "INSERT INTO list VALUES ($1, ARRAY[$2::int]) ON CONFLICT (id) DO UPDATE SET elements = list.elements || $2::int "
    "RETURNING elements"
)
WRITE = "INSERT INTO register VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET value = excluded.value"
READ_LIST = "SELECT elements FROM list WHERE id = $1"
READ_REGISTER = "SELECT value FROM register WHERE id = $1"

FAILBACK_SECONDS = 3.0
"""Time after a failover at which a client tries its home gateway again."""
RETRY_SECONDS = 0.05
_UNKNOWN = frozenset({"40003", "57P01"})
_ELSEWHERE = frozenset({"57P01", "57P03", "53100"})
"""SQLSTATEs after which a client fails over to another gateway."""

_LEVELS = (
    ("BEGIN", Isolation.READ_COMMITTED, 5),
    ("BEGIN ISOLATION LEVEL REPEATABLE READ", Isolation.SNAPSHOT, 3),
    ("BEGIN ISOLATION LEVEL SERIALIZABLE", Isolation.SERIALIZABLE, 2),
)


class Keys:
    """The set of list and register keys that the clients currently use.

    Only a few keys are active at a time, and each is retired before its list grows long. All keys are retired when a
    generation ends, so the histories of different generations share no key and can be checked separately.

    Args:
        generation_seconds: Duration of a generation.
        time: Returns the current time in seconds.
    """

    ACTIVE = 12
    WRITES_MAX = 60

    def __init__(self, generation_seconds: float, time: Callable[[], float]) -> None:
        self._generation_seconds = generation_seconds
        self._time = time
        self._values = count(1)
        self._next_key = count(1)
        self._ends = time() + generation_seconds
        self.generations: list[int] = []
        """The first key of each generation."""
        self._begin()

    def _begin(self) -> None:
        self._active = [next(self._next_key) for _ in range(self.ACTIVE)]
        self._writes = [0] * self.ACTIVE
        self._own: dict[str, int] = {}
        self.generations.append(self._active[0])

    def choose(self, dice: Random, number: int) -> list[int]:
        """Return `number` random keys of the current generation, for one transaction."""
        self._look_at_the_clock()
        return [dice.choice(self._active) for _ in range(number)]

    def own(self, client: str) -> int:
        """Return a key of the current generation that only `client` uses."""
        self._look_at_the_clock()
        if client not in self._own:
            self._own[client] = next(self._next_key)
        return self._own[client]

    def _look_at_the_clock(self) -> None:
        if self._time() >= self._ends:
            self._ends = self._time() + self._generation_seconds
            self._begin()

    def value(self, key: int) -> int:
        """Return a new unique value to write to `key`, and retire the key after `WRITES_MAX` writes."""
        if key in self._active:
            place = self._active.index(key)
            self._writes[place] += 1
            if self._writes[place] >= self.WRITES_MAX:
                self._active[place] = next(self._next_key)
                self._writes[place] = 0
        return next(self._values)

    @property
    def newest(self) -> range:
        """Return all keys that the current generation has allocated so far."""
        return range(self.generations[-1], max(*self._active, *self._own.values()) + 1)


class Client:
    """Base class for a client that runs one transaction after another.

    Args:
        name: Unique client name.
        nodes: All gateways, with the client's home gateway first.
        open_session: Opens a session with the driver that this client uses.
        recorder: Receives every finished attempt.
        pause_seconds: Mean time between two transactions.
        dice: The client's own random number generator.
        going: Returns False when the client should stop.
    """

    is_bank = False

    def __init__(
        self,
        name: str,
        nodes: Sequence[NodePlace],
        open_session: Callable[[NodePlace], Awaitable[Session]],
        recorder: Recorder,
        pause_seconds: float,
        dice: Random,
        going: Callable[[], bool],
    ) -> None:
        self._name = name
        self._nodes = nodes
        self._open_session = open_session
        self._recorder = recorder
        self._pause_seconds = pause_seconds
        self._dice = dice
        self._going = going
        self._session: Session | None = None
        self._process = -1
        self._place = 0
        self._left_home = 0.0

    async def run(self) -> None:
        """Run transactions until `going` returns False."""
        loop = asyncio.get_running_loop()
        while self._going():
            await asyncio.sleep(self._dice.expovariate(1.0) * self._pause_seconds)
            if self._place and loop.time() - self._left_home > FAILBACK_SECONDS:
                self._leave(0)
            try:
                session = await self._connected()
            except (Refused, Gone) as error:
                self._note(error)
                self._leave((self._place + 1) % len(self._nodes))
                await asyncio.sleep(RETRY_SECONDS)
                continue
            await self._attempt(session)
        self._leave(0)

    async def _connected(self) -> Session:
        if self._session is None:
            self._session = await self._open_session(self._nodes[self._place])
            self._process += 1
        return self._session

    def _leave(self, place: int) -> None:
        """Close the session and select the gateway at index `place` for the next one."""
        if self._session is not None:
            self._session.close()
            self._session = None
        if place and not self._place:
            self._left_home = asyncio.get_running_loop().time()
        self._place = place

    def _note(self, error: Refused | Gone) -> None:
        where = f"{self._name} at {self._nodes[self._place].name}"
        if isinstance(error, Refused):
            self._recorder.refused(where, error.sqlstate, str(error))
        else:
            self._recorder.gone += 1

    async def _attempt(self, session: Session) -> None:
        begin, isolation, _ = self._dice.choices(_LEVELS, [weight for *_, weight in _LEVELS])[0]
        attempt = Attempt(self._name, self._process, self._nodes[self._place].name, isolation)
        try:
            await session.fetch(begin)
            if not await self.work(session, attempt):
                await session.fetch("ROLLBACK")
                self._recorder.ended(attempt, Outcome.ABORTED, "rolled back", bank=self.is_bank)
                return
            await self._ask_facts(session, attempt)
            attempt.committing = True
            await session.fetch("COMMIT")
        except Refused as error:
            unknown = attempt.committing and error.sqlstate in _UNKNOWN
            self._fail(attempt, unknown, error)
            if error.sqlstate in _ELSEWHERE:
                self._leave((self._place + 1) % len(self._nodes))
            elif not attempt.committing:
                await self._roll_back(session)
        except Gone as error:
            self._fail(attempt, attempt.committing, error)
            self._leave((self._place + 1) % len(self._nodes))
        else:
            self._recorder.ended(attempt, Outcome.COMMITTED, bank=self.is_bank)

    async def _ask_facts(self, session: Session, attempt: Attempt) -> None:
        sent_us = now_us()
        ((txid, snapshot),) = await session.fetch(FACTS)
        attempt.last_sent_us = sent_us if attempt.isolation is Isolation.READ_COMMITTED else 0
        attempt.txid, attempt.snapshot_us = int(txid), int(snapshot)

    def _fail(self, attempt: Attempt, unknown: bool, error: Refused | Gone) -> None:
        self._note(error)
        self._recorder.ended(
            attempt, Outcome.UNKNOWN if unknown else Outcome.ABORTED, str(error)[:200], bank=self.is_bank
        )

    async def _roll_back(self, session: Session) -> None:
        try:
            await session.fetch("ROLLBACK")
        except (Refused, Gone) as error:
            self._note(error)
            self._leave(self._place)

    async def work(self, session: Session, attempt: Attempt) -> bool:
        """Run the statements between BEGIN and COMMIT. Return False to roll back.

        Raises:
            Refused: The server returned an error.
            Gone: The connection was lost or timed out.
        """
        raise NotImplementedError


class KeyedClient(Client):
    """A client that appends to lists, overwrites registers and reads both, with 1 to 4 operations per transaction."""

    keys: Keys

    async def work(self, session: Session, attempt: Attempt) -> bool:
        """Run one to four random list and register operations."""
        dice, operations = self._dice, attempt.operations
        for key in self.keys.choose(dice, dice.choice((1, 2, 2, 3, 4))):
            sent_us = now_us()
            match dice.choices(("append", "read list", "write", "read register"), (4, 3, 3, 3))[0]:
                case "append":
                    value = self.keys.value(key)
                    ((elements,),) = await session.fetch(APPEND, key, value)
                    operations += (Append(f"l{key}", value), ReadList(f"l{key}", tuple(elements)))
                case "read list":
                    rows = await session.fetch(READ_LIST, key)
                    operations.append(ReadList(f"l{key}", tuple(rows[0][0]) if rows else (), sent_us=sent_us))
                case "write":
                    value = self.keys.value(key)
                    await session.fetch(WRITE, key, value)
                    operations.append(Write(f"r{key}", value))
                case _:
                    rows = await session.fetch(READ_REGISTER, key)
                    operations.append(ReadRegister(f"r{key}", rows[0][0] if rows else None, sent_us=sent_us))
        return True


class PulseClient(KeyedClient):
    """A client that overwrites a private register as fast as it can.

    It never conflicts with other clients, so a pause in its commits means that the cluster is unavailable.
    """

    async def work(self, session: Session, attempt: Attempt) -> bool:
        """Overwrite the client's private register."""
        key = self.keys.own(self._name)
        value = self.keys.value(key)
        await session.fetch(WRITE, key, value)
        attempt.operations.append(Write(f"r{key}", value))
        return True


class BankClient(Client):
    """A client that transfers money without overdrawing an account, or reads all accounts."""

    is_bank = True

    async def work(self, session: Session, attempt: Attempt) -> bool:
        """Read all accounts or make one transfer. Return False if an account or the funds are missing."""
        dice, operations = self._dice, attempt.operations
        if dice.random() < 0.2:
            rows = await session.fetch("SELECT id, balance FROM account ORDER BY id")
            operations += [ReadRegister(f"a{number}", balance) for number, balance in rows]
            return True
        source, target = dice.sample(range(1, ACCOUNTS + 1), 2)
        money = dice.randrange(1, 20)
        # The balance must not change before the transfer. Higher isolation levels detect a change at COMMIT.
        locked = attempt.isolation is Isolation.READ_COMMITTED
        lock = " FOR UPDATE" if locked else ""
        rows = await session.fetch(f"SELECT balance FROM account WHERE id = $1{lock}", source)
        balance = rows[0][0] if rows else None
        operations.append(ReadRegister(f"a{source}", balance, locked))
        if balance is None or balance < money:
            return False
        for account, change in ((source, -money), (target, money)):
            rows = await session.fetch(
                "UPDATE account SET balance = balance + $1::int WHERE id = $2 RETURNING balance", change, account
            )
            if not rows:
                operations.append(ReadRegister(f"a{account}", None))
                return False
            operations += (ReadRegister(f"a{account}", rows[0][0] - change, True), Write(f"a{account}", rows[0][0]))
        return True
