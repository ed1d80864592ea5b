"""Layout of `--help`: readable names for values, options in sections, and examples.

An option is listed with its short and its first long name. Further names are spellings of earlier releases.
"""

from __future__ import annotations

import re
from typing import Any

from typer.core import TyperCommand, TyperGroup

from tocsin_cli.help_examples import examples_of, group_examples
from tocsin_cli.suggestions import unknown_command

# Names of values whose options declare none; the default is the option's own name, or N for a number.
_METAVARS = {
    "--output": "FORMAT",
    "--time": "FORMAT",
    "--log-format": "FORMAT",
    "--tz": "ZONE",
    "--every": "DURATION",
    "--at": "TIME",
    "--timeout": "DURATION",
    "--start-within": "DURATION",
    "--succeed-within": "DURATION",
    "--description": "TEXT",
    "--body": "TEXT",
    "--reason": "TEXT",
    "--overlap": "POLICY",
    "--gap": "POLICY",
    "--fold": "POLICY",
    "--if-running": "POLICY",
    "--if-ended": "POLICY",
    "--shift": "DIRECTION",
    "--set": "NAME",
    "--by": "FIELDS",
    "--port": "PORT",
    "--max-pause": "SECONDS",
    "--lease": "SECONDS",
    "--settle": "SECONDS",
}
_CHOICES = re.compile(r"<(?:list\[)?([\w-]+(?:\|[\w-]+)+)\]?>")
_RANGES = (
    (re.compile(r"([\d.]+)<=x<=([\d.]+)"), r"\1 to \2"),
    (re.compile(r"x>=([\d.]+)"), r"at least \1"),
)


class _Layout(TyperCommand):
    """Parts of the help that commands and groups share."""

    def format_parameters(self, ctx: Any, formatter: Any) -> None:
        """Write the arguments, and the options by section."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for parameter in self.get_params(ctx):
            if record := parameter.get_help_record(ctx):
                heading = (
                    getattr(parameter, "rich_help_panel", None) or f"{parameter.param_type_name.title()}s"
                )
                sections.setdefault(heading, []).append(_row(parameter, *record))
        for heading in sorted(sections, key=lambda name: (name != "Arguments", name == "Options")):
            with formatter.section(heading):
                formatter.write_dl(sections[heading])

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        is_subgroup = isinstance(self, TyperGroup) and ctx.parent is not None
        if examples := (group_examples if is_subgroup else examples_of)(ctx.command_path):
            with formatter.section("Examples"):
                for example in examples:  # not wrapped, so that an example can be copied
                    formatter.write(f"  $ {example}\n")
        super().format_epilog(ctx, formatter)


class HelpCommand(_Layout):
    """Command with this layout of its help."""

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        arguments = [item for item in self.params if item.param_type_name == "argument"]
        return ["[OPTIONS]", *map(_argument_name, arguments)]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        self.format_parameters(ctx, formatter)


class HelpGroup(TyperGroup, _Layout):
    """Group with this layout of its help, and with suggestions for unknown commands."""

    def visible_commands(self) -> list[str]:
        """Return the names of the commands that the help lists."""
        return [name for name, command in self.commands.items() if not command.hidden]

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if not (ctx.resilient_parsing or args[0].startswith("-") or self.get_command(ctx, args[0])):
            raise unknown_command(ctx.command_path, args[0], self.visible_commands())
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        summaries = {
            name: (self.commands[name].help or "").partition("\n")[0] for name in self.visible_commands()
        }
        with formatter.section("Commands"):
            formatter.write_dl(
                [(name, re.sub(r"\. .*", ".", summary)) for name, summary in summaries.items()]
            )
        self.format_parameters(ctx, formatter)


def _argument_name(argument: Any) -> str:
    name: str = argument.metavar or argument.name.upper()
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _row(parameter: Any, typer_label: str, description: str) -> tuple[str, str]:
    """Return the label and the description of a parameter, given those that Typer would show."""
    for pattern, replacement in _RANGES:
        description = pattern.sub(replacement, description)
    if choices := _CHOICES.search(typer_label):
        text, separator, notes = description.partition("  [")
        description = f"{text} One of: {choices[1].replace('|', ', ')}.{separator}{notes}"
    if parameter.param_type_name == "argument":
        return _argument_name(parameter), description.replace("  [required]", "")
    if parameter.is_flag:
        return typer_label, description
    name = next((name for name in parameter.opts if name.startswith("--")), parameter.opts[0])
    default = "N" if re.search(r"<(int|float)", typer_label) else name.lstrip("-").upper()
    names = dict.fromkeys([*(short for short in parameter.opts if not short.startswith("--")), name])
    return f"{', '.join(names)} {parameter.metavar or _METAVARS.get(name, default)}", description
