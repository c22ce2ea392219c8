"""AWS's dialect for SQLAlchemy, on both drivers: a schema with an identity column and an index, and ORM sessions."""

import os

from aurora_dsql_sqlalchemy import create_dsql_engine
from sqlalchemy import ForeignKey, inspect, select
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship


class Base(DeclarativeBase):
    pass


class Owner(Base):
    __tablename__ = "owner"
    id: Mapped[int] = mapped_column(primary_key=True)
    visits: Mapped[int] = mapped_column(default=0)
    pets: Mapped[list[Pet]] = relationship()


class Pet(Base):
    __tablename__ = "pet"
    name: Mapped[str] = mapped_column(primary_key=True)
    owner_id: Mapped[int] = mapped_column(ForeignKey(Owner.id), index=True)


for driver in ("psycopg", "psycopg2"):
    engine = create_dsql_engine(host=os.environ["CLUSTER_ENDPOINT"], user="admin", driver=driver, sslmode="verify-full")
    ddl = engine.execution_options(isolation_level="AUTOCOMMIT")  # DSQL allows one DDL statement per transaction
    Base.metadata.create_all(ddl)
    assert sorted(inspect(engine).get_table_names()) == ["owner", "pet"]
    with Session(engine) as first, Session(engine) as second:
        first.add(Owner(pets=[Pet(name="Rex"), Pet(name="Tom")]))
        first.commit()
        for session in (first, second):
            session.scalars(
                select(Owner).join(Pet).where(Pet.name == "Tom").with_for_update(of=Owner)
            ).one().visits += 1
            session.flush()
        second.commit()
        try:
            first.commit()
        except OperationalError as error:
            assert "OC000" in str(error)
        else:
            raise AssertionError("both sessions have committed")
        owner = second.scalars(select(Owner)).one()
        assert (owner.visits, len(owner.pets)) == (1, 2)
    Base.metadata.drop_all(ddl)
print("psycopg and psycopg2: a schema, related objects, and a conflict between two sessions")
