"""Import of the team's workflows when a worker starts."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from tocsin.errors import InvalidError
from tocsin.workflows import codec, definitions
from tocsin.workflows.team_code import loading
from tocsin.workflows.team_code.checks import check, unresolved_annotations

logger = logging.getLogger(__name__)


def import_workflows(modules: Sequence[str], codec_name: str) -> None:
    """Import the user's workflows and codec, and log the findings of the check. Raises InvalidError."""
    try:
        loading.import_modules(modules)
        codec.load(codec_name)
    except InvalidError as error:
        logger.error("workflow_import_failed error=%s", error.problems[0].detail, exc_info=error.__cause__)
        raise
    for workflow in list(definitions.workflows.values()):  # the check may import further workflows
        for finding in check(workflow):
            logger.warning(
                "workflow_unsafe workflow=%s place=%s: %s: %s",
                workflow.name,
                finding.place,
                finding.call,
                finding.fix,
            )
    for annotation in unresolved_annotations():
        logger.warning("annotation_unresolved: %s", annotation)
