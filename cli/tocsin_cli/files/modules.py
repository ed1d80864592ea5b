"""Jobs that Python modules declare with `@job`, as texts of job files."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence

from tocsin.errors import InvalidError
from tocsin_cli.files.findings import unusable


def declared_texts(modules: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the source file and the document of each job. Raises Failure (7).

    The document is in the line of its decorator, so that findings name that line.
    """
    if not modules:
        return
    from tocsin.client import declare, wire
    from tocsin.workflows.errors import traceback_of

    try:
        declare.import_modules(name for module in modules for name in module.split(","))
    except InvalidError as error:
        (problem,) = error.problems
        failure = unusable(problem.detail, problem.fix)
        failure.problems = tuple(traceback_of(error.__cause__ or error).splitlines())
        raise failure from None
    for declaration in declare.declarations():
        file = os.path.relpath(declaration.file)
        document = None
        try:
            document = declaration.document()
            text = json.dumps(document, ensure_ascii=False, allow_nan=False)
        except (TypeError, ValueError) as error:
            fix = "pass only JSON values to @job, and write it above other decorators"
            cause = wire.find_non_json(document) if isinstance(error, TypeError) else None
            raise unusable(f"{file}:{declaration.line}: {cause or error}", fix) from None
        yield file, "\n" * (declaration.line - 1) + text
