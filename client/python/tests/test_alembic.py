"""The guide's migration for Alembic, in a project with Alembic's own env.py."""

import contextlib
import io
import json
import pathlib
import shutil
import urllib.parse

import alembic.autogenerate
import alembic.command
import alembic.config
import alembic.migration
import pytest
import recipes
import rig
import sqlalchemy
import stacks

import fencelock


def revision(*statements):
    calls = "".join(f"    op.execute({statement!r})\n" for statement in statements)
    return f"from alembic import op\ndef upgrade():\n{calls}"


def create_project(folder, template, dialect, revisions):
    """Return the configuration of a project. Its second revision installs the fence."""
    config = alembic.config.Config(output_buffer=io.StringIO())
    config.set_main_option("script_location", str(folder))
    templates = pathlib.Path(config.get_template_directory())
    shutil.copy(templates / template / "env.py", folder)

    versions = folder / "versions"
    versions.mkdir()
    previous = None
    for number, text in enumerate(revisions, 1):
        name = f"{number:04}"
        links = f"revision = {name!r}\ndown_revision = {previous!r}\n"
        (versions / f"{name}_fence.py").write_text(text + links)
        previous = name

    save = recipes.source("Migrations").replace("postgresql", dialect)
    rig.run(["sh", "-ec", save], cwd=versions)
    return config


def run_script(url, script):
    """Run the output of an offline migration, as an administrator would."""
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "postgresql":
        rig.run(["psql", "-X", "-v", "ON_ERROR_STOP=1", url], input=script)
    elif parts.scheme == "mysql":
        login = [f"-h{parts.hostname}", f"-P{parts.port}", f"-u{parts.username}"]
        rig.run(["mariadb", "--no-defaults", *login, parts.path[1:]], input=script)
    else:
        with contextlib.closing(stacks.connect(url)) as connection:
            connection.executescript(script)


def tables_to_drop(url):
    """Return what a generated revision would drop in a project without models."""
    options = {
        "include_name": recipes.load("A migration for Alembic").include_name,
        "include_schemas": stacks.dialect(url) == "postgresql",
    }
    with stacks.engine(url).connect() as connection:
        context = alembic.migration.MigrationContext.configure(connection, opts=options)
        changes = alembic.autogenerate.compare_metadata(context, sqlalchemy.MetaData())
    return [table.name for _, table in changes]


@pytest.mark.parametrize("offline", [False, True], ids=["online", "offline"])
@pytest.mark.parametrize(
    "dialect, driver, schema",
    [
        ("postgresql", "psycopg", None),
        ("postgresql", "asyncpg", None),
        ("postgresql", "psycopg2", "public"),
        ("mysql", "pymysql", None),
        ("sqlite", "pysqlite", None),
    ],
)
def test_empty_database(dialect, driver, schema, offline, tmp_path, monkeypatch):
    if schema:
        monkeypatch.setenv("FENCELOCK_SQL_SCHEMA", schema)
    url = f"sqlite:///{tmp_path}/empty.db"
    if dialect != "sqlite":
        url = rig.control(f"/databases/{dialect}")["url"]

    revisions = [
        revision(
            "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
            "INSERT INTO accounts VALUES (1, 100)",
        ),
        recipes.source("A migration for Alembic"),
    ]
    if dialect == "postgresql":  # where all revisions run in one transaction
        bypass = f"{schema}.fencelock_bypass" if schema else "fencelock.bypass"
        revisions += [
            revision(f"SELECT {bypass}()", "UPDATE accounts SET balance = 105"),
            revision("ALTER TABLE accounts ADD credit int"),
        ]

    template = "async" if driver == "asyncpg" else "generic"
    config = create_project(tmp_path, template, dialect, revisions)
    config.set_main_option("sqlalchemy.url", url.replace(":", f"+{driver}:", 1))

    alembic.command.upgrade(config, "head", sql=offline)
    if offline:
        run_script(url, config.output_buffer.getvalue())

    assert tables_to_drop(url) == ["accounts"]

    withdrawal = "UPDATE accounts SET balance = balance - 10"
    with pytest.raises(Exception, match="needs the lock"):
        stacks.query(url, withdrawal)

    with contextlib.closing(stacks.Plain(url)) as stack:
        with stack.transaction(fencelock.Sequencer("accounts/1", 1)):
            stack.execute(withdrawal)
    want = 95 if dialect == "postgresql" else 90
    assert stacks.query(url, "SELECT balance FROM accounts") == want


@pytest.mark.parametrize("url", ["postgresql+psycopg2://", "mysql+pymysql://"])
def test_offline_without_a_paramstyle(url, tmp_path):
    revisions = [revision("SELECT 1"), recipes.source("A migration for Alembic")]
    config = create_project(tmp_path, "generic", url.partition("+")[0], revisions)
    config.set_main_option("sqlalchemy.url", url)

    env = tmp_path / "env.py"
    before, found, after = env.read_text().partition('"paramstyle": "named"')
    assert found
    env.write_text(before + after)

    alembic.command.upgrade(config, "head", sql=True)
    script = config.output_buffer.getvalue()
    [saved] = tmp_path.glob("versions/*.json")
    for statement in json.loads(saved.read_text())["statements"]:
        assert statement in script
