"""`tocsin secret`: set, list and delete secrets. Values are read from stdin or a prompt, never from a flag."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format, Output, ResultOutput, Server, Time, TimeMode, Yes, command_group
from tocsin_cli.terminal import confirm
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Columns, Table, emit, emit_result, table_of
from tocsin_cli.views.times import Clock

app = command_group("Set, list and delete secrets for jobs.")
NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="Name of the secret.")]


@app.command("set")
def set_secret(name: NameArgument, output: ResultOutput = None, server: Server = None) -> None:
    """Set the value of a secret. It is read from stdin, without a final newline: `tocsin secret set NAME < FILE`."""
    path = _path(name)
    with Client(server) as client:
        secret = client.put(path, {"value": _value()})
    note(f"set {name}, version {secret['version']}; jobs refer to it as ${{secret:{name}}}")
    emit_result(secret, output, name="name")


@app.command("list")
def list_secrets(
    output: Output = Format.TABLE, time: Time = TimeMode.RELATIVE, server: Server = None
) -> None:
    """List secrets, without their values."""
    with Client(server) as client:
        secrets = list(client.items("/secrets", 100_000))
        emit(secrets, output, name="name", table=_table(Clock(mode=time, now=client.now)))


@app.command("delete")
def delete_secret(
    name: NameArgument,
    force: Annotated[
        bool, typer.Option("--force", help="Delete the secret even if jobs use it. Their runs will fail.")
    ] = False,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> None:
    """Delete a secret."""
    path = _path(name)
    if confirm(f"Delete the secret {name}?", yes=yes):
        with Client(server) as client:
            client.delete(path + ("?force=true" if force else ""))
        note(f"deleted {name}")
        emit_result({"name": name}, output, name="name")


@app.command("rotate")
def rotate_secrets(output: ResultOutput = None, server: Server = None) -> None:
    """Re-encrypt all secrets. Run it after changing TOCSIN_SECRET_KEY, whose first key is used."""
    with Client(server) as client:
        result = client.post("/secrets/rotate", {})
    note(f"re-encrypted {counted(result['rewrapped'], 'secret')}; all secrets now use key {result['keyId']}")
    emit_result(result, output, name="keyId")


def _path(name: str) -> str:
    """Return the path of a secret. Raises Failure (2) for an invalid name."""
    from tocsin.model.secret_reference import NAME_FIX, SECRET_NAME

    if not SECRET_NAME.fullmatch(name):
        raise usage(f"{name!r} is not a valid secret name", NAME_FIX)
    return f"/secrets/{name}"


def _value() -> str:
    """Read the value from a prompt or stdin. Raises Failure (2) if it is empty, or if the prompted values differ."""
    if sys.stdin.isatty():
        from getpass import getpass

        value = getpass("Value: ")
        if value != getpass("Repeat value: "):
            raise usage(
                "the two values differ",
                "try again, or read the value from a file: `tocsin secret set NAME < FILE`",
            )
    else:
        try:
            value = sys.stdin.read()
            value.encode()  # detects undecodable bytes, which stdin may let through
        except UnicodeError:
            raise usage("the value is not valid UTF-8", "encode it, for example with base64") from None
        value = value.removesuffix("\n").removesuffix("\r")
    if not value:
        raise usage("the value is empty", "pass it on stdin: `tocsin secret set NAME < FILE`")
    return value


def _table(clock: Clock) -> Table:
    columns: Columns = {
        "NAME": "name",
        "VERSION": "version",
        "UPDATED": clock.column("updatedAt"),
        "KEY": "keyId",
    }
    return table_of(columns, wide=("KEY",))
