"""Every form of address that libpq takes means the same to the API and `tocsin db`, which use SQLAlchemy."""

from __future__ import annotations

import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import create_engine

from tocsin.config.shard_map import libpq_url
from tocsin.store.shards.connections import sqlalchemy_url


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://t:p@db/tocsin",
        "postgres://t:a%2Fb%40c@db/tocsin?connect_timeout=30&sslmode=require",
        "postgresql+psycopg://t:p@a,b/tocsin?target_session_attrs=read-write",
        "postgresql://t:p@a:5432,b:5433/tocsin?target_session_attrs=read-write",
        "postgresql://t:p@a:5432,b/tocsin",
        "postgresql://t:p@/tocsin?host=a,b&port=5432,5433",
        "postgresql://t:p@%2Frun%2Fpostgresql/tocsin",
        "postgresql:///tocsin?host=/run/postgresql&user=t",
        "postgresql://t:p@[::1]:5432/tocsin",
        "postgresql://t:p@[::1]/tocsin",
        "postgresql://db/tocsin?options=-c%20search_path%3Dx",
    ],
)
def test_address_means_the_same_to_both_libraries(url: str) -> None:
    engine = create_engine(sqlalchemy_url(url))
    arguments, options = engine.dialect.create_connect_args(engine.url)
    options.pop("context")  # the dialect's own types
    assert arguments == []
    assert {name: str(value) for name, value in options.items()} == conninfo_to_dict(libpq_url(url))
