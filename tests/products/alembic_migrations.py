"""Alembic autogenerates and applies migrations by comparing SQLAlchemy models with the database.

After each upgrade the comparison must find no differences, and every migration must be reversible.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects.postgresql import insert

URL = os.environ["DATABASE_URL"]

FIRST = """
import enum
import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, UUID, INT4RANGE
from sqlalchemy.orm import declarative_base, relationship

Base = declarative_base(metadata=sa.MetaData(naming_convention={
    "ix": "ix_%(column_0_label)s", "uq": "uq_%(table_name)s_%(column_0_name)s", \
"ck": "ck_%(table_name)s_%(constraint_name)s",
    "fk": "fk_%(table_name)s_%(column_0_name)s_%(referred_table_name)s", "pk": "pk_%(table_name)s"}))


class State(enum.Enum):
    new = 1
    done = 2


class Team(Base):
    __tablename__ = "team"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String(50), nullable=False, unique=True)
    done = sa.Column(sa.Integer, nullable=False, server_default="0")


class Task(Base):
    __tablename__ = "task"
    id = sa.Column(UUID(as_uuid=True), primary_key=True, server_default=sa.text("gen_random_uuid()"))
    team_id = sa.Column(sa.ForeignKey("team.id", ondelete="CASCADE"), nullable=False, index=True)
    state = sa.Column(sa.Enum(State, name="state"), nullable=False, server_default="new")
    title = sa.Column(sa.Text, nullable=False)
    details = sa.Column(JSONB)
    created = sa.Column(sa.DateTime(timezone=True), server_default=sa.func.now())
    team = relationship(Team, backref="tasks")
"""
SECOND = (
    FIRST.replace("sa.String(50)", "sa.String(80)").replace("    details = sa.Column(JSONB)\n", "")
    + """
    labels = sa.Column(ARRAY(sa.Text), nullable=False, server_default="{}")
    effort = sa.Column(sa.Numeric(6, 2), sa.CheckConstraint("effort > 0", name="effort_positive"))
    span = sa.Column(INT4RANGE)
    length = sa.Column(sa.Integer, sa.Computed("length(title)", persisted=True))
    __table_args__ = (
        sa.Index("ix_task_open", "team_id", "created", postgresql_where=sa.text("state = 'new'")),
        sa.Index("ix_task_labels", "labels", postgresql_using="gin"),
        sa.Index("ix_task_title", sa.func.lower(title)),
        sa.UniqueConstraint("team_id", "title"),
        {"comment": "What is to be done"},
    )


class Log(Base):
    __tablename__ = "log"
    __table_args__ = {"schema": "audit"}
    id = sa.Column(sa.BigInteger, sa.Identity(always=True), primary_key=True)
    task_id = sa.Column(sa.ForeignKey("task.id"), comment="Whom it concerns")
"""
)


def alembic(*arguments: str) -> str:
    command = [sys.executable, "-m", "alembic", *arguments]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    print(done.stdout)
    assert done.returncode == 0, f"alembic {' '.join(arguments)}: {done.stdout.splitlines()[-1]}"
    return done.stdout


def migrate(engine: sa.Engine) -> None:
    alembic("init", "migrations")
    ini = Path("alembic.ini")
    ini.write_text(ini.read_text().replace("driver://user:pass@localhost/dbname", URL))
    environment = Path("migrations/env.py")
    text = environment.read_text().replace(
        "target_metadata = None", "from models import Base\ntarget_metadata = Base.metadata"
    )
    environment.write_text(
        text.replace(
            "target_metadata=target_metadata",
            "target_metadata=target_metadata, include_schemas=True, compare_server_default=True",
        )
    )
    for number, models in enumerate((FIRST, SECOND)):
        Path("models.py").write_text(models)
        if number:
            with engine.begin() as connection:
                connection.execute(sa.schema.CreateSchema("audit"))
        alembic("revision", "--autogenerate", "-m", f"step {number}")
        alembic("upgrade", "head")
        alembic("check")


def work(engine: sa.Engine, number: int) -> None:
    from models import State, Task, Team

    for turn in range(10):
        with orm.Session(engine) as session, session.begin():
            session.execute(insert(Team).values(name="all").on_conflict_do_nothing())
            team = session.scalars(sa.select(Team).where(Team.name == "all")).one()
            task = Task(team=team, title=f"{number}.{turn}", labels=["a", str(number)], effort=1.5, state=State.done)
            session.add(task)
            session.flush()
            assert task.length == len(task.title)
            team.done = Team.done + 1


def main() -> None:
    engine = sa.create_engine(URL, pool_size=8)
    migrate(engine)
    sys.path.insert(0, ".")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: work(engine, number), range(8)))
    from models import Task, Team

    with orm.Session(engine) as session:
        team = session.scalars(sa.select(Team).options(orm.selectinload(Team.tasks))).one()
        assert team.done == len(team.tasks) == 80
        assert session.scalar(sa.select(sa.func.count()).where(Task.labels.contains(["3"]))) == 10
    reflected = sa.MetaData()
    reflected.reflect(engine)
    assert {column.name for column in reflected.tables["task"].columns} >= {"labels", "effort", "span", "length"}
    with engine.begin() as connection:
        connection.execute(sa.text("DELETE FROM task"))
    alembic("downgrade", "base")
    assert sa.inspect(engine).get_table_names() == ["alembic_version"]
    print("two migrations written, applied, compared and taken back; 8 threads fill the tables")


if __name__ == "__main__":
    main()
